package main

import (
	"bufio"
	"context"
	"fmt"
	"strings"
	"time"
)

// minCasesPerMinute is the target rate of fault-injection test cases on two cores.
const minCasesPerMinute = 2000

// benchCrashpoints measures how many fault-injection test cases run per minute.
func benchCrashpoints(ctx context.Context, b *bench) (*section, error) {
	const pkg = "./internal/testutil/crashpoints"
	// Compile first, to exclude build time.
	if _, err := runCommand(ctx, b.source, "go", "test", "-tags=integration", "-count=1", "-run", "^$", pkg); err != nil {
		return nil, err
	}
	args := []string{"test", "-tags=integration", "-count=1", "-run", "^TestCrashpoints$", "-v", "-timeout", "30m"}
	if b.quick {
		args = append(args, pkg)
	} else {
		args = append(args, pkg, "-sample=50", "-seed=1")
	}
	startedAt := time.Now()
	out, err := runCommand(ctx, b.source, "go", args...)
	elapsed := time.Since(startedAt)
	if err != nil {
		return nil, err
	}
	cases, pairs := 0, 0
	for lines := bufio.NewScanner(strings.NewReader(out)); lines.Scan(); {
		text, ok := strings.CutPrefix(strings.TrimSpace(lines.Text()), "--- PASS: ")
		if !ok || strings.Count(text, "/") < 2 { // a parent test, not a case
			continue
		}
		cases++
		if strings.Count(text, "_=_") > 1 {
			pairs++
		}
	}
	rate := float64(cases) / elapsed.Minutes()
	t := newTargetTable()
	t.addResult("crash-point cases per minute", fmt.Sprintf("%.0f", rate), fmt.Sprintf("≥ %d on 2 cores", minCasesPerMinute), rate >= minCasesPerMinute)
	d := table{head: []string{"cases", "fault pairs", "duration"}}
	d.addRow(fmt.Sprint(cases), fmt.Sprint(pairs), elapsed.Round(time.Second).String())
	return &section{tables: []table{t, d}, notes: []string{"Run without the race detector. One case in 50 is repeated on SQLite and counted once."}}, nil
}
