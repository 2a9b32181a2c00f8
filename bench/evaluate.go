package main

import (
	"context"
	"fmt"
)

// Performance targets for evaluating the health of a region of 60,000 instances.
const (
	minIngestRate     = 1.2e6    // outcome summaries ingested per second on one core
	maxPartialPass    = 10e6     // ns per evaluation pass with 1% of instances changed
	maxFullPass       = 250e6    // ns per evaluation pass with all instances changed
	maxFailureLatency = 5e6      // ns from an instance failure to the updated view
	maxRebuild        = 10e9     // ns for a new leader to rebuild its state
	maxInstanceBytes  = 1024     // evaluator bytes per instance
	targetSizeSuffix  = "=60000" // ends the names of the sub-benchmarks that must meet the targets
)

// sizeSuffixes select the sub-benchmarks to report. Their names end in the number of instances.
var sizeSuffixes = []string{"=10000", targetSizeSuffix, "=240000"}

// evaluatorBenchCase describes one Go benchmark metric to report, and its target.
type evaluatorBenchCase struct {
	label                         string
	pkg, pattern, unit, benchtime string  // select the benchmark and its metric, such as "ns/op"
	scale                         float64 // converts the metric to the displayed unit
	format, targetText            string
	meetsTarget                   func(float64) bool // takes the unscaled metric
}

func evaluatorBenchCases() []evaluatorBenchCase {
	atMost := func(limit float64) func(float64) bool { return func(v float64) bool { return v <= limit } }
	return []evaluatorBenchCase{
		{"outcome ingestion, million rows/s", "./internal/discovery/evidence", "^BenchmarkOutcomes$", "rows/s", "1s", 1e-6, "%.2f", "≥ 1.2", func(v float64) bool { return v >= minIngestRate }},
		{"allocations per batch of 20 rows", "./internal/discovery/evidence", "^BenchmarkOutcomes$", "allocs/op", "1s", 1, "%.0f", "0", atMost(0)},
		{"evaluation pass, 1% of instances changed", "./internal/discovery/evaluate", "^BenchmarkPassOneInAHundred$", "ns/op", "50x", 1e-6, "%.1f ms", "≤ 10 ms", atMost(maxPartialPass)},
		{"evaluation pass, all instances changed", "./internal/discovery/evaluate", "^BenchmarkPassEverything$", "ns/op", "10x", 1e-6, "%.0f ms", "≤ 250 ms", atMost(maxFullPass)},
		{"instance failure to updated view", "./internal/discovery/evaluate", "^BenchmarkOneFails$", "ns/op", "100x", 1e-6, "%.2f ms", "≤ 5 ms", atMost(maxFailureLatency)},
		{"rebuild from ten minutes of segments", "./internal/discovery/evaluate", "^BenchmarkRebuild$", "ns/op", "1x", 1e-9, "%.1f s", "≤ 10 s", atMost(maxRebuild)},
		{"evaluator memory per instance", "./internal/discovery/evaluate", "^BenchmarkMemory$", "B/instance", "1x", 1, "%.0f B", "≤ 1 KiB", atMost(maxInstanceBytes)},
	}
}

// benchEvaluate measures the time and memory needed to evaluate the health of a region's instances.
func benchEvaluate(ctx context.Context, b *bench) (*section, error) {
	t := table{head: []string{"metric", "10,000", "60,000", "240,000", "target at 60,000", "met"}}
	for _, row := range evaluatorBenchCases() {
		found, err := b.goBench(ctx, row.pkg, row.pattern, row.unit, row.benchtime)
		if err != nil {
			return nil, err
		}
		cells, met := []string{row.label}, "**no**"
		for _, size := range sizeSuffixes {
			all, err := findBySuffix(found, size)
			if err != nil {
				return nil, err
			}
			cells = append(cells, formatMedianRange(multiplyEach(all, row.scale), row.format))
			if size == targetSizeSuffix && row.meetsTarget(median(all)) {
				met = "yes"
			}
		}
		t.addRow(append(cells, row.targetText, met)...)
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"450 services in three zones; 2%% of the services have 5%% of the instances each. There is one reporter per instance, each calling 20 instances per second. %s.",
		"A pass evaluates one tick and builds the views of all affected services. A rebuild reads one row per instance per 10 s")}}, nil
}
