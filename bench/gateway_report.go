package main

import (
	"fmt"
	"slices"
	"strings"
)

func (c *proxyComparison) report() *section {
	var noise []float64
	for key := range c.samples {
		noise = append(noise, c.values(key, sample.noisePercent)...)
	}
	s := &section{tables: []table{c.measurementTable()}, notes: []string{
		"A load is connections x concurrent requests on each. http1 is HTTP/1.1 without TLS, from wrk. " +
			"http2 is HTTP/2 over TLS to the same HTTP/1.1 backend, and grpc is unary calls over TLS " +
			"to a grpc-go server, both from h2load. The load generator, proxy and backend share the CPUs.",
		fmt.Sprintf("%d interleaved rounds, %s per sample. Parentheses show the range across rounds. "+
			"Failed requests do not count toward throughput. "+
			"Unrelated processes used a median of %.0f%% of CPU time (maximum %.0f%%).",
			c.bench.runs, c.bench.sampleDuration, median(noise), slices.Max(noise)),
	}}
	s.flags = fmt.Sprintf("-protocols %s -proxies %s", strings.Join(c.bench.protocols, ","), strings.Join(c.bench.proxies, ","))
	if len(c.proxies) > 1 && slices.Contains(c.bench.proxies, "fairlead") {
		s.tables = append(s.tables, c.ratioTable())
	}
	return s
}

func (c *proxyComparison) measurementTable() table {
	t := table{labels: 2, head: []string{"load", "proxy", "requests/s", "p50", "p99", "CPU per request", "errors"}}
	for _, l := range c.loads {
		for _, p := range c.proxies {
			key := series{p.name, l}
			var failed int64
			for _, s := range c.samples[key] {
				failed += s.errors
			}
			t.addRow(l.String(), p.name,
				fmt.Sprintf("%.0f", median(c.values(key, sample.rate))),
				fmt.Sprintf("%.2f ms", median(c.values(key, sample.p50Millis))),
				fmt.Sprintf("%.2f ms", median(c.values(key, sample.p99Millis))),
				fmt.Sprintf("%.0f µs", median(c.values(key, sample.cpuMicros))),
				fmt.Sprint(failed))
		}
	}
	return t
}

// ratioTable divides Fairlead's results by each peer's from the same round.
func (c *proxyComparison) ratioTable() table {
	t := table{labels: 2, head: []string{
		"load", "fairlead relative to",
		fmt.Sprintf("requests/s (≥ %.1f)", minThroughputRatio), fmt.Sprintf("p99 (≤ %.1f)", maxP99Ratio),
		"met",
	}}
	for _, l := range c.loads {
		for _, p := range c.proxies {
			ours, theirs := series{"fairlead", l}, series{p.name, l}
			if ours == theirs {
				continue
			}
			rate := ratios(c.values(ours, sample.rate), c.values(theirs, sample.rate))
			p99 := ratios(c.values(ours, sample.p99Millis), c.values(theirs, sample.p99Millis))
			met := "no target"
			if slices.Contains(targetPeers, p.name) {
				met = formatMet(median(rate) >= minThroughputRatio && median(p99) <= maxP99Ratio)
			}
			t.addRow(l.String(), p.name, formatMedianRange(rate, "%.2f"), formatMedianRange(p99, "%.2f"), met)
		}
	}
	return t
}

// values returns one metric of a series for each round.
func (c *proxyComparison) values(key series, metric func(sample) float64) []float64 {
	var all []float64
	for _, s := range c.samples[key] {
		all = append(all, metric(s))
	}
	return all
}

func (s sample) rate() float64         { return float64(s.requests-s.errors) / s.elapsed.Seconds() }
func (s sample) p50Millis() float64    { return millis(s.p50) }
func (s sample) p99Millis() float64    { return millis(s.p99) }
func (s sample) cpuMicros() float64    { return float64(s.cpu.Microseconds()) / float64(s.requests) }
func (s sample) noisePercent() float64 { return 100 * s.noise }
