package controller

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// callersBefore returns the recent requests of each deployed service that calls the named one.
func (o *rolloutObserver) callersBefore(name string) (before map[string]canary.Summary) {
	for _, caller := range o.CallersOf(name) {
		recent := o.Recent(caller)
		usual := recent.Last(len(recent))
		if caller == name || usual.Requests == 0 || !o.cache.snapshot(caller).Deployed() {
			continue
		}
		if before == nil {
			before = map[string]canary.Summary{}
		}
		before[caller] = usual
	}
	return before
}

// SameOwner implements [rollout.Observer]. Services without an owner share one, unless different scoped users deploy them.
func (o *rolloutObserver) SameOwner(a, b string) bool {
	sc := o.cache
	if sc == nil {
		return false
	}
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if !sc.snapshotLocked(a).Deployed() || !sc.snapshotLocked(b).Deployed() {
		return false
	}
	first, second := &sc.snapshotLocked(a).Desired.Value, &sc.snapshotLocked(b).Desired.Value
	switch app := first.Template.Application; {
	case app != "" && app == second.Template.Application:
		return true
	case sc.access.Owner(a) != sc.access.Owner(b):
		return false
	}
	return sc.access.Owner(a) != "" || first.Tenant == second.Tenant
}

// addCallerAlerts raises, for each service in alerts, the alerts of the releases that break it.
func (o *rolloutObserver) addCallerAlerts(alerts map[string]condition.Alerts, cs *service.ClusterState) {
	for _, s := range o.cache.serviceSnapshots() {
		if len(s.Catalog.Value.Rollout.Experiments) == 0 || s.Desired.Value.Deleted {
			continue
		}
		d := o.status(s, cs)
		if own, listed := alerts[d.BrokenCaller]; listed {
			alerts[d.BrokenCaller] = append(own, d.CallerAlert(s.Service))
		}
	}
}
