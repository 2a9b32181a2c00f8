package main

import (
	"bufio"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// maxReconcileTime is the target time for the controller to check 1,000 unchanged services.
const maxReconcileTime = 200 * time.Millisecond

// goBench runs the Go benchmarks in pkg that match pattern. It returns every run's value of the
// metric unit, such as "ns/op", keyed by benchmark name.
func (b *bench) goBench(ctx context.Context, pkg, pattern, unit, benchtime string) (map[string][]float64, error) {
	out, err := runCommand(ctx, "..", "go", "test", "-run", "^$", "-bench", pattern,
		"-benchtime", benchtime, "-count", strconv.Itoa(b.runs), "-timeout", "9m", pkg)
	if err != nil {
		return nil, err
	}
	found := map[string][]float64{}
	for lines := bufio.NewScanner(strings.NewReader(out)); lines.Scan(); {
		f := strings.Fields(lines.Text())
		if len(f) < 4 || !strings.HasPrefix(f[0], "Benchmark") {
			continue
		}
		for i := 3; i < len(f); i += 2 {
			if f[i] == unit {
				v, err := strconv.ParseFloat(f[i-1], 64)
				if err != nil {
					return nil, fmt.Errorf("cannot parse %q: %w", lines.Text(), err)
				}
				found[trimProcs(f[0])] = append(found[trimProcs(f[0])], v)
			}
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s has no benchmark %q that reports %s:\n%s", pkg, pattern, unit, lastLines(out))
	}
	return found, nil
}

// trimProcs removes the GOMAXPROCS suffix from a benchmark name.
func trimProcs(s string) string {
	if i := strings.LastIndexByte(s, '-'); i > 0 {
		if _, err := strconv.Atoi(s[i+1:]); err == nil {
			return s[:i]
		}
	}
	return s
}

// findBySuffix returns the results of the benchmark whose name ends in suffix.
func findBySuffix(found map[string][]float64, suffix string) ([]float64, error) {
	for n, v := range found {
		if strings.HasSuffix(n, suffix) {
			return v, nil
		}
	}
	return nil, fmt.Errorf("no benchmark whose name ends in %q", suffix)
}

func benchReconcile(ctx context.Context, b *bench) (*section, error) {
	found, err := b.goBench(ctx, "./internal/deploy/controller", "Pass$", "ns/op", "10x")
	if err != nil {
		return nil, err
	}
	thousand, err := findBySuffix(found, "=1000")
	if err != nil {
		return nil, err
	}
	tenfold, err := findBySuffix(found, "=10000")
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	t.addResult("one pass over 1,000 unchanged services", spread(scaled(thousand, 1e-6), "%.1f ms"), "≤ "+formatMillis(maxReconcileTime), median(thousand) <= float64(maxReconcileTime))
	grown := table{head: []string{"growth", "measured"}}
	grown.addRow("one pass over 10,000", spread(scaled(tenfold, 1e-6), "%.1f ms"))
	grown.addRow("10,000 / 1,000 (10 is linear)", fmt.Sprintf("%.1f", median(tenfold)/median(thousand)))
	return &section{tables: []table{t, grown}}, nil
}

func benchStoreCommits(ctx context.Context, b *bench) (*section, error) {
	found, err := b.goBench(ctx, "./internal/platform/store/sqlite", "^BenchmarkCommits", "commits/s", "1s")
	if err != nil {
		return nil, err
	}
	single, err := findBySuffix(found, "Single")
	if err != nil {
		return nil, err
	}
	t := table{head: []string{"commits", "per second", "speedup"}}
	t.addRow("one writer", spread(single, "%.0f"), "1.0")
	for _, callers := range []string{"8", "100"} {
		grouped, err := findBySuffix(found, "callers="+callers)
		if err != nil {
			return nil, err
		}
		t.addRow(callers+" concurrent writers, group commit", spread(grouped, "%.0f"), fmt.Sprintf("%.1f", median(grouped)/median(single)))
	}
	return &section{tables: []table{t}, notes: []string{"Each commit writes one 400-byte document to SQLite with `synchronous=FULL` and is durable when it returns."}}, nil
}

func scaled(all []float64, factor float64) []float64 {
	out := make([]float64, len(all))
	for i, v := range all {
		out[i] = v * factor
	}
	return out
}
