package main

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// goals is a table whose rows may be missing from a run that was cut short.
type goals struct{ table }

func newGoals(heading string) *goals {
	g := &goals{newTargetTable()}
	g.head[0] = heading
	return g
}

func (g *goals) add(label string, measured bool, result, target string, met bool) {
	if measured {
		g.addResult(label, result, target, met)
	} else {
		g.addRow(label, "not measured", target, "")
	}
}

func (g *goals) atMost(label string, value, limit float64, format string) {
	g.add(label, value > 0, fmt.Sprintf(format, value), "≤ "+fmt.Sprintf(format, limit), value <= limit)
}

// within requires a percentage of a phase's changes to arrive in time.
func (g *goals) within(label string, p regionPhase, h regionsim.Histogram, limit time.Duration, percent float64) {
	got := 100 * h.Within(limit)
	g.add(fmt.Sprintf("%s within %s (p99)", label, limit), h.Count > 0, fmt.Sprintf("%.2f%% (%s)%s", got, h.Quantile(0.99), p.busyMark()),
		fmt.Sprintf("≥ %g%%", percent), got >= percent)
}

// regionBudgets compares a region with what its clients need: the load, and the budgets for propagation.
func regionBudgets(r *regionResult) table {
	g := newGoals(fmt.Sprintf("budgets at %d instances", r.size.Instances))
	instances := min(r.size.Instances, referenceInstances)
	g.addResult("clients: real; simulated", fmt.Sprintf("%d; %d", r.size.Subscribers, r.size.SimulatedRelays*r.size.ClientsPerRelay),
		fmt.Sprintf("%d; %d", instances/10, instances*9/10), r.spec.divisor == 1)
	rows, wantRows := r.steady.acceptedRows+r.steady.relayedRows, float64(regionsim.DefaultRowsPerReport*instances)
	g.addResult("outcome rows a second, real and simulated", fmt.Sprintf("%.0f", rows), fmt.Sprintf("%.0f", wantRows),
		r.steady.sustained() && rows >= 0.98*wantRows)

	g.within("steady state: withdrawals", r.steady, r.steady.Withdrawals, withdrawalBudget, 99.9)
	g.within("burst: withdrawals", r.burst, r.burst.Withdrawals, withdrawalBudget, 99.9)
	g.within("burst: additions", r.burst, r.burst.Additions, 30*time.Second, 99)
	g.within("burst beside two busy loops: withdrawals", r.contended, r.contended.Withdrawals, withdrawalBudget, 99.9)
	g.within("burst with the store hung: withdrawals", r.storeHung, r.storeHung.Withdrawals, withdrawalBudget, 99.9)
	g.addRow("closed port to 99% of clients, found by probers", formatQuantiles(r.closedPorts.WithdrawalsTo99)+r.steady.busyMark(), "", "")
	g.addRow("half of the requests failing, to 99% of clients", formatQuantiles(r.greyFailures.WithdrawalsTo99)+r.steady.busyMark(), "", "")

	falseWithdrawals, violations := r.violations[regionsim.FalseWithdrawal].Count, 0
	for _, v := range r.violations {
		violations += v.Count
	}
	g.addResult("false withdrawals; other violations, in the whole run", fmt.Sprintf("%d; %d", falseWithdrawals, violations-falseWithdrawals), "0", violations == 0)
	return g.table
}

// regionTargets compares a region with Fairlead's own targets for cost and speed, which are stricter than the budgets.
func regionTargets(empty, r *regionResult) table {
	g := newGoals(fmt.Sprintf("our targets at %d instances", r.size.Instances))
	addCost := func(label string, c processCost, share, cores, mib float64) {
		g.atMost(label+": CPU", c.cores*share, cores, "%.3f cores")
		g.atMost(label+": memory", float64(c.residentKiB>>10)*share, mib, "%.0f MiB")
	}
	addCost("leader in steady state", r.steady.processes["leader"], 1, 0.15, 300)
	addCost("leader in the burst", r.burst.processes["leader"], 1, 0.35, 450)
	fewer, more := r.oneRelay.processes["relay"], r.moreClients.processes["relay"]
	further := processCost{cores: more.cores - fewer.cores, residentKiB: more.residentKiB - fewer.residentKiB}
	addCost("relay, each further 1,000 clients", further, 1000/float64(r.size.Subscribers), 0.06, 50)
	addCost("gateway without requests", r.steady.processes["gateway"], 1, 0.02, 120)

	addExits := func(name string, p regionPhase, limit time.Duration) {
		h := p.WithdrawalsTo99
		g.add("exit to 99% of clients, "+name, h.Count > 0, formatQuantiles(h)+p.busyMark(), fmt.Sprint("p99 ≤ ", limit), h.Quantile(0.99) <= limit)
	}
	addExits("steady state", r.steady, 150*time.Millisecond)
	addExits("burst with an evacuation", r.burst, time.Second)
	highest := r.highestRate()
	g.add("highest rate of changes with p99 under 5 s", len(r.rates) > 0, fmt.Sprintf("%.0f a second%s", highest.changes, highest.busyMark()),
		"≥ 5000", highest.changes >= 5000)
	g.atMost("leader killed, until all clients have fresh views", r.failover.Seconds(), 7, "%.1f s")

	addRatio := func(label string, loaded, idle time.Duration) {
		g.add(label+" (in an empty region)", loaded > 0, fmt.Sprintf("%.1f ms (%.1f ms): %.1f times", millis(loaded), millis(idle), millis(loaded)/millis(idle)),
			"≤ 3 times", loaded <= 3*idle)
	}
	addRatio("status of a small service, median", r.status, empty.status)
	addRatio("its deploy beyond readiness, median", r.deploy, empty.deploy)
	if r.console.Services > 0 {
		r.console.addTo(&g.table, r.steady.busyMark())
	}
	return g.table
}

// highestRate returns the phase with the most changes a second in which withdrawals kept up.
func (r *regionResult) highestRate() (highest regionPhase) {
	for _, p := range append([]regionPhase{r.steady, r.burst}, r.rates...) {
		if p.keptUp() && p.changes > highest.changes {
			highest = p
		}
	}
	return highest
}
