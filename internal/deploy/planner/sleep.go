package planner

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// planSleep returns the work that puts the service to sleep or wakes it, or else next. A service wakes
// before any work that starts or moves instances, so that such work never meets a dormant slot.
func (p planner) planSleep(next Work) Work {
	s := p.snapshot
	if !s.Catalog.Exists() || !s.Desired.Exists() || s.Desired.Value.Deleted || next.Kind == service.WorkDelete || s.CorruptRecordMessage() != "" {
		return next
	}
	if next.Kind != WorkNone && s.Stopped() {
		return next // dormant slots are removed without being started
	}
	if cause, ok := p.wakeCause(next); ok {
		return Work{Kind: WorkWake, Reason: cause.Message, Cause: cause, NeedsOperator: next.NeedsOperator}
	}
	if next.Kind != WorkNone || !s.Scaling().MaySleep() {
		return next
	}
	due := p.awaitsSleepCommand()
	if !s.Catalog.Value.Sleep.Asleep() {
		_, blocked := p.sleepBlocker()
		due = !blocked
	}
	if due {
		next.Kind, next.Reason = WorkSleep, "the service is idle"
	}
	return next
}

// compatibleWithSleep reports whether the work needs no running instance.
func (w Work) compatibleWithSleep() bool {
	switch w.Kind {
	case WorkNone, service.WorkCollect, WorkRepairRoutes, WorkMarkApplied, WorkTrimHistory, WorkReleaseHostNames, WorkRecordExits,
		WorkStopStrays, WorkStopRelease, WorkExpireWarm, WorkRenumberSlots:
		return true
	}
	return w.Op == placement.OpWithdraw || w.Op == placement.OpStop
}

// wakeCause returns why the service, or a slot that missed its wake-up, must be woken before next.
func (p planner) wakeCause(next Work) (alert.Alert, bool) {
	s, cs := p.snapshot, p.cluster
	if !s.Catalog.Value.Sleep.Asleep() {
		dormant := func(i fleet.Instance) bool { return i.Sleep.Asleep() && cs.Hosts[i.Host].Reachable() }
		if slices.ContainsFunc(cs.InstancesOf(s.Service), dormant) && slices.ContainsFunc(s.Scaling().SleepingInstances(cs), dormant) {
			return alert.New(service.ReasonStillDormant, "a host missed the last wake-up"), true
		}
		return alert.Alert{}, false
	}
	switch {
	case s.Scaling().LatestSleepGeneration(cs) > s.Catalog.Value.Sleep, p.awaitsSleepCommand() && p.cluster.IdleFor(p.snapshot.Service) < p.idleTimeout():
		return alert.New(service.ReasonRequestArrived, "a request arrived"), true
	case s.Stopped():
		return alert.New(service.ReasonChangePending, "it was stopped, and no longer waits for requests"), true
	case !s.Scaling().MaySleep():
		return alert.New(service.ReasonMinimumRaised, "its minimum is no longer zero"), true
	case s.Routes.Value.Withheld:
		return alert.New(service.ReasonChangePending, "it was restored from a backup"), true
	case !next.compatibleWithSleep():
		return alert.New(service.ReasonChangePending, "{cause}", next.Reason), true
	}
	return p.cluster.ActivatorProblem(p.snapshot.Service)
}

// awaitsSleepCommand reports whether a reachable host has yet to be told that the service sleeps.
func (p planner) awaitsSleepCommand() bool {
	return slices.ContainsFunc(p.snapshot.Scaling().SleepingInstances(p.cluster), func(i fleet.Instance) bool {
		return i.Sleep < p.snapshot.Catalog.Value.Sleep && p.cluster.Hosts[i.Host].Reachable()
	})
}

func (p planner) idleTimeout() time.Duration {
	return p.snapshot.EffectiveDesired().Autoscaling.EffectiveIdleTimeout()
}

// sleepBlocker returns why an awake service cannot go to sleep now. All revisions sleep together, so
// that the traffic split holds.
func (p planner) sleepBlocker() (alert.Alert, bool) {
	s, cs := p.snapshot, p.cluster
	if problem, ok := p.cluster.ActivatorProblem(p.snapshot.Service); ok {
		return problem, true
	}
	if s.Catalog.Value.Latest == "" || p.snapshot.Operations().HasUnfinishedSaga() || s.Routes.Value.Withheld || s.Routes.Value.Queueing() {
		return alert.New(service.ReasonChangePending, "an operation is in progress"), true
	}
	idle, most := p.cluster.IdleFor(p.snapshot.Service), 0
	for _, r := range s.ActiveRevisions() {
		most = max(most, len(r.Value.Slots))
		for _, slot := range r.Value.Slots {
			list := r.Value.Processes(slot, cs)
			at := slices.IndexFunc(list, func(i fleet.Instance) bool { return i.State == fleet.InstanceLive })
			if at < 0 || !cs.Hosts[slot.Host].Reachable() {
				return alert.New(service.ReasonNotLive, "instance {slot} is not live", slot.ID), true
			}
			if cs.GatewayByHost[slot.Host] == "" {
				return alert.New(service.ReasonNoActivator, "no gateway is connected to host {host}", slot.Host), true
			}
			idle = min(idle, cs.LiveFor(list[at]))
		}
	}
	var missing []string
	if idle < p.idleTimeout() {
		missing = cs.Demand(s).Missing
	}
	switch {
	case len(missing) > 0:
		return alert.New(service.ReasonIdlenessUnknown, "no reports are arriving from {sources}", missing), true
	case idle < p.idleTimeout():
		return alert.New(service.ReasonNotIdle, "it is known to have been idle for {idle} of {idle_timeout}", idle.Truncate(time.Second), p.idleTimeout()), true
	case most > 1:
		return alert.New(service.ReasonScalingDown, "it has yet to scale down to one instance"), true
	}
	return alert.Alert{}, false
}

// SleepCondition describes why the service is asleep or awake. ok is false if it never sleeps.
func SleepCondition(s *service.Snapshot, cs *service.ClusterState) (condition alert.Alert, ok bool) {
	p := planner{s, cs}
	because := func(format string, cause alert.Alert) alert.Alert {
		return alert.New(cause.Reason, format, cause.Message)
	}
	if !s.Scaling().MaySleep() {
		return alert.Alert{}, false
	}
	if s.Catalog.Value.Sleep.Asleep() {
		if cause, waking := p.wakeCause(Work{}); waking {
			return because("Waking up, because {cause}.", cause), true
		}
		if !p.awaitsSleepCommand() {
			limit, _ := cs.ActivatorProblem(s.Service)
			return alert.New(service.ReasonAsleep, "Scaled to zero after {idle_timeout} without requests. The next request starts an instance.", p.idleTimeout()).
				AppendIf(limit.Message != "", " {limit}", limit.Message), true
		}
	} else if cause, blocked := p.sleepBlocker(); blocked {
		return because("Not scaled to zero: {cause}.", cause), true
	}
	return alert.New(service.ReasonGoingToSleep, "Scaling to zero after {idle_timeout} without requests, "+
		"once clients have switched to gateways.", p.idleTimeout()), true
}
