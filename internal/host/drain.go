package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

// withdrawLocked marks an instance as draining and asks all gateways to stop using it.
func (sv *supervisor) withdrawLocked(inst *instance, drain time.Duration, reason string) {
	inst.stopping, inst.state = true, fleet.InstanceDraining
	sv.table.drainSeq++
	inst.drainSeq = sv.table.drainSeq
	if inst.failedCheck == "" {
		inst.detail = ""
	}
	inst.liveSince = time.Time{}
	if inst.hasPort() {
		sv.credits.Withdraw(inst.rec.ID, drain, sv.table.delaysHandoverLocked(inst, reason))
	}
	inst.site().withdraw()
	sv.launcher.queues.Drain(inst.rec.ID)
	sv.table.pending.markChangedLocked(inst)
}

// recordReplaced saves that a process is draining while its slot continues. The slot's record does not show that, so the
// next host process would otherwise send it requests again, even if it had been told to terminate.
func (sf *slotFiles) recordReplaced(inst *instance) {
	defer sf.lock(inst.slotID())()
	if inst.rec.Replaced || notify.IsClosed(inst.done) { // the record of an exited instance may have been removed
		return
	}
	r := inst.rec
	r.Announced, r.Replaced = true, true
	if err := sf.dir.Write(instanceFile(r.ID), r); err != nil {
		sf.log.Error("cannot record that an instance is draining", "instance", r.ID, "error", err)
	}
}

// drainAndStop stops an instance after withdrawLocked. It waits for gateways to acknowledge, and up
// to timeout for requests to finish. It then starts the instance's grace period.
func (sv *supervisor) drainAndStop(inst *instance, timeout time.Duration, reason string) {
	started := time.Now()
	sv.log.Info("draining instance", "instance", inst.rec.ID, "slot", inst.slotID(), "drain", timeout, "reason", reason)
	if !sv.credits.AwaitWithdrawn(inst.rec.ID, sv.cfg.Timing.WithdrawTimeout) {
		sv.log.Warn("timed out waiting for gateways to acknowledge an instance's removal", "instance", inst.rec.ID, "waited", time.Since(started))
	}
	limit := timeout
	if reason == reasonSleep || reason == workload.StopScaledDown {
		limit = inst.rec.Assignment.Template.ScaleDownDrainTime()
	}
	if !sv.awaitDrained(inst, started.Add(timeout)) {
		sv.log.Warn("drain timed out; requests may still be in flight", "instance", inst.rec.ID, "drain", timeout)
	} else if !sv.awaitConnectionsClosed(inst, reason, started, limit) {
		sv.log.Warn("drain timed out; clients still have open connections", "instance", inst.rec.ID, "drain", limit)
	}
	if inst.site().hidesClients(sv.table.delaysHandover(inst, reason)) && sv.table.mayAwaitConnections(inst, reason) {
		retry.Sleep(sv.ctx, time.Until(started.Add(handoverConnectionWait)))
	}
	if sv.ctx.Err() != nil {
		return // the next host process resumes the stop
	}
	sv.disconnectClients(inst)
	stop, held := inst.proc.Terminate, inst.site().holdsBeforeTerminating()
	awaited := held && sv.table.delaysHandover(inst, reason)
	sv.table.mu.Lock()
	if awaited || held && inst.failedCheck != "" { // requests wait for its successor, or it has none
		stop = inst.proc.Kill
	}
	sv.table.mu.Unlock()
	if err := stop(); err != nil {
		sv.log.Error("cannot terminate an instance", "instance", inst.rec.ID, "error", err)
	}
}

// disconnectClients ends the connections that remain after the drain of an exclusive TCP service. A database may wait for
// its clients to leave, and would be killed at the end of its grace period.
func (sv *supervisor) disconnectClients(inst *instance) {
	t, network := inst.rec.Assignment.Template, driver.NetworkOf(inst.proc)
	if network == nil || t.Protocol != view.TCP || !t.Exclusive() {
		return
	}
	if err := network.Disconnect(); err != nil {
		sv.log.Warn("cannot disconnect the clients of a stopping instance", "instance", inst.rec.ID, "error", err)
	}
}

// awaitDrained waits until gateways have finished their requests to the instance, and returns false
// at the deadline. It stops waiting early if only disconnected gateways remain and the instance has
// no connections, or if too many revisions are draining.
func (sv *supervisor) awaitDrained(inst *instance, deadline time.Time) bool {
	for {
		if sv.credits.AwaitDrained(inst.rec.ID, min(sv.cfg.Timing.CheckInterval, time.Until(deadline))) {
			return true
		}
		if _, connected := sv.credits.OutstandingCredits(inst.rec.ID); !connected && !inst.site().hasConnection() {
			sv.log.Info("instance has no open connections; not waiting for disconnected gateways to finish draining it", "instance", inst.rec.ID)
			return true
		}
		if sv.table.exceedsDrainLimit(inst) {
			sv.log.Warn("stopping an instance early because too many newer revisions are draining", "instance", inst.rec.ID, "revisions", maxDrainingRevisions)
			return true
		}
		if sv.table.drainsForSleep(inst) {
			deadline = time.Now().Add(drainTimeout(inst))
		}
		if !time.Now().Before(deadline) {
			return false
		}
	}
}

const (
	connectionPollInterval = 250 * time.Millisecond
	// handoverConnectionWait limits the wait for connections while gateways queue requests for a successor. Other
	// clients keep using the address that it takes over, so their connections may never close.
	handoverConnectionWait = time.Second
)

// awaitConnectionsClosed waits for the requests that node proxies, resolvers and xDS clients sent directly
// to an instance. The host cannot see these requests, so it waits for their connections. It returns false once
// limit has passed since the drain started.
func (sv *supervisor) awaitConnectionsClosed(inst *instance, reason string, started time.Time, limit time.Duration) bool {
	deadline := started.Add(limit)
	for sv.table.mayAwaitConnections(inst, reason) && inst.site().hasConnection() && !sv.table.exceedsDrainLimit(inst) {
		if !time.Now().Before(deadline) {
			return false
		}
		if time.Since(started) >= handoverConnectionWait && sv.table.delaysHandover(inst, reason) {
			break
		}
		if !retry.Sleep(sv.ctx, connectionPollInterval) {
			break
		}
	}
	return true
}

// mayAwaitConnections reports whether the instance's stop was planned, and neither the host's shutdown
// nor the slot's next process is waiting for it to exit.
func (t *slotTable) mayAwaitConnections(inst *instance, reason string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, exclusive := t.slots[inst.slotID()], inst.rec.Assignment.Template.Exclusive()
	switch {
	case s == nil || t.closing || !inst.hasPort():
		return false
	case reason == workload.StopScaledDown:
		return true
	case reason != reasonSleep:
		overlaps := !exclusive && !s.rec.Assignment.Template.Exclusive() && inst.unreachable == nil // with the slot's next process, as in a restart
		return inst.failedCheck == "" && (s.rec.Stop != nil || overlaps)
	}
	return s.rec.Stop == nil && (s.asleep() || !exclusive && s.countStoppingLocked() == 1)
}

// delaysHandover reports whether a successor, on this host or another, may be waiting for the instance to exit.
func (t *slotTable) delaysHandover(inst *instance, reason string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.delaysHandoverLocked(inst, reason)
}

func (t *slotTable) delaysHandoverLocked(inst *instance, reason string) bool {
	if reason == reasonSleep || reason == workload.StopScaledDown {
		return false
	}
	return inst.rec.Assignment.Template.Exclusive() || t.successorOfLocked(inst.rec.Assignment) != nil
}

// maxDrainingRevisions limits how many revisions of a service can drain at once, for example because
// of WebSocket connections. Beyond the limit, the oldest is stopped.
const maxDrainingRevisions = 5

// exceedsDrainLimit reports whether the instance should be stopped early, because at least
// maxDrainingRevisions other revisions of its service began draining after it and are still running.
func (t *slotTable) exceedsDrainLimit(inst *instance) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	later := map[string]bool{} // revision names
	for _, s := range t.slots {
		for _, other := range s.instances {
			a := other.rec.Assignment
			if a.Service == inst.rec.Assignment.Service && a.Revision != inst.rec.Assignment.Revision && other.drainSeq > inst.drainSeq && other.running() {
				later[a.Revision] = true
			}
		}
	}
	return len(later) >= maxDrainingRevisions
}
