package main

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"
)

// Targets for the gateway's throughput and p99 latency, each divided by Caddy's.
const (
	minThroughputRatio = 1.3
	maxP99Ratio        = 1.0
)

// A sample is retried if unrelated processes used more than maxNoise of the machine's CPU.
const (
	maxNoise    = 0.10
	maxAttempts = 4
	retryBudget = 5 * time.Minute // for the whole benchmark
)

var connectionCounts = []int{1, 32, 256}

// proxyComparison holds the proxies that the gateway benchmark compares, and their measurements.
type proxyComparison struct {
	proxies     []*proxy
	backendPIDs []int
	samples     map[string]map[int][]sample // by proxy and connection count; one per round
	noise       []float64                   // fraction of CPU used by unrelated processes in each sample
	// retryBudget is the time remaining for retries and for waiting until the machine is idle.
	retryBudget time.Duration
}

// sample is one load run against one proxy.
type sample struct {
	wrkResult
	cpu time.Duration // proxy CPU time per request
	// noise is the fraction of the machine's CPU time used by unrelated processes.
	noise float64
}

func benchGateway(ctx context.Context, b *bench) (*section, error) {
	c := &proxyComparison{samples: map[string]map[int][]sample{}, retryBudget: retryBudget}
	defer func() {
		for _, p := range c.proxies {
			p.stop()
		}
	}()
	stop, err := c.setUp(ctx, b)
	defer stop()
	if err != nil {
		return nil, err
	}
	if err := c.runRounds(ctx, b); err != nil {
		return nil, err
	}
	return c.reportSection(b), nil
}

// setUp starts every proxy and the backends. stop stops the backend of the non-Fairlead proxies.
func (c *proxyComparison) setUp(ctx context.Context, b *bench) (stop func(), err error) {
	program, err := b.buildBackend(ctx)
	if err != nil {
		return func() {}, err
	}
	address, err := freeAddress()
	if err != nil {
		return func() {}, err
	}
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return func() {}, err
	}
	backend, err := startProcess([]string{"PORT=" + port}, program)
	if err != nil {
		return func() {}, err
	}
	c.backendPIDs = append(c.backendPIDs, backend.pid())
	if err := backend.awaitPort(ctx, address); err != nil {
		return backend.stop, err
	}
	ours, err := c.startFairlead(ctx, b, program)
	if err != nil {
		return backend.stop, err
	}
	peers, err := b.startOtherProxies(ctx, address)
	c.proxies = append([]*proxy{ours}, peers...)
	return backend.stop, err
}

func (c *proxyComparison) startFairlead(ctx context.Context, b *bench, backendPath string) (*proxy, error) {
	p, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := p.deploy(ctx, backendPath, 1); err != nil {
		p.close()
		return nil, err
	}
	pid, err := p.instancePID(ctx)
	if err != nil {
		p.close()
		return nil, err
	}
	c.backendPIDs = append(c.backendPIDs, pid)
	return &proxy{name: "Fairlead", address: p.gateway, process: p.process, stop: p.close}, nil
}

// runRounds samples every proxy at every connection count in each round, rotating their order.
func (c *proxyComparison) runRounds(ctx context.Context, b *bench) error {
	for _, p := range c.proxies {
		c.samples[p.name] = map[int][]sample{}
		if _, err := b.wrk(ctx, p.address, hostName, 256, time.Second); err != nil { // warm-up
			return fmt.Errorf("%s: %w", p.name, err)
		}
	}
	for round := range b.runs {
		for _, n := range connectionCounts {
			for i := range c.proxies {
				p := c.proxies[(i+round)%len(c.proxies)]
				if err := c.recordSample(ctx, b, p, n); err != nil {
					return fmt.Errorf("%s: %w", p.name, err)
				}
			}
		}
		fmt.Printf("round %d of %d\n", round+1, b.runs)
	}
	return nil
}

// recordSample measures proxy p under load. It repeats the run if unrelated processes used too much
// CPU, and records the least disturbed one.
func (c *proxyComparison) recordSample(ctx context.Context, b *bench, p *proxy, connections int) error {
	startedAt := time.Now()
	waitForIdle(ctx, c.retryBudget)
	best, err := c.measure(ctx, b, p, connections)
	if err != nil {
		return err
	}
	c.retryBudget -= time.Since(startedAt) - b.sampleDuration
	for try := 1; try < maxAttempts && best.noise > maxNoise && c.retryBudget > 0; try++ {
		startedAt := time.Now()
		waitForIdle(ctx, c.retryBudget)
		s, err := c.measure(ctx, b, p, connections)
		if err != nil {
			return err
		}
		if s.noise < best.noise {
			best = s
		}
		c.retryBudget -= time.Since(startedAt)
	}
	c.samples[p.name][connections] = append(c.samples[p.name][connections], best)
	c.noise = append(c.noise, best.noise)
	return nil
}

// measure runs wrk against p once and returns the throughput, latency and CPU use.
func (c *proxyComparison) measure(ctx context.Context, b *bench, p *proxy, connections int) (sample, error) {
	before, err := c.cpuUsage(p)
	if err != nil {
		return sample{}, err
	}
	l, err := b.wrk(ctx, p.address, hostName, connections, b.sampleDuration)
	if err != nil {
		return sample{}, err
	}
	after, err := c.cpuUsage(p)
	if err != nil {
		return sample{}, err
	}
	all := float64(after.machine - before.machine)
	known := float64(after.proxyAndBackends - before.proxyAndBackends + l.cpu)
	return sample{
		wrkResult: l, cpu: time.Duration(after.proxy-before.proxy) * time.Second / ticksPerSecond / time.Duration(l.requests),
		noise: max(0, all-known) / (b.sampleDuration.Seconds() * ticksPerSecond * float64(thisMachine().cores)),
	}, nil
}

// waitForIdle waits until the machine is mostly idle, for at most limit or 10 s, whichever is less.
func waitForIdle(ctx context.Context, limit time.Duration) {
	const interval = 200 * time.Millisecond
	idle := maxNoise * interval.Seconds() * ticksPerSecond * float64(thisMachine().cores)
	for until := time.Now().Add(min(limit, 10*time.Second)); time.Now().Before(until); {
		before, errBefore := machineCPU()
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
		after, errAfter := machineCPU()
		if errBefore != nil || errAfter != nil || float64(after-before) <= idle {
			return
		}
	}
}

// cpuTimes holds CPU times in clock ticks of 10 ms.
type cpuTimes struct {
	proxy, proxyAndBackends, machine int64
}

func (c *proxyComparison) cpuUsage(p *proxy) (u cpuTimes, err error) {
	if u.proxy, err = processCPU(p.process.pid()); err != nil {
		return u, err
	}
	u.proxyAndBackends = u.proxy
	for _, pid := range c.backendPIDs {
		one, err := processCPU(pid)
		if err != nil {
			return u, err
		}
		u.proxyAndBackends += one
	}
	u.machine, err = machineCPU()
	return u, err
}

func (c *proxyComparison) reportSection(b *bench) *section {
	measured := table{head: []string{"connections", "proxy", "requests/s", "p50", "p99", "CPU per request", "errors"}}
	targets := newTargetTable()
	for _, n := range connectionCounts {
		for _, p := range c.proxies {
			s := c.samples[p.name][n]
			measured.addRow(fmt.Sprint(n), p.name, fmt.Sprintf("%.0f", median(mapSamples(s, requestsPerSecond))),
				fmt.Sprintf("%.2f ms", median(mapSamples(s, p50Millis))), fmt.Sprintf("%.2f ms", median(mapSamples(s, p99Millis))),
				fmt.Sprintf("%.0f µs", median(mapSamples(s, cpuMicrosPerRequest))), fmt.Sprint(slices.Max(mapSamples(s, errorCount))))
		}
		ours, caddy := c.samples["Fairlead"][n], c.samples["Caddy"][n]
		rateRatios := ratios(mapSamples(ours, requestsPerSecond), mapSamples(caddy, requestsPerSecond))
		targets.addResult(fmt.Sprintf("requests/s relative to Caddy, %d connections", n), formatMedianRange(rateRatios, "%.2f"),
			fmt.Sprintf("≥ %.1f", minThroughputRatio), median(rateRatios) >= minThroughputRatio)
		p99Ratios := ratios(mapSamples(ours, p99Millis), mapSamples(caddy, p99Millis))
		targets.addResult(fmt.Sprintf("p99 relative to Caddy, %d connections", n), formatMedianRange(p99Ratios, "%.2f"),
			fmt.Sprintf("≤ %.1f", maxP99Ratio), median(p99Ratios) <= maxP99Ratio)
	}
	relative := table{head: []string{"Fairlead requests/s relative to"}}
	for _, n := range connectionCounts {
		relative.head = append(relative.head, fmt.Sprintf("%d connections", n))
	}
	for _, p := range c.proxies[1:] {
		row := []string{p.name}
		for _, n := range connectionCounts {
			row = append(row, formatMedianRange(ratios(mapSamples(c.samples["Fairlead"][n], requestsPerSecond), mapSamples(c.samples[p.name][n], requestsPerSecond)), "%.2f"))
		}
		relative.addRow(row...)
	}
	return &section{tables: []table{measured, targets, relative}, notes: []string{fmt.Sprintf(
		"%d interleaved rounds, %s per sample. The load generator, proxy and backend share the CPUs. Parentheses show the range across rounds. "+
			"ReverseProxy is from net/http/httputil; relay copies bytes without parsing them, as a baseline for network cost in Go. "+
			"Unrelated processes used a median of %.0f%% of CPU time (maximum %.0f%%); "+
			"samples above %.0f%% were retried up to %d times, keeping the least noisy.",
		b.runs, b.sampleDuration, 100*median(c.noise), 100*slices.Max(c.noise), 100*maxNoise, maxAttempts-1)}}
}

func mapSamples(samples []sample, f func(sample) float64) []float64 {
	out := make([]float64, len(samples))
	for i, s := range samples {
		out[i] = f(s)
	}
	return out
}

func requestsPerSecond(s sample) float64   { return s.rate }
func p50Millis(s sample) float64           { return float64(s.p50) / float64(time.Millisecond) }
func p99Millis(s sample) float64           { return float64(s.p99) / float64(time.Millisecond) }
func cpuMicrosPerRequest(s sample) float64 { return float64(s.cpu) / float64(time.Microsecond) }
func errorCount(s sample) float64          { return float64(s.errors) }
