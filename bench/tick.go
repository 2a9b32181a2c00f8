package main

import (
	"context"
	"fmt"
)

// tickNote explains what benchTick measures. It is printed below the results.
const tickNote = `The figure is process CPU time (getrusage, with garbage collection),
averaged over 120 ticks in real time. There are 450 services, 50 instances per host, and 9 or 90
probers. In every second one host replaces one instance, every host sends a heartbeat, every
instance has one summary of successful outcomes, and probers report at their assigned intervals.

Included: handling host reports, caching the store, tracking instances, assigning probes, receiving
and storing evidence, computing verdicts, SQLite commits, archiving history, alerts, logging, building
and publishing views, a scrape of discovery's metrics every 15 s, and the load generator.

Excluded: gRPC, TLS, assignment token checks, delivery to subscribers (the views benchmark), more
outcomes (the evaluate benchmark), and the deployment controller, which still reads every instance
several times a second. This is therefore not the cost of a whole leader.`

// benchTick measures the control plane's CPU time per tick, at 6,000 and 60,000 instances.
func benchTick(ctx context.Context, b *bench) (*section, error) {
	// One sample takes over three minutes, so each is a separate run with its own timeout.
	once := *b
	once.runs = 1
	samples := map[int][]float64{}
	for range min(b.runs, 3) {
		for _, size := range []int{6000, 60_000} {
			benchmark := fmt.Sprintf("BenchmarkDiscoveryTick/instances=%d", size)
			found, err := once.goBench(ctx, "./internal/deploy/controller", benchmark+"$", "cpu-ms/tick", "120x")
			if err != nil {
				return nil, err
			}
			samples[size] = append(samples[size], found[benchmark]...)
		}
	}
	small, large := median(samples[6000]), median(samples[60_000])
	t := newTargetTable()
	t.addResult("60,000 instances", formatMedianRange(samples[60_000], "%.1f ms"), "≤ 100 ms", large <= 100)
	ratio := fmt.Sprintf("%.1f times %.1f ms", large/small, small)
	t.addResult("relative to 6,000 instances", ratio, "≤ 12 times", large <= 12*small)
	return &section{tables: []table{t}, notes: []string{tickNote}}, nil
}
