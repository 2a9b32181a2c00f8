package engine

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/model/override"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// overrideSet is the leader's copy of the stored overrides. Only the tick loop changes its maps, with
// the leader's lock held.
type overrideSet struct {
	services map[string]serviceOverrides
	snapshot *table.Snapshot // from which the records were read
	sweeping atomic.Bool     // expired overrides are being deleted
}

type serviceOverrides struct {
	record  override.Record
	version uint64
	active  map[string]override.Override // by target, as last passed to the evaluator
}

// lookup returns the override that applies to an instance.
func (s *overrideSet) lookup(x registry.Instance) (o override.Override, found bool) {
	if active := s.services[x.Service].active; len(active) > 0 {
		o, found = active[x.StableName()]
	}
	return o, found
}

// explain returns the reason for an instance's verdict, with the details of the override behind it.
func (s *overrideSet) explain(x registry.Instance, rule eligibility.Rule, reason string) string {
	if o, found := s.lookup(x); found && rule == eligibility.OperatorEjected {
		return o.Describe(x.Service).Message
	}
	return reason
}

// outageOverride returns an override of one of a service's endpoints if no other endpoint is healthy.
// The fraction guard does not count overridden instances, so NoneHealthy is false if all of them are.
func (ls *leaderState) outageOverride(service string, v evaluate.PublishResult) (override.Override, bool) {
	serving := func(e view.Endpoint) bool { return e.Weight > 0 }
	if len(ls.overrides.services[service].active) > 0 && (v.NoneHealthy || !slices.ContainsFunc(v.Result.View.Endpoints, serving)) {
		for _, e := range v.Result.View.Endpoints {
			x, _ := ls.reg.Get(e.ID)
			if o, found := ls.overrides.lookup(x); found {
				return o, true
			}
		}
	}
	return override.Override{}, false
}

// OverrideAlerts describes the current overrides of all services, by service.
func (e *Engine) OverrideAlerts() map[string][]alert.Alert {
	out := map[string][]alert.Alert{}
	e.withLeaderState(func(t *leaderState) {
		for name, s := range t.overrides.services {
			for _, o := range s.record.Current(e.cfg.Now()) {
				out[name] = append(out[name], o.Describe(name))
			}
		}
	})
	return out
}

// OverridesChanged makes the leader read the stored overrides and publish their effect without
// waiting for the next tick.
func (e *Engine) OverridesChanged() {
	if t := e.currentLeaderState(); t != nil {
		_, _ = t.leader.Sync(context.Background()) // if the tables lag, a later tick applies the change
		t.requestFlush()
	}
}

// reloadOverrides reads the overrides if they have changed. Only the tick loop may call it.
func (ls *leaderState) reloadOverrides() {
	set, s := &ls.overrides, ls.leader.Snapshot()
	changed := s.ChangedSince(set.snapshot, override.Kind)
	if set.snapshot = s; !changed {
		return
	}
	services := map[string]serviceOverrides{}
	for name, old := range set.services {
		services[name] = serviceOverrides{active: old.active} // applyOverrides ends those of deleted records
	}
	for r := range table.All(s, override.Kind, "") {
		if r.Err != nil {
			ls.log.Warn("cannot read a service's overrides; keeping the current ones", "service", r.Name, "error", r.Err)
		}
		services[r.Name] = serviceOverrides{record: r.Value, version: r.Version, active: set.services[r.Name].active}
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	set.services = services
}

// applyOverrides passes the overrides that have started or ended to the evaluator.
func (ls *leaderState) applyOverrides() {
	now := ls.engine.cfg.Now()
	for name, s := range ls.overrides.services {
		if active := s.record.Active(now); !maps.Equal(active, s.active) {
			s.active = active
			ls.overrides.services[name] = s
			for _, x := range ls.reg.ByService(name) {
				ls.applyOverride(x)
			}
		}
		if s.version == 0 {
			delete(ls.overrides.services, name)
		}
	}
}

func (ls *leaderState) applyOverride(x registry.Instance) {
	_, overridden := ls.overrides.lookup(x)
	ls.eval.SetOperatorEjected(x.NumericID, overridden)
}

// sweepOverrides deletes expired overrides from the store in the background, and records their end as
// events. Overrides end on time even if this fails. Only the tick loop may call it.
func (ls *leaderState) sweepOverrides(ctx context.Context) {
	now := ls.engine.cfg.Now().UTC()
	var commits [][]store.Write
	for name, s := range ls.overrides.services {
		rest, ended, changed := s.record.WithoutExpired(now)
		if !changed {
			continue
		}
		writes := []store.Write{{Key: store.Key{Kind: override.Kind.Name, Name: name}, Expect: s.version, Delete: rest.Empty(), Body: mustMarshalJSON(rest)}}
		if ls.leader.IsActive(name) {
			for _, o := range ended {
				writes = append(writes, expiryEventWrite(name, o, now))
			}
		}
		commits = append(commits, writes)
	}
	if len(commits) == 0 || ls.overrides.sweeping.Swap(true) {
		return
	}
	ls.tasks.Go(func() {
		defer ls.overrides.sweeping.Store(false)
		for _, writes := range commits {
			if err := ls.leader.Commit(ctx, writes); err != nil {
				ls.log.Debug("cannot delete expired overrides; retrying", "service", writes[0].Name, "error", err)
			}
		}
	})
}

func expiryEventWrite(service string, o override.Override, now time.Time) store.Write {
	text := "The override of {target} expired at {expires_at}."
	if o.Pending {
		text = "The request to override {target} expired at {expires_at} without approval."
	}
	e := event.Event{Service: service, At: now, Kind: override.EventKind}.WithAlert(alert.New(override.ReasonExpired, text, o.Target, o.ExpiresAt))
	return store.Write{Key: store.Key{Kind: event.KindEvent.Name, Name: service + "." + ulid.Make().String()}, Body: mustMarshalJSON(e)}
}
