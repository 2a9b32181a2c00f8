package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// reportRegions compares the last region with the targets, and with the empty and other ones.
func reportRegions(empty *regionResult, sizes []*regionResult) *section {
	full := sizes[len(sizes)-1]
	steady := full.steady
	s := &section{tables: []table{regionTargets(empty, sizes), regionCosts(sizes), regionActivity(sizes), regionUnitCosts(full)}}
	if full.spec.divisor > 1 {
		s.notes = append(s.notes, fmt.Sprintf("**The real relay had 1/%d of its clients**, because the load generator and the servers did not fit on the machine together. "+
			"Simulated relays stood for the others, so the leader had its full load. The relay's figures per client include its fixed costs.", full.spec.divisor))
	}
	if full.failure != nil {
		s.notes = append(s.notes, fmt.Sprintf("**The run ended early**, so later measurements are missing: %v", full.failure))
	}
	sizes = slices.DeleteFunc(slices.Clone(sizes), func(r *regionResult) bool { return r.spec.divisor != full.spec.divisor })
	if len(sizes) > 1 {
		s.files = map[string][]byte{
			"region-cpu.svg":    plotRegionCost(sizes, "CPU in steady state (cores)", func(c processCost) float64 { return c.cores }),
			"region-memory.svg": plotRegionCost(sizes, "Resident memory in steady state (MiB)", func(c processCost) float64 { return float64(c.residentKiB) / 1024 }),
		}
		s.notes = append(s.notes, "![CPU by region size](region-cpu.svg) ![Memory by region size](region-memory.svg)")
	}
	s.notes = append(s.notes, fmt.Sprintf("The last region has %s, and took %s to create through the API. All processes and the load generator share the machine, "+
		"which was %.2f cores busy in steady state (%.2f of them taken by the hypervisor) and %.2f in the burst. %d deploys finished in those two periods, and %d failed. The new leader's memory peaked at %d MiB after the failover.",
		full.size, full.setup.Round(time.Second), steady.machineBusy, steady.stolen, full.burst.machineBusy, steady.deploys+full.burst.deploys,
		steady.failedDeploys+full.burst.failedDeploys, full.failoverPeak>>10),
		"† The machine was over 85% busy, so the figure includes waiting for the load generator and the other processes.", consoleNote,
		"Half of the changes are crashes, and half are restarts becoming ready. Memory is the highest resident size in the period; PostgreSQL's counts shared pages once per process. "+
			"The tick's p99 is the upper bound of a histogram bucket. The load is sustained if the relay accepts 98% of the rows, no merged row, tick or stream is lost, and the leader completes 95% of its ticks. "+
			"[Sizing](../docs/reference/sizing.md) describes the load and what it leaves out.")
	return s
}

func regionTargets(empty *regionResult, sizes []*regionResult) table {
	full := sizes[len(sizes)-1]
	steady, burst := full.steady, full.burst
	leader, relay, gateway := steady.processes["leader"], steady.processes["relay"], steady.processes["gateway"]
	t := newTargetTable()
	t.head[0] = fmt.Sprintf("at %d instances", full.size.Instances)
	clients := full.size.Subscribers
	all := min(full.size.Instances, referenceInstances)
	t.addResult("clients: real; simulated", fmt.Sprintf("%d; %d", clients, full.size.SimulatedRelays*full.size.ClientsPerRelay),
		fmt.Sprintf("%d; %d", all/10, all*9/10), full.spec.divisor == 1)
	t.addResult("outcome rows a second, real and simulated", fmt.Sprintf("%.0f", steady.acceptedRows+steady.relayedRows),
		fmt.Sprint(regionsim.DefaultRowsPerReport*all), steady.sustained() && steady.acceptedRows+steady.relayedRows >= 0.98*float64(regionsim.DefaultRowsPerReport*all))
	add := func(label string, measured bool, result, target string, met bool) {
		if measured {
			t.addResult(label, result, target, met)
		} else {
			t.addRow(label, "not measured", target, "")
		}
	}
	atMost := func(label string, value, limit float64, format string) {
		add(label, value > 0, fmt.Sprintf(format, value), "≤ "+fmt.Sprintf(format, limit), value <= limit)
	}
	const cores, mib = "%.3f cores", "%.0f MiB"
	atMost("leader: CPU in steady state", leader.cores, 0.25, cores)
	atMost("leader: CPU with one relay's load", full.oneRelay.processes["leader"].cores, 0.12, cores)
	atMost("leader: CPU in the burst", burst.processes["leader"].cores, 0.4, cores)
	atMost("leader: memory in steady state", float64(leader.residentKiB>>10), 300, mib)
	atMost("relay: CPU per 1,000 clients", relay.cores*1000/float64(clients), 0.06, cores)
	atMost("relay: memory per 1,000 clients", float64(relay.residentKiB>>10)*1000/float64(clients), 50, mib)
	atMost("gateway without requests: CPU", gateway.cores, 0.02, cores)
	atMost("gateway without requests: memory", float64(gateway.residentKiB>>10), 200, mib)
	addExits := func(name string, p regionPhase, limit time.Duration) {
		h := p.WithdrawalsTo99
		add("exit to 99% of clients, "+name, h.Count > 0, formatQuantiles(h)+p.busyMark(), fmt.Sprint("p99 ≤ ", limit), h.Quantile(0.99) <= limit)
	}
	addExits("steady state", steady, 150*time.Millisecond)
	addExits("burst with an evacuation", burst, time.Second)
	t.addRow("closed port to 99% of clients, found by probers", formatQuantiles(full.closedPorts.WithdrawalsTo99)+steady.busyMark(), "", "")
	t.addRow("half of the requests failing, to 99% of clients", formatQuantiles(full.greyFailures.WithdrawalsTo99)+steady.busyMark(), "", "")
	addShare := func(label string, p regionPhase, h regionsim.Histogram, limit time.Duration, want float64) {
		add(fmt.Sprintf("%s within %s (p99)", label, limit), h.Count > 0, fmt.Sprintf("%.2f%% (%s)%s", 100*h.Within(limit), h.Quantile(0.99), p.busyMark()),
			fmt.Sprintf("≥ %g%%", want), 100*h.Within(limit) >= want)
	}
	addShare("burst: additions", burst, burst.Additions, 30*time.Second, 99)
	addShare("burst beside two busy loops: withdrawals", full.contended, full.contended.Withdrawals, withdrawalBudget, 99.9)
	addShare("burst with the store hung: withdrawals", full.storeHung, full.storeHung.Withdrawals, withdrawalBudget, 99.9)
	var highest regionPhase
	for _, p := range append([]regionPhase{steady, burst}, full.rates...) {
		if p.keptUp() && p.changes > highest.changes {
			highest = p
		}
	}
	add("highest rate of changes with p99 under 5 s", len(full.rates) > 0, fmt.Sprintf("%.0f a second%s", highest.changes, highest.busyMark()), "≥ 3000", highest.changes >= 3000)
	atMost("leader killed, until all clients have fresh views", full.failover.Seconds(), 8, "%.1f s")
	falseWithdrawals, others := full.violations[regionsim.FalseWithdrawal].Count, 0
	for _, v := range full.violations {
		others += v.Count
	}
	t.addResult("false withdrawals; other violations, in the whole run", fmt.Sprintf("%d; %d", falseWithdrawals, others-falseWithdrawals), "0", others == 0)
	addRatio := func(label string, loaded, idle time.Duration) {
		add(label+" (in an empty region)", loaded > 0, fmt.Sprintf("%.1f ms (%.1f ms): %.1f times", millis(loaded), millis(idle), millis(loaded)/millis(idle)), "≤ 3 times", loaded <= 3*idle)
	}
	addRatio("status of a small service, median", full.status, empty.status)
	addRatio("its deploy beyond readiness, median", full.deploy, empty.deploy)
	if full.console.Services > 0 {
		full.console.addTo(&t, steady.busyMark())
	}
	return t
}

func formatQuantiles(h regionsim.Histogram) string {
	if h.Count == 0 {
		return "not measured"
	}
	return fmt.Sprintf("p99 %s, median %s (of %d)", h.Quantile(0.99), h.Quantile(0.5), h.Count)
}

func formatTick(bound time.Duration) string {
	if bound >= time.Hour {
		return "above the last bucket"
	}
	return "≤ " + formatMillis(bound)
}

func regionCosts(sizes []*regionResult) table {
	t := table{head: []string{"cores, MiB"}}
	var windows []regionWindow
	for _, r := range sizes {
		t.head, windows = append(t.head, fmt.Sprintf("%d instances, %d subscribers", r.size.Instances, r.size.Subscribers)), append(windows, r.steady.regionWindow)
	}
	t.head, windows = append(t.head, "burst"), append(windows, sizes[len(sizes)-1].burst.regionWindow)
	for _, name := range regionProcesses {
		row := []string{name}
		for _, w := range windows {
			row = append(row, fmt.Sprintf("%.3f, %d", w.processes[name].cores, w.processes[name].residentKiB>>10))
		}
		t.addRow(row...)
	}
	return t
}

func regionActivity(sizes []*regionResult) table {
	full := sizes[len(sizes)-1]
	t := table{head: []string{
		"per second", "clients' rows", "merged rows", "probe results", "changes", "view deliveries", "evidence KiB",
		"leader cores", "relay cores", "machine cores", "tick mean", "tick p99", "exits p99", "sustained",
	}}
	add := func(name string, p regionPhase) {
		if p.processes == nil { // not measured
			return
		}
		row := []string{name}
		for _, v := range []float64{p.acceptedRows + p.relayedRows, p.mergedRows, p.probes, p.changes, p.deliveries, p.evidenceBytes / 1024} {
			row = append(row, fmt.Sprintf("%.0f", v))
		}
		for _, v := range []float64{p.processes["leader"].cores, p.processes["relay"].cores, p.machineBusy} {
			row = append(row, fmt.Sprintf("%.2f", v))
		}
		t.addRow(append(row, formatMillis(p.tickMean), formatTick(p.tickP99), p.WithdrawalsTo99.Quantile(0.99).String()+p.busyMark(), formatMet(p.sustained()))...)
	}
	for _, r := range sizes {
		add(r.spec.String()+", one relay", r.oneRelay)
		add(r.spec.String()+", steady", r.steady)
	}
	add("burst", full.burst)
	add("two busy loops", full.contended)
	add("store hung", full.storeHung)
	for _, p := range full.rates {
		add("higher rate", p)
	}
	return t
}

// regionUnitCosts derives the cost of each unit of work, mostly from the difference between two phases. The floors are
// estimates of the least that any design could achieve on this kind of machine.
func regionUnitCosts(full *regionResult) table {
	t := table{head: []string{"cost per unit of work", "measured", "estimated floor", "times the floor"}}
	addCost := func(label string, cost, floor float64, unit string) {
		t.addRow(label, fmt.Sprintf("%.2f %s", cost, unit), fmt.Sprintf("%g %s", floor, unit), fmt.Sprintf("%.1f", cost/floor))
	}
	add := func(label string, cores, perSecond, floor float64) {
		if cores > 0 && perSecond > 0 {
			addCost(label, 1e6*cores/perSecond, floor, "µs")
		}
	}
	one, steady, burst := full.oneRelay, full.steady, full.burst
	instances := float64(full.size.Instances)
	leader := func(p regionPhase) float64 { return p.processes["leader"].cores }
	add("leader: an instance for one second, with one relay's load and all else included", leader(one), instances, 0.05)
	add("leader: one more outcome row of a client", leader(steady)-leader(one), steady.relayedRows, 0.1)
	if burst.sustained() { // otherwise the leader gave up other work for them
		add("leader: one more change", leader(burst)-leader(steady), burst.changes-steady.changes, 50)
	} else {
		add("leader: a change in the burst, with all else included", leader(burst), burst.changes, 50)
	}
	addCost("leader: resident memory for an instance", float64(steady.processes["leader"].residentKiB)/instances, 0.5, "KiB")
	add("relay: a client for one second", steady.processes["relay"].cores, float64(full.size.Subscribers), 11)
	return t
}
