package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// restartTime covers a host's longest delay before a restart, and the time after which an instance counts as stable.
const restartTime = 30*time.Second + stableAfter

// instances compares the revision's instances with the baseline's.
func (r *release) instances() judge.Instances {
	own, baseline := r.crashes(r.Revision), r.crashes(r.Baseline)
	out := judge.Instances{Exits: own.exits, Repeating: own.repeated}
	// If a host is at fault, only a baseline that is already running can help.
	baselineCanHelp := own.hostError == "" || baseline.healthy > 0
	switch {
	case r.bothCrash():
		out.State = judge.BothBroken
	case own.looping():
		out.State = judge.CrashLoop
		out.Detail = fmt.Sprintf("%d of its %d instances keep exiting (%d exits against %d on %s)", own.repeated, own.slots, own.exits, baseline.exits, r.Baseline)
		if own.last != "" {
			out.Detail += ". Last exit: " + own.last
		}
	case r.overdue && baseline.down:
		out.State = judge.BothBroken
	case r.overdue && baselineCanHelp:
		out.State = judge.NotStarting
		out.Detail = fmt.Sprintf("none of its instances became ready again within %s", r.revision(r.Revision).Template.EffectiveReadyTimeout())
		if own.hostError != "" {
			out.Detail += ". " + own.hostError
		}
	case own.down:
		out.State = judge.NoneReady
	case own.recovering(r.Strategy.StepDuration) && baseline.exits == 0:
		out.State = judge.Restarted
	}
	return out
}

// bothCrash reports whether the revision is in a crash loop that the baseline shares.
func (r *release) bothCrash() bool {
	own, baseline := r.crashes(r.Revision), r.crashes(r.Baseline)
	outlastsBaseline := r.outlasts(own, baseline)
	switch {
	case !own.looping():
		return false
	case baseline.dead, baseline.incomplete:
		return true
	case own.dead && outlastsBaseline:
		return false
	}
	exitsHalfAsOften := 2*baseline.exits*own.slots >= own.exits*baseline.slots
	return baseline.exits > 0 && exitsHalfAsOften
}

// outlasts reports whether one revision's failure has continued after another has become stable, if that had exits.
// Their hosts restart them at different times, so the other may merely be the first to recover from a shared outage.
func (r *release) outlasts(failing, other crashCount) bool {
	timer := failing.revision + " after " + other.revision
	stableFor, exits := r.counter(timer, uint64(failing.exits), other.stable(), failing.unreported) // a host's first report has old exits
	switch {
	case !other.stable():
		return false
	case other.exits == 0 && !other.looped:
		return true
	}
	return exits > 0 || stableFor >= r.recoveryTime(failing.revision)
}

// recoveryTime returns how long a revision may take to become stable once the cause of its crashes has passed.
func (r *release) recoveryTime(revision string) time.Duration {
	return restartTime + r.revision(revision).Template.EffectiveReadyTimeout()
}

// slotHealth is like [service.RunningRevision.SlotHealth], with the verdicts that cs has.
func slotHealth(r service.Revision, slot service.Slot, cs *service.ClusterState) service.InstanceHealth {
	var verdicts map[string]service.InstanceHealth
	for _, i := range r.Processes(slot, cs) {
		if cs.Ejected(r.Service, i.ID) && !cs.Overridden(r.Service, i.ID) {
			verdicts = map[string]service.InstanceHealth{i.ID: service.InstanceUnhealthy}
		}
	}
	return r.In(cs).SlotHealth(slot, verdicts)
}

// isDead reports whether r has instances, and each is in a crash loop or fails its health checks. One that is
// asleep, starting or out of contact is not known to be broken.
func isDead(r service.Revision, cs *service.ClusterState) bool {
	return len(r.Slots) > 0 && !slices.ContainsFunc(r.Slots, func(s service.Slot) bool {
		h := slotHealth(r, s, cs)
		return h != service.InstanceCrashing && h != service.InstanceUnhealthy
	})
}

// isDown reports whether r should be running, but its hosts report that no instance has started up. Its requests
// then wait in gateways, and reach no instance whose outcomes would show the failure.
func isDown(s *service.Snapshot, r service.Revision, cs *service.ClusterState) bool {
	started := func(i fleet.Instance) bool {
		return i.State == fleet.InstanceLive || i.State == fleet.InstanceUnhealthy
	}
	mayBeUp := func(slot service.Slot) bool {
		return !cs.Hosts[slot.Host].Reachable() || slices.ContainsFunc(r.Processes(slot, cs), started)
	}
	return len(r.Slots) > 0 && !s.Catalog.Value.Sleep.Asleep() && !slices.ContainsFunc(r.Slots, mayBeUp)
}

// Overdue reports whether a revision with traffic has been down for longer than its instances may take to start.
// Call it regularly: the time counts from the first call that finds the revision down, or from when a host of
// the revision last connected, because it may have rebooted.
func Overdue(s *service.Snapshot, revision string, cs *service.ClusterState, o Observer) bool {
	r := s.Revision(revision).Value
	needed := s.Catalog.Value.Serves(revision) && !s.Routes.Value.Queueing()
	down := needed && isDown(s, r, cs) && !awaitsRuntime(r, cs)
	elapsed, _ := o.Progress(s.Service, revision+" down", fmt.Sprint(r.UID, down), 0)
	timeout := r.Template.EffectiveReadyTimeout()
	justConnected := func(slot service.Slot) bool { return cs.Now.Sub(cs.Hosts[slot.Host].ConnectedAt) <= timeout }
	return down && elapsed > timeout && !slices.ContainsFunc(r.Slots, justConnected)
}

// awaitsRuntime reports whether r's pods are delayed by Kubernetes, and not by their program.
func awaitsRuntime(r service.Revision, cs *service.ClusterState) bool {
	return cs.PauseReason(r.Template.KubernetesRuntime()) != "" || r.In(cs).PodWait(r.Slots, 0).Expected
}
