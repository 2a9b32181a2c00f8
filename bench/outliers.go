package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
)

const outliersMethod = "The simulation is seeded, and runs in virtual time. It has 2 to 20 instances, one gateway or 1, 2 or 40 workloads, and faults " +
	"from the first request or after 60 s. A run lasts two minutes plus 600 requests per instance, and p50 and p99 are the times to an ejection. " +
	"Local ejection and the guard are not modelled. The test allows misses only for partial failures: of most instances, or of exactly half " +
	"with two workloads at the lowest rate.\n\n" +
	"After the ejections, the fault lasts for another two minutes plus 200 requests per instance. A half-open test that passes during " +
	"the fault is a wrong readmission. Then the fault ends, and the test requires every instance to return."

var (
	outlierDetection = regexp.MustCompile(`(up to half|majority) fail +(\d+%)(?:, +([\d.]+)/s)?: .* (\d+ of \d+) missed, p50 (\d+ s), p99 (\d+ s); ` +
		`(\d+ of \d+) half-open tests wrongly passed, the others failed after p50 (\d+ s)`)
	outlierRuns = regexp.MustCompile(`(uniform failure|one workload)?: (\d+) runs, (\d+) falsely ejected, (\d+) falsely degraded`)
)

// benchOutliers reports how well the evaluator detects failing instances in its own simulation.
func benchOutliers(ctx context.Context, b *bench) (*section, error) {
	log, err := b.goTest(ctx, "./internal/discovery/evaluate", "slow", "TestOutlierSimulation_FullGrid")
	if err != nil {
		return nil, err
	}
	return outliersSection(log)
}

func outliersSection(log string) (*section, error) {
	rows, err := findInLog(log, outlierDetection)
	if err != nil {
		return nil, err
	}
	t := table{labels: 3, head: []string{
		"bad instances", "failure rate", "requests/s per instance", "missed", "p50", "p99", "wrong readmissions", "failed half-open test, p50",
	}}
	for _, row := range slices.Backward(rows) { // the log has the hardest cases first
		if rate, err := strconv.ParseFloat(row[2], 64); err == nil {
			row[2] = fmt.Sprint(rate)
		}
		row[2] = cmp.Or(row[2], "all three")
		t.addRow(row...)
	}
	groups, err := findInLog(log, outlierRuns)
	if err != nil {
		return nil, err
	}
	runs := map[string]int{}
	var total, mistakes int
	for _, g := range groups {
		runs[g[0]] += mustAtoi(g[1])
		total += mustAtoi(g[1])
		mistakes += mustAtoi(g[2]) + mustAtoi(g[3])
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"%d instances were falsely ejected or degraded in %d runs, of which %d have a uniform failure rate (5%% to 100%%) and %d others "+
			"have a single workload as the only reporter.", mistakes, total, runs["uniform failure"], runs["one workload"]), outliersMethod}}, nil
}

// mustAtoi converts digits that a regular expression has matched.
func mustAtoi(digits string) int {
	n, err := strconv.Atoi(digits)
	if err != nil {
		panic(err)
	}
	return n
}
