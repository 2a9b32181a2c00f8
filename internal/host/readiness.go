package host

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/host/probes"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// The end of an unready instance's log is reported, and read again at most once per interval.
	reportedLogLines    = 8
	reportedLogInterval = 500 * time.Millisecond
)

// runProbes updates an instance's state from its probes, until it begins to stop or ctx is done.
func (sv *supervisor) runProbes(ctx context.Context, inst *instance) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	logRead, announce := time.Now(), sync.OnceFunc(func() { sv.files.recordAnnounced(inst) })
	var listeners listenerCheck
	site := inst.site()
	addr, template := site.probeTarget(sv)
	logIsLocal := site.logFetcher() == nil
	probes.Run(ctx, probes.Config{
		Instance: inst.proc, Addr: addr, Template: template, WasReady: inst.rec.Announced,
		SocketInterval: sv.cfg.Timing.CheckInterval, NotListeningTimeout: sv.cfg.Timing.NotListeningTimeout,
		Urgent: sv.table.isWaking(inst), Recheck: inst.recheck, Dial: inst.probeDialer(), Metrics: sv.probeMetrics,
		HostNames: func() []string {
			_, latest := sv.table.lookup(inst.slotID())
			return latest.Assignment.ProbeHostNames
		},
		Report: func(status probes.Status, requested bool) {
			var lines []string
			if status.Ready {
				announce()
				sv.table.checkListeners(inst, &listeners)
			} else if logIsLocal && time.Since(logRead) >= reportedLogInterval {
				lines, logRead = inst.output.LastLines(reportedLogLines), time.Now()
			}
			sv.table.mu.Lock()
			defer sv.table.mu.Unlock()
			status = site.verdictLocked(sv, status)
			switch {
			case inst.stopping || !inst.running():
				cancel()
			case !status.Ready:
				sv.markUnreadyLocked(inst, status, lines)
			case inst.state != fleet.InstanceLive:
				sv.markLiveLocked(inst)
			case !requested && inst.hasPort(): // confirming right after a refused connection would retry in a tight loop
				sv.credits.ConfirmReady(inst.rec.ID)
			}
			if inst.state == fleet.InstanceLive && (inst.probeWarning != status.Warning || inst.redirectsToHTTPS != status.RedirectsToHTTPS) {
				inst.probeWarning, inst.redirectsToHTTPS = status.Warning, status.RedirectsToHTTPS
				sv.table.pending.markChangedLocked(inst)
			}
		},
	})
}

// listenerCheck schedules the searches for an instance's listeners. They are slow, and programs rarely
// open a port long after they start, so the interval grows.
type listenerCheck struct {
	due      time.Time
	interval time.Duration
}

// checkListeners records whether a process listens on all of the host's addresses. Only one that shares
// the machine's network can.
func (t *slotTable) checkListeners(inst *instance, check *listenerCheck) {
	proc, ok := inst.proc.(*process.Instance)
	if !ok || inst.rec.BackendPort != 0 || time.Now().Before(check.due) {
		return
	}
	check.interval = min(2*check.interval+250*time.Millisecond, 5*time.Minute)
	check.due = time.Now().Add(check.interval)
	found := proc.WildcardListener()
	t.mu.Lock()
	defer t.mu.Unlock()
	if found != inst.wildcardListener {
		inst.wildcardListener = found
		t.pending.markChangedLocked(inst)
	}
}

// recordAnnounced saves that gateways may know about the instance, before any can hold its credits.
func (sf *slotFiles) recordAnnounced(inst *instance) {
	defer sf.lock(inst.slotID())()
	r := inst.rec
	r.Pod = inst.site().location()
	if r.Announced && r.Pod == inst.rec.Pod || notify.IsClosed(inst.done) { // the record of an exited instance may have been removed
		return
	}
	r.Announced = true
	if err := sf.dir.Write(instanceFile(r.ID), r); err != nil {
		sf.log.Error("cannot record that an instance was offered to gateways", "instance", r.ID, "error", err)
	}
}

func (sv *supervisor) markLiveLocked(inst *instance) {
	inst.state, inst.liveSince, inst.wasLive = fleet.InstanceLive, time.Now(), true
	inst.detail, inst.lastLines, inst.failedCheck = "", nil, ""
	if inst.hasPort() {
		sv.credits.Offer(inst.rec.ID)
		sv.credits.SetUnready(inst.rec.ID, inst.isUnready())
	}
	sv.recordAwakeLocked(inst)
	sv.table.notifyChangeLocked(inst)
}

// markUnreadyLocked records why an instance is not ready. lines is the end of its log, or nil.
func (sv *supervisor) markUnreadyLocked(inst *instance, status probes.Status, lines []string) {
	changed := status.Restart != inst.failedCheck || status.AwaitsReadiness != inst.awaitsReadiness
	inst.failedCheck, inst.awaitsReadiness = status.Restart, status.AwaitsReadiness
	if inst.wasLive && inst.state != fleet.InstanceUnhealthy {
		inst.lastLiveFor = inst.liveFor()
		inst.state, inst.liveSince, changed = fleet.InstanceUnhealthy, time.Time{}, true
		sv.credits.SetUnready(inst.rec.ID, true)
	}
	if status.Detail != "" && status.Detail != inst.detail {
		inst.detail, changed = status.Detail, true
	}
	if lines != nil && !slices.Equal(lines, inst.lastLines) {
		inst.lastLines, changed = lines, true
	}
	if changed {
		sv.table.notifyChangeLocked(inst)
	}
}

// notifyChangeLocked passes a change of the instance's state to the leader and to its slot.
func (t *slotTable) notifyChangeLocked(inst *instance) {
	t.pending.markChangedLocked(inst)
	if s := t.slots[inst.slotID()]; s != nil {
		s.wakeSupervisor()
	}
}

// isUnready reports whether an instance that has been ready fails its checks, or says that it cannot serve.
func (inst *instance) isUnready() bool {
	return inst.state == fleet.InstanceUnhealthy || inst.selfReport.Unready || inst.selfReport.Draining
}

// failedProbe reports whether the instance failed its startup or liveness probe.
func (inst *instance) failedProbe() bool {
	return inst.failedCheck == fleet.ExitStartupProbe || inst.failedCheck == fleet.ExitLivenessProbe
}
