package inventory

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// scopeID identifies a part of a source that is listed as a unit, such as one host.
type scopeID struct {
	source registry.Source
	name   string
}

func (id scopeID) owns(x registry.Instance) bool { return x.Source == id.source && x.Scope == id.name }

// scope holds the latest list of instances from one part of a source, such as a host.
type scope struct {
	scopeID
	deployed     bool // Fairlead deploys these instances
	listing      source.Listing
	events       []source.Instance // not merged into the listing yet
	failingSince time.Time
	serial       uint64          // of the last listing that could confirm a removal
	countedAt    int64           // tick at which that listing was applied
	synced       *listingSummary // nil if the listing must be applied
}

// listingSummary caches the readiness in a source's instance list once the registry matches it.
type listingSummary struct {
	running int
	ready   []evidence.SelfReport
	unready []source.Instance // processed in each tick to measure detection latency
}

func sameListing(a, b source.Listing) bool {
	x, y := a.Instances, b.Instances
	return a.Partial == b.Partial && a.Serial == b.Serial && a.ReadinessCurrent == b.ReadinessCurrent &&
		len(x) == len(y) && (len(x) == 0 || &x[0] == &y[0])
}

// instances returns the last full instance list, updated with the single changes reported since.
func (sc *scope) instances() []source.Instance {
	if len(sc.events) > 0 {
		var merged []source.Instance
		seen := map[string]bool{}
		for k, i := range slices.Backward(slices.Concat(sc.listing.Instances, sc.events)) {
			if !seen[i.ID] && (!i.Gone || k < len(sc.listing.Instances)) {
				merged = append(merged, i)
			}
			seen[i.ID] = true
		}
		sc.listing.Instances, sc.events = merged, nil
	}
	return sc.listing.Instances
}

// changedScopes returns the sources' instance lists that may differ from the registry, by name order.
func (in *Inventory) changedScopes() (out []*scope) {
	for _, s := range in.sinks {
		for _, sc := range s.scopes {
			if sc.synced == nil {
				out = append(out, sc)
			}
		}
	}
	slices.SortStableFunc(out, func(a, b *scope) int { return cmp.Compare(a.name, b.name) })
	return out
}

// accepts reports whether the reporter id, such as a host, may update instance i. It may if it
// registered i, or if i is new and running.
func (in *Inventory) accepts(id scopeID, i source.Instance) bool {
	x, known := in.reg.Get(i.ID)
	return id.owns(x) || !known && !i.Gone
}

// apply updates the registry from the instances listed by sc, such as a host, and submits their
// readiness as health evidence.
func (in *Inventory) apply(sc *scope, now int64) {
	l := registry.Listing{Source: sc.source, Scope: sc.name}
	l.Repeated = sc.countedAt != 0 && sc.serial == sc.listing.Serial &&
		(!sc.listing.Watching || now-sc.countedAt < source.ConfirmTicks)
	if !l.Repeated {
		sc.serial, sc.countedAt = sc.listing.Serial, now
	}
	for _, i := range sc.instances() {
		if !in.accepts(sc.scopeID, i) {
			continue
		}
		_, known := in.reg.Get(i.ID)
		if !known && sc.deployed && slices.Contains(in.cfg.Deployments.StoppingSlots(i.Service), i.Slot) {
			in.withdrawn[i.ID] = now // a stop command may already be in flight
		}
		in.state(i.ID).unconfirmed = false
		l.Instances = append(l.Instances, in.entry(sc.scopeID, sc.deployed, i))
	}
	result := in.reg.Sync(l, func(x registry.Instance) bool {
		return x.Terminating || in.state(x.ID).unconfirmed ||
			sc.listing.Explains != nil && sc.listing.Explains(x)
	})
	for _, x := range append(result.Changed, result.Gone...) {
		in.put(x)
	}
	for _, x := range result.Unconfirmed {
		in.unconfirmedTotal++
		in.withPendingRemovals[x.Service] = true
		in.cfg.Log.Warn("instance is no longer reported; keeping it until a second check confirms that it is gone",
			"source", sc.source, "scope", sc.name, "service", x.Service, "instance", x.ID)
	}
	if sc.listing.ReadinessCurrent {
		in.reportAll(sc, sc.instances())
	}
	// A remaining difference, such as an unconfirmed removal, can resolve without a new listing.
	if len(in.differences(sc)) == 0 {
		sc.synced = in.summarize(sc)
	}
}

// entry returns the registry entry for instance i as reported by id, such as a host. deployed is true
// if Fairlead deployed the instance.
func (in *Inventory) entry(id scopeID, deployed bool, i source.Instance) registry.Instance {
	x := i.Instance
	x.Source, x.Scope, x.Handle = id.source, id.name, 0
	if state := in.instances[x.ID]; state != nil {
		x.Handle = state.handle
	}
	_, withdrawn := in.withdrawn[x.ID]
	x.Terminating = x.Terminating || withdrawn || deployed && revoked(in.cfg.Route(x.Service), i)
	return x
}

// revoked reports whether an instance has lost the right to traffic: its slot was revoked, or it
// belongs to a deleted revision whose name is in use again.
func revoked(route routetable.Route, i source.Instance) bool {
	return route.Revokes(i.Slot) || slices.ContainsFunc(route.Splits, func(s routetable.Split) bool {
		return slices.Contains(s.Allowed, i.Revision) && !s.Allows(i.Revision, i.RevisionUID)
	})
}

// PendingRemovals counts a service's instances that are no longer listed but not confirmed as gone.
type PendingRemovals struct {
	Missing, Total int
	Scopes         []string // each as "SOURCE SCOPE", sorted
}

// PendingRemovals counts, by service, the instances that are missing but not confirmed as gone.
func (in *Inventory) PendingRemovals() map[string]PendingRemovals {
	out := map[string]PendingRemovals{}
	for name := range in.withPendingRemovals {
		var h PendingRemovals
		for _, x := range slices.DeleteFunc(in.reg.ByService(name), isGone) {
			if h.Total++; x.Missing > 0 {
				h.Missing++
				h.Scopes = append(h.Scopes, string(x.Source)+" "+x.Scope)
			}
		}
		if h.Missing == 0 {
			delete(in.withPendingRemovals, name)
			continue
		}
		slices.Sort(h.Scopes)
		h.Scopes = slices.Compact(h.Scopes)
		out[name] = h
	}
	return out
}

// UnconfirmedTotal returns how often this leader kept a missing instance to await a second check.
func (in *Inventory) UnconfirmedTotal() uint64 { return in.unconfirmedTotal }
