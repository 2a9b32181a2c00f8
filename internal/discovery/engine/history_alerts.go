package engine

import (
	"fmt"
	"maps"
	"slices"
	"time"
	"unique"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

const (
	// maxQuarantineAlerts limits the alerts of one service, whose instances may all flap for one reason.
	maxQuarantineAlerts = 10
	// lastRemovalAlertPeriod ends an alert about a service that may have been shut down for good.
	lastRemovalAlertPeriod = 15 * time.Minute
	// inUsePeriod is how long after its last request a service counts as having callers.
	inUsePeriod = 15 * time.Second
)

// historyAlerts derives alerts from verdict changes. A new leader adds the stored changes, and so
// reports the same alerts as its predecessor.
type historyAlerts struct {
	flaps       map[string][]flap       // recent moves in and out of rotation, by instance ID
	quarantines map[string][]quarantine // by service, oldest first; they may have ended
	removals    map[string]removal      // the latest unplanned removal, by service
}

type flap struct {
	tick, unix int64
	from, to   eligibility.Verdict
	reason     unique.Handle[string] // most recur
}

type removal struct {
	condition.Alert
	orchestrated bool
}

type quarantine struct {
	condition.Alert
	instance string
	until    int64 // tick
}

func newHistoryAlerts() *historyAlerts {
	return &historyAlerts{map[string][]flap{}, map[string][]quarantine{}, map[string]removal{}}
}

// add takes a service's verdict changes in order. It returns the quarantine that r starts, if any.
func (h *historyAlerts) add(r history.Record) (started condition.Alert, ok bool) {
	switch x := r.Registration; {
	case x.Gone && x.EverReady && !x.Terminating && (x.Source == registry.Lease || x.Source == registry.Orchestrator):
		if x.Source == registry.Orchestrator { // its process may still run
			r.Reason = "its orchestrator no longer lists it, or the service no longer selects it"
		}
		a := condition.LastInstanceRemoved.Raise("The last instance, {instance}, was removed without a planned stop: {cause}. "+
			"Run `fairlead discovery history {service}`.", r.Instance, r.Reason, r.Service)
		a.Since = r.At
		h.removals[r.Service] = removal{a, x.Source == registry.Orchestrator}
	case x.Terminating || r.To != eligibility.Ineligible:
		delete(h.removals, r.Service)
	}
	if r.RecomputedAfter != 0 { // it replaces the flap count and any quarantine
		delete(h.flaps, r.Instance)
		h.quarantines[r.Service] = slices.DeleteFunc(h.quarantines[r.Service], func(q quarantine) bool { return q.instance == r.Instance })
	}
	if !r.IsFlap() && !r.Quarantined {
		return started, false
	}
	flaps := slices.DeleteFunc(h.flaps[r.Instance], func(f flap) bool { return r.Tick-f.tick >= eligibility.FlapWindow })
	flaps = append(flaps, flap{r.Tick, r.At.Unix(), r.From, r.To, unique.Make(r.Reason)})
	if h.flaps[r.Instance] = flaps; !r.Quarantined {
		return started, false
	}
	delete(h.flaps, r.Instance)
	until := r.State.Quarantine.Until
	a := condition.InstanceQuarantined.Raise("Instance {instance} is quarantined for {duration}, because it keeps moving in and out of rotation. "+
		"Run `fairlead discovery flaps {service}`.", r.Instance, time.Duration(until-r.Tick)*time.Second, r.Service)
	a.Since = r.At
	for _, f := range flaps {
		a.History = append(a.History, fmt.Sprintf("%s %s -> %s: %s", time.Unix(f.unix, 0).UTC().Format(time.RFC3339), f.from, f.to, f.reason.Value()))
	}
	h.quarantines[r.Service] = append(h.quarantines[r.Service], quarantine{a, r.Instance, until})
	return a, true
}

// noteRemovalInUse treats the removal of a static or leased instance as unplanned, if its service still has callers. Clients
// such as Envoy do not report the requests that find no instance, so nothing else would show the outage. The
// history does not record requests, so a new leader lacks this alert.
func (sh *shard) noteRemovalInUse(r *history.Record) {
	x := &r.Registration
	removed, declared := x.Gone && x.EverReady, x.Source == registry.Static || x.Source == registry.Lease
	if _, noted := sh.historyAlerts.removals[r.Service]; noted || !removed || !declared {
		return
	}
	if time.Since(sh.services.get(r.Service).lastRequest) < inUsePeriod {
		a := condition.LastInstanceRemoved.Raise("The last instance, {instance}, was removed while the service was getting requests. "+
			"Run `fairlead discovery history {service}`.", r.Instance, r.Service)
		a.Since = r.At
		sh.historyAlerts.removals[r.Service] = removal{Alert: a}
	}
}

// prune forgets what can no longer lead to an alert.
func (h *historyAlerts) prune(tick int64, now time.Time) {
	maps.DeleteFunc(h.flaps, func(_ string, f []flap) bool { return tick-f[len(f)-1].tick >= eligibility.FlapWindow })
	maps.DeleteFunc(h.removals, func(_ string, a removal) bool { return now.Sub(a.Since).Abs() >= lastRemovalAlertPeriod })
	for name, list := range h.quarantines {
		if h.quarantines[name] = slices.DeleteFunc(list, func(q quarantine) bool { return q.until <= tick }); len(h.quarantines[name]) == 0 {
			delete(h.quarantines, name)
		}
	}
}

// serviceAlerts returns the active alerts of a service, most severe first.
func (sh *shard) serviceAlerts(name string) (out condition.Alerts) {
	present := func(x *registry.Instance) bool { return !x.Gone && !x.Terminating }
	active := func(x *registry.Instance) bool { return x.EverReady && present(x) }
	if a, ok := sh.historyAlerts.removals[name]; ok && sh.engine.cfg.Now().Sub(a.Since).Abs() < lastRemovalAlertPeriod {
		// An orchestrated service keeps its name until an operator deletes it.
		deleted := a.orchestrated && table.Get(sh.leader.Snapshot(), ownership.Kind, name).Version == 0
		if instances := slices.Collect(sh.eval.Health(name).Records); deleted || slices.ContainsFunc(instances, active) {
			delete(sh.historyAlerts.removals, name)
		} else if !slices.ContainsFunc(instances, present) { // NoHealthyInstances says why those are not ready
			out = append(out, a.Alert)
		}
	}
	if a, ok := sh.noInstancesAlert(name); ok && len(out) == 0 {
		out = append(out, a)
	}
	out = append(out, sh.alerts.forService(name)...)
	limit := len(out) + maxQuarantineAlerts
	for _, q := range sh.historyAlerts.quarantines[name] {
		if x := sh.eval.Health(name).Find(q.instance); x != nil && active(x) && q.until > sh.eval.Now() && len(out) < limit {
			out = append(out, q.Alert)
		}
	}
	return out
}

// AllServiceAlerts returns the active alerts of all services or, if only is not empty, of that one. They
// are keyed by service. It returns false if this replica is not the leader or is still loading its state.
func (e *Engine) AllServiceAlerts(only string) (out map[string]condition.Alerts, ok bool) {
	out = map[string]condition.Alerts{}
	add := func(sh *shard, name string) {
		if alerts := sh.serviceAlerts(name); len(alerts) > 0 {
			out[name] = alerts
		}
	}
	if only != "" {
		return out, e.query(only, func(sh *shard) { add(sh, only) })
	}
	var called []string // some may no longer exist
	if t := e.currentLeaderState(); t != nil {
		called = t.errors.failingServices()
	}
	return out, e.queryAll(func(sh *shard) {
		names := slices.AppendSeq(slices.Collect(maps.Keys(sh.feed.Conditions().Empty)), maps.Keys(sh.services))
		names = slices.AppendSeq(append(names, called...), maps.Keys(sh.historyAlerts.removals))
		for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
			if sh.owns(name) {
				add(sh, name)
			}
		}
	})
}
