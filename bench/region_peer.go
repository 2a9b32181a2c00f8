package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/procfs"

	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

var peerInstances = flag.Int("peer-instances", 3000, "regionpeer: size of the region")

const peerMethod = "Both systems get the same services, instances, subscriptions and rate of crashes, one after the other. A crashed instance " +
	"returns after 0.6 s. Fairlead's servers are two replicas, PostgreSQL and a relay, with mutual TLS; they also take the probers' results. " +
	"Consul's are three servers with `raft_multiplier = 1`, and one client agent that answers all blocking queries from its cache, without TLS or ACLs. " +
	"Its instances are written through the catalog, so it is spared an agent for each host, with their gossip and checks. " +
	"Neither side's health checks or clients are counted. Memory is the proportional set size."

// peerResult is what one system's servers needed for a period of churn.
type peerResult struct {
	cores, mebibytes float64
	exits            regionsim.Histogram // until 99% of the subscribers knew
}

// benchRegionPeer puts the same load on Fairlead and on Consul.
func benchRegionPeer(ctx context.Context, b *bench) (*section, error) {
	defer collectInBackground(ctx)()
	const period = time.Minute
	var ours peerResult
	region, err := b.runRegion(ctx, regionSize{*peerInstances, 1}, func(r *regionRun, ctx context.Context) (err error) {
		ours, err = r.measureDiscoveryAlone(ctx, period)
		return err
	})
	if err != nil {
		return nil, err
	}
	changes := steadyChanges * region.size.Instances / referenceInstances
	theirs, err := b.measureConsulRegion(ctx, region.size, changes, period)
	if err != nil {
		return nil, fmt.Errorf("cannot measure Consul: %w", err)
	}
	t := table{head: []string{"metric", "Fairlead", "Consul", "ratio", "at most half"}}
	for _, row := range []struct {
		label, format string
		value         func(peerResult) float64
	}{
		{"CPU", "%.3f cores", func(r peerResult) float64 { return r.cores }},
		{"memory", "%.0f MiB", func(r peerResult) float64 { return r.mebibytes }},
		{"exit to 99% of clients, median", "%.0f ms", func(r peerResult) float64 { return millis(r.exits.Quantile(0.5)) }},
		{"exit to 99% of clients, p99", "%.0f ms", func(r peerResult) float64 { return millis(r.exits.Quantile(0.99)) }},
	} {
		x, y := row.value(ours), row.value(theirs)
		t.addRow(row.label, fmt.Sprintf(row.format, x), fmt.Sprintf(row.format, y), fmt.Sprintf("%.2f", x/y), formatMet(2*x <= y))
	}
	version, err := consulVersion(ctx)
	return &section{flags: fmt.Sprint("-peer-instances ", *peerInstances), tables: []table{t}, notes: []string{
		fmt.Sprintf("%d instances of %d services, %d subscribers and %d changes a minute. Of the exits, %d and %d were timed, in steps of 10 ms. "+
			"**%s is years old**, and lacks the streaming backend, so a current release may do much better.",
			region.size.Instances, region.size.Services, region.size.Subscribers, changes, ours.exits.Count, theirs.exits.Count, version),
		peerMethod,
	}}, err
}

// measureDiscoveryAlone measures the steady churn without deploys and request outcomes, which Consul has no part in.
func (r *regionRun) measureDiscoveryAlone(ctx context.Context, period time.Duration) (result peerResult, err error) {
	r.sim.SetRowsPerReport(0)
	if err := sleep(ctx, 15*time.Second); err != nil { // new instances are probed more often, and do not crash
		return result, err
	}
	pids := append(r.cluster.PostgresPIDs(), r.cluster.Relays[0].PID(), r.cluster.Controls[0].PID(), r.cluster.Controls[1].PID())
	r.sim.SetChurn(r.scale(steadyChanges))
	result, err = measureServers(ctx, pids, period)
	result.exits = r.settle(ctx).WithdrawalsTo99
	return result, err
}

// measureServers returns the processes' CPU use during a period, and their memory at its end.
func measureServers(ctx context.Context, pids []int, period time.Duration) (result peerResult, _ error) {
	before, err := readProcessTable()
	if err != nil {
		return result, err
	}
	if err := sleep(ctx, period); err != nil {
		return result, err
	}
	after, err := readProcessTable()
	if err != nil {
		return result, err
	}
	for _, pid := range slices.Compact(slices.Sorted(slices.Values(after.tree(pids...)))) {
		process, err := procfs.NewProc(pid)
		if err != nil {
			continue // one of PostgreSQL's has ended with its connection
		}
		rollup, err := process.ProcSMapsRollup()
		if err != nil {
			return result, err
		}
		result.mebibytes += float64(rollup.Pss) / (1 << 20)
		result.cores += (after.cpu(pid) - before.cpu(pid)).Seconds() / after.at.Sub(before.at).Seconds()
	}
	return result, nil
}
