package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	sim "github.com/fairlead-platform/fairlead/internal/testutil/canarysim"
)

// firstCanarySeed is above the seeds with which the evaluator's parameters were tuned.
const firstCanarySeed = 3_000_000

// canaryCase is a scenario to simulate at several request rates.
type canaryCase struct {
	name     string
	scenario sim.Scenario
	rates    []float64
	// within, if set, is the number of requests within which 95% of the runs must be rolled back.
	within int
}

// release returns a scenario whose baseline fails 0.1% of its requests.
func release(f sim.Fault) sim.Scenario { return sim.Scenario{BaselineErrors: 0.001, Fault: f} }

func calledBy(workloads int, lie sim.Lie, f sim.Fault) sim.Scenario {
	s := release(f)
	s.Workloads, s.Lie = workloads, lie
	return s
}

// healthyCases are releases that change more than an identical one. At most 1% may be rolled back.
func healthyCases() []canaryCase {
	rates := []float64{4, 100, 1000}
	healthy := func(name string, s sim.Scenario) canaryCase {
		s.BaselineErrors = 0.001
		return canaryCase{name: name, scenario: s, rates: rates}
	}
	return []canaryCase{
		healthy("adds an endpoint", sim.Scenario{NewEndpoint: 0.6}),
		healthy("adds a rare endpoint", sim.Scenario{NewEndpoint: 0.05, NotFound: 0.02}),
		healthy("changes the request mix", sim.Scenario{Expensive: 0.3}),
		healthy("20 s warm-up", sim.Scenario{WarmUp: 20}),
		healthy("its dependency fails", sim.Scenario{DependencyFails: true}),
		healthy("its new endpoint's dependency fails", sim.Scenario{NewEndpoint: 0.6, DependencyFails: true}),
		healthy("the same, for a rare endpoint", sim.Scenario{NewEndpoint: 0.05, DependencyFails: true}),
		healthy("the same, with 5% 404s in both", sim.Scenario{NewEndpoint: 0.05, NotFound: 0.05, DependencyFails: true}),
	}
}

// healthyTable simulates each healthy release as a canary and as an ordinary deploy.
func healthyTable(n int) table {
	t := table{head: []string{"healthy release", "requests/s", "runs", "canaries rolled back", "canaries promoted", "deploys rolled back", "deploys checked", "404s from checks", "target", "met"}}
	for _, c := range healthyCases() {
		for _, c.scenario.Rate = range c.rates {
			canaries, deploys := sim.Repeat(sim.Canary, c.scenario, firstCanarySeed, n), sim.Repeat(sim.Deploy, c.scenario, firstCanarySeed, n)
			back := [2]int{len(canaries.RolledBack()), len(deploys.RolledBack())}
			t.addRow(c.name, fmt.Sprint(c.scenario.Rate), strconv.Itoa(n), strconv.Itoa(back[0]), strconv.Itoa(len(canaries.Promoted())),
				strconv.Itoa(back[1]), strconv.Itoa(len(deploys.Suspected())), formatRunQuantiles(deploys.Suspected(), func(r sim.Run) int { return r.Rejected }),
				"≤ 1% rolled back", formatMet(100*max(back[0], back[1]) <= n))
		}
	}
	return t
}

func canaryCases() []canaryCase {
	all, some, one := []float64{1, 4, 20, 100, 300, 1000}, []float64{4, 100, 1000}, []float64{100}
	fivePercent := sim.Fault{Errors: 0.05}
	return []canaryCase{
		{"identical", release(sim.Fault{}), all, 0},
		{"identical, 5% errors in both", sim.Scenario{BaselineErrors: 0.05}, some, 0},
		{"5% errors", release(fivePercent), all, 1000},
		{"total failure", release(sim.Fault{Errors: 1}), all, 50},
		{"latency doubled", release(sim.Fault{Slowdown: 2}), all, 1000},
		{"5% errors; 30% 404s in both", sim.Scenario{BaselineErrors: 0.001, NotFound: 0.3, Fault: fivePercent}, some, 0},
		{"1% errors against 0%", sim.Scenario{Fault: sim.Fault{Errors: 0.01}}, some, 0},
		{"3% errors", release(sim.Fault{Errors: 0.03}), some, 0},
		{"50% errors", release(sim.Fault{Errors: 0.5}), some, 0},
		{"50% errors, locally ejected", release(sim.Fault{Errors: 0.5, Ejected: true}), one, 0},
		{"50% errors after a 30 min pause", release(sim.Fault{Errors: 0.5, After: 1800}), one, 0},
		{"fails for 2 s in every 30", release(sim.Fault{Errors: 1, Period: 30}), some, 0},
		{"hangs", release(sim.Fault{Hung: true}), some, 0},
		{"5% of requests 30 times slower", release(sim.Fault{Tail: 0.05}), some, 0},
		{"1.2 times slower (acceptable)", release(sim.Fault{Slowdown: 1.2}), some, 0},
		{"hangs, concurrency 10", release(sim.Fault{Hung: true, Concurrency: 10}), []float64{5, 100}, 0},
		{"one 20 s step; identical", sim.Scenario{BaselineErrors: 0.001, ShortStep: true}, []float64{0.5, 30}, 0},
		{"one 20 s step; 2% errors in both", sim.Scenario{BaselineErrors: 0.02, ShortStep: true}, []float64{30}, 0},
		{"one 20 s step; 3% errors against 0%", sim.Scenario{Fault: sim.Fault{Errors: 0.03}, ShortStep: true}, []float64{30}, 0},
		{"one 20 s step; the same, no outages", sim.Scenario{Fault: sim.Fault{Errors: 0.03}, ShortStep: true, NoOutages: true}, []float64{30}, 0},
		{"one 20 s step; total failure", sim.Scenario{Fault: sim.Fault{Errors: 1}, ShortStep: true}, []float64{0.5}, 0},
		{"one 20 s step; hangs", sim.Scenario{Fault: sim.Fault{Hung: true, Concurrency: 100}, ShortStep: true}, []float64{5}, 0},
		{"identical; 1 workload, gateways at 0.5/s", sim.Scenario{BaselineErrors: 0.001, Workloads: 1, Trickle: 0.5}, one, 0},
		{"fails only 1 workload, which ejects it", sim.Scenario{Fault: sim.Fault{Errors: 1, Ejected: true}, Workloads: 1, Trickle: 4}, []float64{12}, 0},
		{"no traffic", release(sim.Fault{}), []float64{0}, 0},
		{"identical; 5 workloads", calledBy(5, sim.NoLie, sim.Fault{}), one, 0},
		{"5% errors; 1 workload", calledBy(1, sim.NoLie, fivePercent), one, 0},
		{"identical; gateways, false failures", calledBy(0, sim.Failures, sim.Fault{}), []float64{4, 100}, 0},
		{"identical; 2 workloads, false failures", calledBy(2, sim.Failures, sim.Fault{}), one, 0},
		{"identical; 1 workload, false failures", calledBy(1, sim.Failures, sim.Fault{}), one, 0},
		{"5% errors; gateways, false successes", calledBy(0, sim.Successes, fivePercent), []float64{4, 100}, 0},
		{"5% errors; 2 workloads, false successes", calledBy(2, sim.Successes, fivePercent), one, 0},
		{"5% errors; 1 workload, false successes", calledBy(1, sim.Successes, fivePercent), one, 0},
	}
}

func deployCases() []canaryCase {
	all, one := []float64{2, 10, 100, 1000}, []float64{100}
	return []canaryCase{
		{name: "identical, no outages", scenario: sim.Scenario{BaselineErrors: 0.001, NoOutages: true}, rates: all},
		{name: "identical, no outages, 5% errors in both", scenario: sim.Scenario{BaselineErrors: 0.05, NoOutages: true}, rates: one},
		{name: "identical, no outages, no history", scenario: sim.Scenario{BaselineErrors: 0.001, NoOutages: true, NoHistory: true}, rates: one},
		{name: "identical", scenario: release(sim.Fault{}), rates: all},
		{name: "total failure", scenario: release(sim.Fault{Errors: 1}), rates: all},
		{name: "total failure, no history", scenario: sim.Scenario{Fault: sim.Fault{Errors: 1}, NoHistory: true}, rates: []float64{10}},
		{name: "3% errors", scenario: release(sim.Fault{Errors: 0.03}), rates: all},
		{name: "5% errors against 0%", scenario: sim.Scenario{Fault: sim.Fault{Errors: 0.05}}, rates: []float64{20}},
		{name: "total failure; 30% 404s before", scenario: sim.Scenario{NotFound: 0.3, Fault: sim.Fault{Errors: 1}}, rates: []float64{10, 100}},
		{name: "5% errors; 30% 404s in both", scenario: sim.Scenario{NotFound: 0.3, Fault: sim.Fault{Errors: 0.05}}, rates: []float64{20}},
		{name: "latency doubled, --rollback-on-latency", scenario: sim.Scenario{BaselineErrors: 0.001, RollbackOnLatency: true, Fault: sim.Fault{Slowdown: 2}}, rates: all},
		{name: "hangs", scenario: release(sim.Fault{Hung: true}), rates: []float64{10}},
		{name: "hangs, concurrency 100", scenario: release(sim.Fault{Hung: true, Concurrency: 100}), rates: []float64{5, 100}},
		{name: "identical; gateways, false failures", scenario: calledBy(0, sim.Failures, sim.Fault{}), rates: one},
		{name: "total failure; gateways, false successes", scenario: calledBy(0, sim.Successes, sim.Fault{Errors: 1}), rates: one},
	}
}

// benchCanary counts the misses and false alarms of the comparison of revisions on simulated traffic.
func benchCanary(ctx context.Context, b *bench) (*section, error) {
	targeted, other := 1000, 200 // runs per row
	if b.quick {
		targeted, other = 100, 40
	}
	requests, seconds := func(r sim.Run) int { return r.Requests }, func(r sim.Run) int { return r.Seconds }
	steps := table{head: []string{"canary", "requests/s", "runs", "rolled back", "promoted", "inconclusive", "requests to rollback", "seconds to rollback", "steps held", "seconds held", "target", "met"}}
	for i, c := range canaryCases() {
		for _, c.scenario.Rate = range c.rates {
			n := other
			if i == 0 || c.within > 0 {
				n = targeted
			}
			runs := sim.Repeat(sim.Canary, c.scenario, firstCanarySeed, n)
			back, promoted := runs.RolledBack(), runs.Promoted()
			held, heldFor := formatHolds(promoted)
			target, met := "", ""
			if i == 0 {
				target, met = "≤ 1% rolled back", formatMet(100*len(back) <= n)
			} else if c.within > 0 {
				inTime := len(runs.Within(c.within))
				target, met = fmt.Sprintf("95%% within %d: %.1f%%", c.within, 100*float64(inTime)/float64(n)), formatMet(100*inTime >= 95*n)
			}
			steps.addRow(c.name, fmt.Sprint(c.scenario.Rate), strconv.Itoa(n), strconv.Itoa(len(back)), strconv.Itoa(len(promoted)), strconv.Itoa(n-len(back)-len(promoted)),
				formatRunQuantiles(back, requests), formatRunQuantiles(back, seconds), held, heldFor, target, met)
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
	}
	deploys := table{head: []string{"ordinary deploy", "requests/s", "runs", "suspected", "rolled back", "seconds to suspicion", "seconds to rollback"}}
	for _, c := range deployCases() {
		for _, c.scenario.Rate = range c.rates {
			runs := sim.Repeat(sim.Deploy, c.scenario, firstCanarySeed, other)
			suspected, back := runs.Suspected(), runs.RolledBack()
			deploys.addRow(c.name, fmt.Sprint(c.scenario.Rate), strconv.Itoa(other), strconv.Itoa(len(suspected)), strconv.Itoa(len(back)),
				formatRunQuantiles(suspected, func(r sim.Run) int { return r.SuspectedAfter }), formatRunQuantiles(back, seconds))
		}
	}
	return &section{tables: []table{steps, deploys, healthyTable(other)}, notes: []string{canaryNotes}}, nil
}

const canaryNotes = `The real evaluator runs on simulated traffic, and is polled every second. Pairs are the median and the
95th percentile. Requests are those of the new revision since its fault began. "Held" describes the steps of
promoted rollouts that waited on signs of a regression: their share, and how long those steps waited.

A canary has steps of 5%, 25% and 50%, each of at least 60 s and 100 compared requests. A step is
inconclusive after being held for 5 minutes or 500 canary requests, whichever is longer, or after 4 hours.
An ordinary deploy is watched for 10 minutes; each of at most 3 suspicions gives the baseline 10% for 60 s,
or for up to 600 s while there are signs of a regression. Latency is not conclusive in the first 30 s of a step.

The baseline fails 0.1% of its requests. Latency is a mix of three request costs with a median of 50 ms.
About once a minute each, traffic triples for 2 to 8 s and costs double for 1 to 10 s. About every 5 minutes, a
shared dependency fails 10% to 100% of requests for 5 to 20 s (an outage). About every 10 minutes, each
revision alone fails up to half of its requests for 1 or 2 s. After each step, the new revision is 8 times slower
for 3 s and at least 10 requests, and its hosts are up to 15% faster or slower throughout. False failures and
successes come from one more workload, at 10,000 requests/s.

An added endpoint gets 60% of the requests (a rare one 5%) and takes 4 times longer; the baseline answers it
with 404. A changed mix makes 30% of the requests 30 times more expensive in both revisions. A warm-up makes
new instances 11 times slower. A dependency fails 60% of the requests, or those to the new endpoint, for
2 minutes. Checks follow errors, including those of outages; "404s" counts the baseline's answers during them.

Doubled latency waits for the warm-up, and so gets more requests at high rates. The hardest healthy release has a new
endpoint that fails 5% of all requests while both revisions answer another 5% with 404. By status class, it looks much like 5% errors.`

// formatHolds returns the share of steps that were held, and the quantiles of their waits.
func formatHolds(runs sim.Runs) (share, seconds string) {
	var holds []int
	for _, r := range runs {
		holds = append(holds, r.Holds...)
	}
	steps := len(holds)
	if holds = slices.DeleteFunc(holds, func(n int) bool { return n == 0 }); len(holds) == 0 {
		return "", ""
	}
	slices.Sort(holds)
	last := len(holds) - 1
	return fmt.Sprintf("%.1f%%", 100*float64(len(holds))/float64(steps)), fmt.Sprintf("%d / %d", holds[last/2], holds[last*95/100])
}

func formatRunQuantiles(runs sim.Runs, value func(sim.Run) int) string {
	if len(runs) == 0 {
		return ""
	}
	return fmt.Sprintf("%d / %d", runs.Quantile(0.5, value), runs.Quantile(0.95, value))
}
