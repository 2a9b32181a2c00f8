package host

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// beginRetireLocked withdraws an instance: no credit is granted any more, and
// every gateway is told.
func (sv *supervisor) beginRetireLocked(in *instance, drain time.Duration) {
	in.retiring, in.state = true, workload.InstanceDraining
	sv.retired++
	in.retired = sv.retired
	if !in.deaf {
		in.detail = ""
	}
	in.liveSince = time.Time{}
	sv.credits.Withdraw(in.rec.ID, drain)
	sv.outgoing.touchLocked(in)
}

// retire ends an instance in the order that loses no request: withdrawn at
// every gateway, drained, terminated, killed.
func (sv *supervisor) retire(in *instance, drain time.Duration, why string) {
	begun := time.Now()
	sv.log.Info("instance is withdrawn", "instance", in.rec.ID, "slot", in.slot(), "drain", drain, "why", why)
	if !sv.credits.AwaitWithdrawn(in.rec.ID, sv.cfg.Timing.Withdraw) {
		sv.log.Warn("not every gateway acknowledged a withdrawal", "instance", in.rec.ID, "waited", time.Since(begun))
	}
	if !sv.drained(in, begun.Add(drain)) {
		sv.log.Warn("drain time has passed with leases held", "instance", in.rec.ID, "drain", drain)
	}
	if sv.ctx.Err() != nil {
		return // the host lets go; the next one retires it again
	}
	sv.trackDescendants()
	if err := in.proc.Terminate(); err != nil && !isClosed(in.gone) {
		sv.log.Error("cannot terminate an instance", "instance", in.rec.ID, "error", err)
	}
	select {
	case <-in.gone:
	case <-sv.ctx.Done():
	case <-time.After(sv.cfg.Timing.Kill):
	}
	if isClosed(in.gone) || sv.ctx.Err() != nil {
		return
	}
	if err := in.proc.Kill(); err != nil && !isClosed(in.gone) {
		sv.log.Error("cannot kill an instance", "instance", in.rec.ID, "error", err)
	}
}

// drained waits until all credits are back, or those that are not belong to
// gateways whose streams are down and who have no connection to the instance:
// a dead gateway holds no lease.
func (sv *supervisor) drained(in *instance, deadline time.Time) bool {
	for {
		if sv.credits.AwaitDrained(in.rec.ID, min(sv.cfg.Timing.Look, time.Until(deadline))) {
			return true
		}
		if _, connected := sv.credits.Held(in.rec.ID); !connected && !process.HasConnection(in.addr) {
			sv.log.Info("silent gateways hold credits but no connection", "instance", in.rec.ID)
			return true
		}
		if sv.crowdedOut(in) {
			sv.log.Warn("drains no longer, since later revisions drain as well", "instance", in.rec.ID, "revisions", maxDrained)
			return true
		}
		if !time.Now().Before(deadline) {
			return false
		}
	}
}

// maxDrained revisions of a service live on for what is open, such as upgraded
// connections, until their drain time has passed; of more the oldest ends.
const maxDrained = 5

// crowdedOut reports whether as many revisions as may live on were withdrawn
// after the instance's own.
func (sv *supervisor) crowdedOut(in *instance) bool {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	later := map[string]bool{} // :: revision that drains, and was withdrawn later
	for _, s := range sv.slots {
		for _, other := range s.instances {
			of := other.rec.Assignment
			if of.Service == in.rec.Assignment.Service && of.Revision != in.rec.Assignment.Revision && other.retired > in.retired && !isClosed(other.gone) {
				later[of.Revision] = true
			}
		}
	}
	return len(later) >= maxDrained
}
