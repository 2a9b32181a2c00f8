package engine

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// overrideRecords holds the stored overrides, by service. It is immutable.
type overrideRecords map[string]table.Row[policy.OverrideRecord]

// reload returns the overrides in a snapshot. It returns r, which may be nil, if they are as in the one from which r
// was read.
func (r *overrideRecords) reload(snapshot *table.Snapshot, read table.Position, log *slog.Logger) *overrideRecords {
	if r != nil && !snapshot.ChangedSince(read, policy.KindOverride) {
		return r
	}
	next := overrideRecords{}
	for x := range table.All(snapshot, policy.KindOverride, "") {
		if next[x.Name] = x; x.Err != nil {
			log.Warn("cannot read a service's overrides; keeping the current ones", "service", x.Name, "error", x.Err)
		}
	}
	return &next
}

// overrideSet holds the overrides that are in effect for a shard's services.
type overrideSet struct {
	sh     *shard
	active map[string]map[string]policy.Override // by service and target, as last passed to the evaluator
}

// lookup returns the override that applies to an instance, or to the DNS name that resolved to it.
func (set *overrideSet) lookup(x *registry.Instance) (o policy.Override, found bool) {
	if active := set.active[x.Service]; len(active) > 0 {
		if o, found = active[x.StableName()]; !found {
			o, found = active[x.DNSName()]
		}
	}
	return o, found
}

// explain returns the reason for an instance's verdict, with the details of the override behind it.
func (set *overrideSet) explain(x *registry.Instance, rule eligibility.Rule, reason string) string {
	if o, found := set.lookup(x); found && rule == eligibility.OperatorEjected {
		return o.Describe(x.Service).Message
	}
	return reason
}

// outageOverride returns an override of one of a service's endpoints if no other endpoint can take its requests:
// none is healthy, or none in its share of the traffic.
// The fraction guard does not count overridden instances, so NoneHealthy is false if all of them are.
func (set *overrideSet) outageOverride(service string, v evaluate.PublishResult) (policy.Override, bool) {
	serving := func(e view.Endpoint) bool {
		return e.Weight > 0 && (v.View == nil || !v.View.IsReplaced(e.Revision))
	}
	if len(set.active[service]) == 0 {
		return policy.Override{}, false
	}
	all := v.Result.View.Endpoints
	groups := [][]view.Endpoint{all}
	for _, s := range cmp.Or(v.View, &view.Service{}).Shares {
		if s.Percent > 0 {
			outside := func(e view.Endpoint) bool { return !slices.Contains(s.Revisions, e.Revision) }
			groups = append(groups, slices.DeleteFunc(slices.Clone(all), outside))
		}
	}
	for _, endpoints := range groups {
		if !v.NoneHealthy && slices.ContainsFunc(endpoints, serving) {
			continue
		}
		for _, e := range endpoints {
			x := cmp.Or(set.sh.eval.Health(service).Find(e.ID), &registry.Instance{})
			if o, found := set.lookup(x); found {
				return o, true
			}
		}
	}
	return policy.Override{}, false
}

// OverrideAlerts describes the current overrides of all services, by service.
func (e *Engine) OverrideAlerts() map[string]condition.Alerts {
	out := map[string]condition.Alerts{}
	if t := e.currentLeaderState(); t != nil {
		for name, r := range *t.inputs.Load().overrides {
			for _, o := range r.Value.Current(e.cfg.Now()) {
				out[name] = append(out[name], o.Describe(name))
			}
		}
	}
	return out
}

// OverridesChanged makes the leader read the stored overrides and publish their effect without
// waiting for the next tick.
func (e *Engine) OverridesChanged() {
	if t := e.currentLeaderState(); t != nil {
		_, _ = t.leader.Sync(context.Background()) // if the tables lag, a later tick applies the change
		notify.Signal(t.syncWanted)
	}
}

// apply passes the overrides that have started or ended to the evaluator.
func (set *overrideSet) apply() {
	sh, stored := set.sh, *set.sh.inputs.overrides
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(stored)), maps.Keys(set.active)) {
		if !sh.owns(name) {
			continue
		}
		active := stored[name].Value.Active(sh.engine.cfg.Now())
		if maps.Equal(active, set.active[name]) {
			continue
		}
		if set.active[name] = active; len(active) == 0 {
			delete(set.active, name)
		}
		for x := range sh.eval.Health(name).Records {
			set.applyTo(x)
		}
	}
}

func (set *overrideSet) applyTo(x *registry.Instance) {
	_, overridden := set.lookup(x)
	set.sh.eval.SetOperatorEjected(x.NumericID, overridden)
}

// sweep deletes expired overrides from the store in the background, and records their end as
// events. Overrides end on time even if this fails.
func (r *overrideRecords) sweep(ctx context.Context, ls *leaderState) {
	now := ls.engine.cfg.Now().UTC()
	var commits [][]store.Write
	for name, s := range *r {
		rest, ended, changed := s.Value.WithoutExpired(now)
		if !changed {
			continue
		}
		replace := records.Replacement(policy.KindOverride, name, rest)
		writes := []store.Write{{Key: replace.Key, Body: replace.Body, Expect: s.Version, Delete: rest.Empty()}}
		if ls.leader.IsActive(name) {
			for _, o := range ended {
				writes = append(writes, expiryEventWrite(name, o, now))
			}
		}
		commits = append(commits, writes)
	}
	if len(commits) == 0 || ls.sweeping.Swap(true) {
		return
	}
	ls.tasks.Go(func() {
		defer ls.sweeping.Store(false)
		for _, writes := range commits {
			if err := ls.leader.Commit(ctx, writes); err != nil {
				ls.log.Debug("cannot delete expired overrides; retrying", "service", writes[0].Name, "error", err)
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
