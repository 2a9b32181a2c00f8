package main

import "context"

// Resolver performance targets.
const (
	maxPick      = 100  // ns to pick an endpoint, on average
	maxPickP99   = 1000 // ns to pick an endpoint, at the 99th percentile
	maxColdStart = 50e6 // ns from Open to the first pick, using the disk cache
)

const resolverPackage = "./resolver"

func benchResolverPick(ctx context.Context, b *bench) (*section, error) {
	t := newTargetTable()
	for _, row := range []struct {
		label, pattern, unit, format, target string
		limit                                float64
	}{
		{"pick and completion, 8 goroutines", "^BenchmarkPick$", "ns/op", "%.0f ns", "≤ 100 ns", maxPick},
		{"allocations per pick", "^BenchmarkPick$", "allocs/op", "%.0f", "0", 0},
		{"pick latency, p99", "^BenchmarkPickTail$", "p99-ns", "%.0f ns", "≤ 1 µs", maxPickP99},
	} {
		found, err := b.goBench(ctx, resolverPackage, row.pattern, row.unit, "2s")
		if err != nil {
			return nil, err
		}
		all, err := findBySuffix(found, "")
		if err != nil {
			return nil, err
		}
		t.addResult(row.label, formatMedianRange(all, row.format), row.target, median(all) <= row.limit)
	}
	return &section{tables: []table{t}, notes: []string{
		"One service with 3,000 endpoints in three zones, one of them local. The p99 is measured on one goroutine and includes reading the clock.",
	}}, nil
}

func benchResolverColdStart(ctx context.Context, b *bench) (*section, error) {
	found, err := b.goBench(ctx, resolverPackage, "^BenchmarkColdStart$", "ns/op", "10x")
	if err != nil {
		return nil, err
	}
	all, err := findBySuffix(found, "")
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	t.addResult("from Open to the first pick", formatMedianRange(multiplyEach(all, 1e-6), "%.0f ms"), "≤ 50 ms", median(all) <= maxColdStart)
	return &section{tables: []table{t}, notes: []string{
		"450 views with 60,000 endpoints in total, read from the page cache while the control plane is unreachable.",
	}}, nil
}
