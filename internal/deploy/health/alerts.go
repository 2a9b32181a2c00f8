package health

import (
	"errors"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Alerts returns the service's alerts that need no verdicts from discovery.
func Alerts(s *service.Snapshot, cs *service.ClusterState) condition.Alerts {
	if !s.Desired.Exists() || s.Desired.Value.Deleted {
		return nil
	}
	var revisions []service.Revision
	for _, r := range s.ActiveRevisions() {
		revisions = append(revisions, r.Value)
	}
	h := OfDeployed(s.Catalog.Value, revisions, cs, nil, false)
	out := PoolAlerts(s, cs)
	if !s.HandingOver() {
		out = append(out, ShortageAlerts(cs, s.Service)...)
	}
	for _, r := range revisions {
		if w := r.In(cs).PodWait(r.Slots, 0); w.Blocked() {
			out.Raise(condition.PodsPending, "Kubernetes cannot start all instances of {revision}: {error}. "+service.PodAdvice(saga.Code(w.Reason)),
				r.Name, strings.TrimSuffix(w.Text, "."))
		}
	}
	if h.Unreachable > 0 {
		out.Raise(condition.InstancesUnsupervised, "{unreachable} of {total} instances are on unreachable hosts. They may still be serving, "+
			"but might not restart if they exit. Run `fairlead get hosts`.", h.Unreachable, h.Desired())
	}
	switch {
	case s.IsPool():
	case h.failsEverywhere() && h.Unreachable == 0: // discovery raises this only for instances that have a process and have been ready
		out.Raise(condition.NoHealthyInstances, "No healthy instances (0/{total}). Run `fairlead logs {service} --previous`.", h.Desired(), s.Service)
	case h.Healthy > 0:
		out = append(out, crashAlerts(condition.InstancesCrashing, s, cs)...)
	}
	return out
}

// PoolAlerts returns an alert if instances of a pool's serving revision keep exiting.
func PoolAlerts(s *service.Snapshot, cs *service.ClusterState) condition.Alerts {
	if !s.IsPool() || s.Desired.Value.Deleted {
		return nil
	}
	return crashAlerts(condition.CrashLoop, s, cs)
}

// crashAlerts raises c if instances of the revision with the most traffic keep exiting.
func crashAlerts(c condition.Condition, s *service.Snapshot, cs *service.ClusterState) (out condition.Alerts) {
	r := s.Revision(service.Primary(s.Catalog.Value.Traffic)).Value
	crashing := list.Filter(r.Slots, func(slot service.Slot) bool { return r.In(cs).SlotHealth(slot, nil) == service.InstanceCrashing })
	if len(crashing) > 0 {
		out.Raise(c, "{count} of {total} instances of {revision} keep exiting. Run `fairlead logs {service} --previous`.",
			len(crashing), len(r.Slots), r.Name, s.Service)
	}
	return out
}

// ShortageAlerts returns an alert if the named service has a [placement.Shortage].
func ShortageAlerts(cs *service.ClusterState, name string) (out condition.Alerts) {
	if err := cs.Shortage(name); errors.Is(err, placement.ErrRolloutPaused) {
		out.Raise(condition.PlacementBlocked, "Instances are waiting to leave a draining host: {error}.", err)
	} else if err != nil {
		out.Raise(condition.PlacementBlocked, "Instances are waiting for a host: {error}. Add or reconnect a host, or scale a service down.", err)
	}
	return out
}
