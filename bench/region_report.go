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
	s := &section{tables: []table{regionBudgets(full), regionTargets(empty, full), regionCosts(sizes), regionActivity(sizes), regionUnitCosts(full), regionTimings(sizes)}}
	if full.spec.divisor > 1 {
		s.notes = append(s.notes, fmt.Sprintf("**The real relay had 1/%d of its clients**, because the load generator and the servers did not fit on the machine together. "+
			"Simulated relays stood for the others, so the leader had its full load.", full.spec.divisor))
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
	add("relay: one more client for one second", full.moreClients.processes["relay"].cores-one.processes["relay"].cores, float64(full.size.Subscribers), 11)
	return t
}
