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

// goBench runs the Go benchmarks in pkg that match pattern. It returns one value per run, keyed by
// benchmark name. unit selects the metric, such as "ns/op".
func (b *bench) goBench(ctx context.Context, pkg, pattern, unit, benchtime string) (map[string][]float64, error) {
	out, err := runCommand(ctx, b.source, "go", "test", "-run", "^$", "-bench", pattern,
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
				found[trimGOMAXPROCSSuffix(f[0])] = append(found[trimGOMAXPROCSSuffix(f[0])], v)
			}
		}
	}
	if len(found) == 0 {
		return nil, fmt.Errorf("%s has no benchmark %q that reports %s:\n%s", pkg, pattern, unit, lastLines(out))
	}
	return found, nil
}

func trimGOMAXPROCSSuffix(s string) string {
	if i := strings.LastIndexByte(s, '-'); i > 0 {
		if _, err := strconv.Atoi(s[i+1:]); err == nil {
			return s[:i]
		}
	}
	return s
}

// findBySuffix returns the results of the benchmark whose name ends in suffix.
func findBySuffix(results map[string][]float64, suffix string) ([]float64, error) {
	for n, v := range results {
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
	t.addResult("one pass over 1,000 unchanged services", formatMedianRange(multiplyEach(thousand, 1e-6), "%.1f ms"), "≤ "+formatMillis(maxReconcileTime), median(thousand) <= float64(maxReconcileTime))
	grown := table{head: []string{"growth", "measured"}}
	grown.addRow("one pass over 10,000", formatMedianRange(multiplyEach(tenfold, 1e-6), "%.1f ms"))
	grown.addRow("10,000 / 1,000 (10 is linear)", fmt.Sprintf("%.1f", median(tenfold)/median(thousand)))
	return &section{tables: []table{t, grown}}, nil
}

func benchStoreCommits(ctx context.Context, b *bench) (*section, error) {
	found, err := b.goBench(ctx, "./internal/store/sqlite", "^BenchmarkCommits", "commits/s", "1s")
	if err != nil {
		return nil, err
	}
	single, err := findBySuffix(found, "Single")
	if err != nil {
		return nil, err
	}
	t := table{head: []string{"commits", "per second", "speedup"}}
	t.addRow("one writer", formatMedianRange(single, "%.0f"), "1.0")
	for _, callers := range []string{"8", "100"} {
		grouped, err := findBySuffix(found, "callers="+callers)
		if err != nil {
			return nil, err
		}
		t.addRow(callers+" concurrent writers, group commit", formatMedianRange(grouped, "%.0f"), fmt.Sprintf("%.1f", median(grouped)/median(single)))
	}
	return &section{tables: []table{t}, notes: []string{"Each commit writes one 400-byte document to SQLite with `synchronous=FULL` and is durable when it returns."}}, nil
}

func multiplyEach(values []float64, factor float64) []float64 {
	out := make([]float64, len(values))
	for i, v := range values {
		out[i] = v * factor
	}
	return out
}

// maxBytesPerSubscriber is a relay's memory target per subscribed client, excluding the connection.
const maxBytesPerSubscriber = 24 << 10

func benchRelayMemory(ctx context.Context, b *bench) (*section, error) {
	t := table{head: []string{"metric", "measured", "target", "met"}}
	for _, row := range []struct {
		label, unit string
		limit       float64
	}{
		{"memory per subscriber of ten services, excluding transport", "B/subscriber", maxBytesPerSubscriber},
		{"transport memory, including the client side", "B/transport", 0},
	} {
		found, err := b.goBench(ctx, "./internal/relay", "^BenchmarkMemory$", row.unit, "1x")
		if err != nil {
			return nil, err
		}
		all, err := findBySuffix(found, "BenchmarkMemory")
		if err != nil {
			return nil, err
		}
		target, met := "", ""
		if row.limit > 0 {
			if target, met = "≤ 24 KiB", "**no**"; median(all) <= row.limit {
				met = "yes"
			}
		}
		t.addRow(row.label, formatMedianRange(multiplyEach(all, 1.0/1024), "%.1f KiB"), target, met)
	}
	return &section{tables: []table{t}}, nil
}
