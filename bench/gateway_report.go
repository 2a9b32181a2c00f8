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
	s := &section{tables: []table{c.measurementTable(), c.clientTable()}, notes: []string{
		"A load is connections x concurrent requests on each. http1 is HTTP/1.1 without TLS, from wrk. " +
			"http2 is HTTP/2 over TLS to the same HTTP/1.1 backend, and grpc is unary calls over TLS " +
			"to a grpc-go server, both from h2load. download, upload and paced are HTTP/1.1 too; paced is " + fmt.Sprint(pacedRate) + " requests/s " +
			"from h2load. Requests other than gRPC's have a browser's headers. The load generator, proxy and backend share the CPUs.",
		fmt.Sprintf("Idle memory is the growth of resident memory for %d connections after one request each. In the overload, a backend that "+
			"serves %d requests at a time, in %s each, gets %d times its capacity for %s, from clients that give up after %s. Each is measured once.",
			idleClients, limitedConcurrency, workTime, overloadFactor, overloadTime, clientPatience),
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
	t := table{labels: 2, head: []string{"load", "fairlead relative to", "requests/s", "p99", "target", "met"}}
	for _, l := range c.loads {
		for _, p := range c.proxies {
			ours, theirs := series{"fairlead", l}, series{p.name, l}
			if ours == theirs {
				continue
			}
			rate := ratios(c.values(ours, sample.rate), c.values(theirs, sample.rate))
			p99 := ratios(c.values(ours, sample.p99Millis), c.values(theirs, sample.p99Millis))
			target, met := "", ""
			switch want := gatewayTargets[[2]string{l.protocol, p.name}]; {
			case want.minRate > 0:
				target, met = fmt.Sprintf("requests/s ≥ %.1f", want.minRate), formatMet(median(rate) >= want.minRate)
			case want.maxP99 > 0:
				target, met = fmt.Sprintf("p99 ≤ %.1f", want.maxP99), formatMet(median(p99) <= want.maxP99)
			}
			t.addRow(l.String(), p.name, formatMedianRange(rate, "%.2f"), formatMedianRange(p99, "%.2f"), target, met)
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
