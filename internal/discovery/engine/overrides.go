package engine

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// overrideSet is the leader's copy of the stored overrides. Only the tick loop changes its maps, with
// the leader's lock held.
type overrideSet struct {
	mu     sync.Locker // shared with the engine's other components
	leader Leader
	now    func() time.Time
	log    *slog.Logger

	services map[string]serviceOverrides
	snapshot *table.Snapshot // from which the records were read
	sweeping atomic.Bool     // expired overrides are being deleted
}

type serviceOverrides struct {
	record  policy.OverrideRecord
	version uint64
	active  map[string]policy.Override // by target, as last passed to the evaluator
}

// lookup returns the override that applies to an instance, or to the DNS name that resolved to it.
func (set *overrideSet) lookup(x registry.Instance) (o policy.Override, found bool) {
	if active := set.services[x.Service].active; len(active) > 0 {
		if o, found = active[x.StableName()]; !found {
			o, found = active[x.DNSName()]
		}
	}
	return o, found
}

// explain returns the reason for an instance's verdict, with the details of the override behind it.
func (set *overrideSet) explain(x registry.Instance, rule eligibility.Rule, reason string) string {
	if o, found := set.lookup(x); found && rule == eligibility.OperatorEjected {
		return o.Describe(x.Service).Message
	}
	return reason
}

// outageOverride returns an override of one of a service's endpoints if no other endpoint is healthy.
// The fraction guard does not count overridden instances, so NoneHealthy is false if all of them are.
func (set *overrideSet) outageOverride(reg *registry.Registry, service string, v evaluate.PublishResult) (policy.Override, bool) {
	serving := func(e view.Endpoint) bool { return e.Weight > 0 }
	if len(set.services[service].active) > 0 && (v.NoneHealthy || !slices.ContainsFunc(v.Result.View.Endpoints, serving)) {
		for _, e := range v.Result.View.Endpoints {
			x, _ := reg.Get(e.ID)
			if o, found := set.lookup(x); found {
				return o, true
			}
		}
	}
	return policy.Override{}, false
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

// reload reads the overrides if they have changed. Only the tick loop may call it.
func (set *overrideSet) reload() {
	s := set.leader.Snapshot()
	changed := s.ChangedSince(set.snapshot, policy.KindOverride)
	if set.snapshot = s; !changed {
		return
	}
	services := map[string]serviceOverrides{}
	for name, old := range set.services {
		services[name] = serviceOverrides{active: old.active} // apply ends those of deleted records
	}
	for r := range table.All(s, policy.KindOverride, "") {
		if r.Err != nil {
			set.log.Warn("cannot read a service's overrides; keeping the current ones", "service", r.Name, "error", r.Err)
		}
		services[r.Name] = serviceOverrides{record: r.Value, version: r.Version, active: set.services[r.Name].active}
	}
	set.mu.Lock()
	defer set.mu.Unlock()
	set.services = services
}

// apply passes the overrides that have started or ended to the evaluator.
func (set *overrideSet) apply(reg *registry.Registry, eval *evaluate.Evaluator) {
	now := set.now()
	for name, s := range set.services {
		if active := s.record.Active(now); !maps.Equal(active, s.active) {
			s.active = active
			set.services[name] = s
			for _, x := range reg.ByService(name) {
				set.applyTo(x, eval)
			}
		}
		if s.version == 0 {
			delete(set.services, name)
		}
	}
}

func (set *overrideSet) applyTo(x registry.Instance, eval *evaluate.Evaluator) {
	_, overridden := set.lookup(x)
	eval.SetOperatorEjected(x.NumericID, overridden)
}

// sweep deletes expired overrides from the store in the background, and records their end as
// events. Overrides end on time even if this fails. Only the tick loop may call it.
func (set *overrideSet) sweep(ctx context.Context, tasks *sync.WaitGroup) {
	now := set.now().UTC()
	var commits [][]store.Write
	for name, s := range set.services {
		rest, ended, changed := s.record.WithoutExpired(now)
		if !changed {
			continue
		}
		replace := records.Replacement(policy.KindOverride, name, rest)
		writes := []store.Write{{Key: replace.Key, Body: replace.Body, Expect: s.version, Delete: rest.Empty()}}
		if set.leader.IsActive(name) {
			for _, o := range ended {
				writes = append(writes, expiryEventWrite(name, o, now))
			}
		}
		commits = append(commits, writes)
	}
	if len(commits) == 0 || set.sweeping.Swap(true) {
		return
	}
	tasks.Go(func() {
		defer set.sweeping.Store(false)
		for _, writes := range commits {
			if err := set.leader.Commit(ctx, writes); err != nil {
				set.log.Debug("cannot delete expired overrides; retrying", "service", writes[0].Name, "error", err)
			}
		}
	})
}

func expiryEventWrite(service string, o policy.Override, now time.Time) store.Write {
	text := "The override of {target} expired at {expires_at}."
	if o.Pending {
		text = "The request to override {target} expired at {expires_at} without approval."
	}
	e := alert.Event{Service: service, At: now, Kind: policy.OverrideEventKind}.WithAlert(alert.New(policy.ReasonExpired, text, o.Target, o.ExpiresAt))
	return records.Replacement(alert.KindEvent, service+"."+ulid.Make().String(), e)
}
