package main

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// regionProcesses names the measured processes. PostgreSQL's are added together.
var regionProcesses = []string{"leader", "standby", "relay", "gateway", "PostgreSQL", "load generator"}

// regionWindow is the cost and activity of a region during one period. Rates are per second.
type regionWindow struct {
	processes         map[string]processCost
	machineBusy       float64 // cores
	stolen            float64 // the part of machineBusy that a hypervisor took
	tickP99, tickMean time.Duration
	tickRate          float64 // 1 if the leader keeps up

	offeredRows, sentRows, acceptedRows        float64 // of the real relay
	relayedRows, mergedRows                    float64 // that the simulated relays stand for; that reach the leader
	lostRows, lostTicks, disconnects           float64 // totals
	deliveries, probes, changes, evidenceBytes float64
	deploys, failedDeploys                     uint64 // totals
}

type processCost struct {
	cores float64
	// residentKiB is the highest sample in the period, and peakKiB the highest since the process started.
	residentKiB, peakKiB int64
}

// sustained reports whether the region accepted 98% of the offered rows, and completed 95% of its ticks.
func (w regionWindow) sustained() bool {
	return w.acceptedRows >= 0.98*w.offeredRows && w.lostRows+w.lostTicks+w.disconnects == 0 && w.tickRate >= 0.95
}

// busyMark flags a latency that was measured while the machine was over 85% busy.
func (w regionWindow) busyMark() string {
	if w.machineBusy > 0.85*float64(runtime.NumCPU()) {
		return " †"
	}
	return ""
}

// regionSample is a reading of a region's cumulative counters.
type regionSample struct {
	cpu     *processTable
	sim     regionsim.Counters
	metrics map[string]map[string]float64 // by process
	took    time.Duration
}

// metric returns the sum of a metric's series in the processes whose names start with process.
func (s regionSample) metric(process, name string) (sum float64) {
	for p, all := range s.metrics {
		for series, value := range all {
			if strings.HasPrefix(p, process) && (series == name || strings.HasPrefix(series, name+"{")) {
				sum += value
			}
		}
	}
	return sum
}

func (r *regionRun) sample(ctx context.Context, roles map[string]*clustertest.Process) (s regionSample, err error) {
	s.metrics = map[string]map[string]float64{}
	s.sim = r.sim.Counters()
	if s.cpu, err = readProcessTable(); err != nil {
		return s, err
	}
	for _, name := range []string{"relay", "leader"} {
		if s.metrics[name], err = roles[name].Metrics(ctx); err != nil {
			return s, err
		}
	}
	s.took = time.Since(s.cpu.at)
	return s, nil
}

// servers returns the measured processes, by role.
func (r *regionRun) servers(leader *clustertest.Process) map[string]*clustertest.Process {
	c := r.cluster
	roles := map[string]*clustertest.Process{"leader": leader, "standby": c.Controls[0], "relay": c.Relays[0], "gateway": c.Gateway}
	if leader == c.Controls[0] {
		roles["standby"] = c.Controls[1]
	}
	return roles
}

// measureWindow measures the region for the duration d, with the given number of changes per minute. An overloaded
// leader's metrics are slow, so the changes begin after the first scrape and end at the second.
func (r *regionRun) measureWindow(ctx context.Context, name string, changes int, d time.Duration) (w regionWindow, err error) {
	c := r.cluster
	leader, err := c.Leader(ctx)
	if err != nil {
		return w, err
	}
	elected := leader.LeadingSince()
	roles := r.servers(leader)
	pids := map[string][]int{"PostgreSQL": c.PostgresPIDs(), "load generator": {os.Getpid()}}
	for role, p := range roles {
		pids[role] = []int{p.PID()}
	}
	before, err := r.sample(ctx, roles)
	if err != nil {
		return w, err
	}
	r.setLoad(changes)
	defer time.AfterFunc(d+time.Second, func() { r.sim.SetChurn(0) }).Stop()
	defer r.profile(ctx, name, roles, d)()
	resident := map[string]int64{}
	for end := time.Now().Add(d); time.Now().Before(end); {
		if err := sleep(ctx, min(2*time.Second, time.Until(end))); err != nil {
			return w, err
		}
		for role := range pids {
			resident[role] = max(resident[role], totalMemoryKiB(pids[role], "VmRSS"))
		}
	}
	after, err := r.sample(ctx, roles)
	if err != nil {
		return w, err
	}
	if since := leader.LeadingSince(); since.IsZero() || !since.Equal(elected) {
		return w, fmt.Errorf("%s: the leader lost its lease", name)
	}
	w = compareSamples(before, after)
	w.offeredRows = float64(regionsim.DefaultRowsPerReport * r.result.size.Subscribers)
	elapsed := after.cpu.at.Sub(before.cpu.at).Seconds()
	var text strings.Builder
	for _, role := range regionProcesses {
		used := after.cpu.cpu(pids[role]...) - before.cpu.cpu(pids[role]...)
		if server := pids[role][0]; role == "PostgreSQL" { // its processes end with their connections
			used = after.cpu.treeCPU(server) - before.cpu.treeCPU(server)
		}
		cost := processCost{used.Seconds() / elapsed, resident[role], totalMemoryKiB(pids[role], "VmHWM")}
		w.processes[role] = cost
		fmt.Fprintf(&text, "%s %.2f cores, %d MiB; ", role, cost.cores, cost.residentKiB>>10)
	}
	r.logf("%s: %smachine %.2f cores, %.2f stolen; scrapes took %.1f s and %.1f s",
		name, text.String(), w.machineBusy, w.stolen, before.took.Seconds(), after.took.Seconds())
	r.logf("%s: tick mean %s, p99 %s; per second: %.0f rows sent, %.0f accepted, %.0f merged, %.0f probes, %.0f changes, %.0f deliveries; lost %.0f rows, %.0f ticks, %.0f streams",
		name, w.tickMean.Round(time.Millisecond), w.tickP99, w.sentRows, w.acceptedRows, w.mergedRows, w.probes, w.changes, w.deliveries, w.lostRows, w.lostTicks, w.disconnects)
	return w, nil
}

// totalMemoryKiB adds a memory field of the processes that still exist. It counts shared pages repeatedly.
func totalMemoryKiB(pids []int, field string) (sum int64) {
	for _, pid := range pids {
		kib, _ := memoryKiB(pid, field)
		sum += kib
	}
	return sum
}

const shedRows = `fairlead_discovery_discarded_evidence_total{reason="overloaded"}`

func compareSamples(before, after regionSample) regionWindow {
	elapsed := after.cpu.at.Sub(before.cpu.at).Seconds()
	increase := func(process, name string) float64 { return after.metric(process, name) - before.metric(process, name) }
	a, b := after.sim, before.sim
	ticks := increase("leader", "fairlead_discovery_tick_seconds_count")
	return regionWindow{
		tickRate:      ticks / elapsed,
		tickMean:      time.Duration(increase("leader", "fairlead_discovery_tick_seconds_sum") / max(ticks, 1) * float64(time.Second)),
		processes:     map[string]processCost{},
		machineBusy:   (after.cpu.machineCPU - before.cpu.machineCPU).Seconds() / elapsed,
		stolen:        (after.cpu.stolenCPU - before.cpu.stolenCPU).Seconds() / elapsed,
		tickP99:       histogramQuantile(before.metrics["leader"], after.metrics["leader"], "fairlead_discovery_tick_seconds", 0.99),
		sentRows:      float64(a.Rows-b.Rows) / elapsed,
		relayedRows:   float64(a.RelayedRows-b.RelayedRows) / elapsed,
		acceptedRows:  increase("relay", "fairlead_relay_outcome_rows_total") / elapsed,
		mergedRows:    increase("leader", "fairlead_discovery_outcome_rows_total") / elapsed,
		lostRows:      increase("relay", "fairlead_relay_outcome_rows_dropped_total") + after.metrics["leader"][shedRows] - before.metrics["leader"][shedRows],
		lostTicks:     increase("leader", "fairlead_discovery_dropped_ticks_total"),
		evidenceBytes: increase("leader", "fairlead_discovery_archived_evidence_bytes_total") / elapsed,
		disconnects:   float64(a.Disconnects - b.Disconnects),
		deliveries:    float64(a.Deliveries-b.Deliveries) / elapsed,
		probes:        float64(a.Probes-b.Probes) / elapsed,
		changes:       float64(a.Changes-b.Changes) / elapsed,
		deploys:       a.Deploys - b.Deploys,
		failedDeploys: a.FailedDeploys - b.FailedDeploys,
	}
}

// histogramQuantile returns the upper bound of the bucket that holds the quantile q of a Prometheus
// histogram's observations between two scrapes. It returns an hour if no finite bucket does.
func histogramQuantile(before, after map[string]float64, name string, q float64) time.Duration {
	total, bound := after[name+"_count"]-before[name+"_count"], time.Hour.Seconds()
	for series, count := range after {
		if text, ok := strings.CutPrefix(series, name+`_bucket{le="`); ok && total > 0 && count-before[series] >= q*total {
			if le, err := strconv.ParseFloat(strings.TrimSuffix(text, `"}`), 64); err == nil {
				bound = min(bound, le)
			}
		}
	}
	return time.Duration(math.Round(bound*1000)) * time.Millisecond
}

// profile starts to record CPU profiles for the duration d, if a profile directory is set. The returned
// function waits for them, and adds heap profiles and metrics.
func (r *regionRun) profile(ctx context.Context, phase string, roles map[string]*clustertest.Process, d time.Duration) (finish func()) {
	if r.profileDir == "" {
		return func() {}
	}
	var own bytes.Buffer
	_ = pprof.StartCPUProfile(&own) // no other profile is in progress
	var fetching sync.WaitGroup
	for _, role := range []string{"leader", "standby", "relay", "gateway"} {
		if roles[role] == nil {
			continue
		}
		fetching.Go(func() {
			for _, file := range [][2]string{
				{"cpu.pprof", fmt.Sprintf("/debug/pprof/profile?seconds=%.0f", d.Seconds())}, {"heap.pprof", "/debug/pprof/heap"}, {"metrics.txt", "/metrics"},
			} {
				content, err := roles[role].Get(ctx, file[1])
				if err != nil {
					r.logf("%v", err)
				}
				r.saveFile(phase+"-"+role+"-"+file[0], content)
			}
		})
	}
	return func() {
		pprof.StopCPUProfile()
		r.saveFile(phase+"-generator-cpu.pprof", own.Bytes())
		fetching.Wait()
	}
}
