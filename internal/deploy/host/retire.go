package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// withdrawLocked marks an instance as draining and asks all gateways to stop using it.
func (sv *supervisor) withdrawLocked(in *instance, drain time.Duration) {
	in.retiring, in.state = true, fleet.InstanceDraining
	sv.retireSeq++
	in.retireSeq = sv.retireSeq
	if !in.listenerLost {
		in.detail = ""
	}
	in.liveSince = time.Time{}
	sv.credits.Withdraw(in.rec.ID, drain)
	sv.pending.markChangedLocked(in)
}

// retire gracefully stops an instance that gateways were told to stop using. It waits for them to
// confirm, allows drain for requests to finish, then sends SIGTERM and, if necessary, SIGKILL.
func (sv *supervisor) retire(in *instance, drain time.Duration, reason string) {
	started := time.Now()
	sv.log.Info("draining instance", "instance", in.rec.ID, "slot", in.slot(), "drain", drain, "reason", reason)
	if !sv.credits.AwaitWithdrawn(in.rec.ID, sv.cfg.Timing.WithdrawTimeout) {
		sv.log.Warn("timed out waiting for gateways to acknowledge an instance's removal", "instance", in.rec.ID, "waited", time.Since(started))
	}
	if !sv.awaitDrained(in, started.Add(drain)) {
		sv.log.Warn("drain timed out; requests may still be in flight", "instance", in.rec.ID, "drain", drain)
	}
	if sv.ctx.Err() != nil {
		return // the next host process resumes the stop
	}
	sv.trackDescendants()
	if err := in.proc.Terminate(); err != nil && !isClosed(in.done) {
		sv.log.Error("cannot terminate an instance", "instance", in.rec.ID, "error", err)
	}
	select {
	case <-in.done:
	case <-sv.ctx.Done():
	case <-time.After(sv.cfg.Timing.KillTimeout):
	}
	if isClosed(in.done) || sv.ctx.Err() != nil {
		return
	}
	if err := in.proc.Kill(); err != nil && !isClosed(in.done) {
		sv.log.Error("cannot kill an instance", "instance", in.rec.ID, "error", err)
	}
}

// awaitDrained waits until gateways have finished their requests to the instance, and returns false
// at the deadline. It stops waiting early if only disconnected gateways remain and the instance has
// no connections, or if too many revisions are draining.
func (sv *supervisor) awaitDrained(in *instance, deadline time.Time) bool {
	for {
		if sv.credits.AwaitDrained(in.rec.ID, min(sv.cfg.Timing.CheckInterval, time.Until(deadline))) {
			return true
		}
		if _, connected := sv.credits.Outstanding(in.rec.ID); !connected && !process.HasConnection(in.addr) {
			sv.log.Info("instance has no open connections; not waiting for disconnected gateways to finish draining it", "instance", in.rec.ID)
			return true
		}
		if sv.exceedsDrainLimit(in) {
			sv.log.Warn("stopping an instance early because too many newer revisions are draining", "instance", in.rec.ID, "revisions", maxDrainingRevisions)
			return true
		}
		if !time.Now().Before(deadline) {
			return false
		}
	}
}

// maxDrainingRevisions limits how many revisions of a service can drain at once, for example because
// of WebSocket connections. Beyond the limit, the oldest is stopped.
const maxDrainingRevisions = 5

// exceedsDrainLimit reports whether the instance should be stopped early, because at least
// maxDrainingRevisions other revisions of its service began draining after it and are still running.
func (sv *supervisor) exceedsDrainLimit(in *instance) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	later := map[string]bool{} // revision names
	for _, s := range sv.slots {
		for _, other := range s.instances {
			a := other.rec.Assignment
			if a.Service == in.rec.Assignment.Service && a.Revision != in.rec.Assignment.Revision && other.retireSeq > in.retireSeq && !isClosed(other.done) {
				later[a.Revision] = true
			}
		}
	}
	return len(later) >= maxDrainingRevisions
}
