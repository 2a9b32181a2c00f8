package inventory

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// scopeID identifies a group of instances that a source reports together, such as those on one host.
type scopeID struct {
	source registry.Source
	name   string
}

// contains reports whether x belongs to the host or other group of instances that id identifies.
func (id scopeID) contains(x registry.Instance) bool {
	return x.Source == id.source && x.Scope == id.name
}

// scope tracks a group of instances that a source reports together, such as those on one host.
type scope struct {
	scopeID
	deployed       bool // Fairlead deploys these instances
	listing        source.Listing
	pendingUpdates []source.Instance // single-instance changes not yet merged into listing
	failingSince   time.Time
	checkedSerial  uint64          // listing.Serial at the last check for missing instances
	checkedAt      int64           // tick of the last check for missing instances
	cachedSummary  *listingSummary // nil until the registry matches listing
}

// listingSummary holds the running instances of one instance list, grouped by readiness. It is cached
// so that an unchanged list need not be reprocessed in every tick.
type listingSummary struct {
	running int
	ready   []evidence.SelfReport // prebuilt evidence that each of these instances is ready
	unready []source.Instance     // reprocessed every tick, so that Config.OnUnready is called for each
}

// sameListing reports whether a and b have equal metadata and share one Instances slice in memory.
func sameListing(a, b source.Listing) bool {
	x, y := a.Instances, b.Instances
	return a.Partial == b.Partial && a.Serial == b.Serial && a.ReadinessCurrent == b.ReadinessCurrent &&
		len(x) == len(y) && (len(x) == 0 || &x[0] == &y[0])
}

// instances returns the last full instance list, updated with the single changes reported since.
func (sc *scope) instances() []source.Instance {
	if len(sc.pendingUpdates) > 0 {
		var merged []source.Instance
		seen := map[string]bool{}
		for k, i := range slices.Backward(slices.Concat(sc.listing.Instances, sc.pendingUpdates)) {
			if !seen[i.ID] && (!i.Gone || k < len(sc.listing.Instances)) {
				merged = append(merged, i)
			}
			seen[i.ID] = true
		}
		sc.listing.Instances, sc.pendingUpdates = merged, nil
	}
	return sc.listing.Instances
}

// unsyncedScopes returns the scopes whose instances may differ from the registry, sorted by name. A
// scope is a group of instances reported together, such as those on one host.
func (inv *Inventory) unsyncedScopes() (out []*scope) {
	for _, s := range inv.sinks {
		for _, sc := range s.scopes {
			if sc.cachedSummary == nil {
				out = append(out, sc)
			}
		}
	}
	slices.SortStableFunc(out, func(a, b *scope) int { return cmp.Compare(a.name, b.name) })
	return out
}

// mayUpdate reports whether reporter may write inst to the registry. A reporter may update the
// instances that it registered, and add new running ones.
func (inv *Inventory) mayUpdate(reporter scopeID, inst source.Instance) bool {
	x, known := inv.reg.Get(inst.ID)
	return reporter.contains(x) || !known && !inst.Gone
}

// applyListing updates the registry from the latest instance list of one host or other group. It also
// records each instance's readiness as evidence.
func (inv *Inventory) applyListing(sc *scope, nowTick int64) {
	l := registry.Listing{Source: sc.source, Scope: sc.name}
	l.Repeated = sc.checkedAt != 0 && sc.checkedSerial == sc.listing.Serial &&
		(!sc.listing.Watching || nowTick-sc.checkedAt < source.ConfirmTicks)
	if !l.Repeated {
		sc.checkedSerial, sc.checkedAt = sc.listing.Serial, nowTick
	}
	for _, i := range sc.instances() {
		if !inv.mayUpdate(sc.scopeID, i) {
			continue
		}
		_, known := inv.reg.Get(i.ID)
		if !known && sc.deployed && slices.Contains(inv.cfg.Deployments.StoppingSlots(i.Service), i.Slot) {
			inv.plannedStops[i.ID] = nowTick // a stop command may already be in flight
		}
		inv.ensureState(i.ID).awaitingReport = false
		l.Instances = append(l.Instances, inv.toRegistryInstance(sc.scopeID, sc.deployed, i))
	}
	result := inv.reg.Sync(l, func(x registry.Instance) bool {
		return x.Terminating || sc.deployed && inv.ensureState(x.ID).awaitingReport ||
			sc.listing.ExitExpected != nil && sc.listing.ExitExpected(x)
	})
	for _, x := range append(result.Changed, result.Gone...) {
		inv.put(x)
	}
	// An intended or confirmed removal may empty the view. Clients would otherwise keep its last endpoints, and send
	// traffic to addresses that were given up.
	for _, x := range result.Gone {
		if !sc.deployed {
			inv.cfg.Eval.ConfirmRemoval(x.Service)
		}
	}
	if len(result.Unconfirmed) > 0 && sc.listing.Confirm != nil {
		sc.listing.Confirm()
	}
	for _, x := range result.Unconfirmed {
		inv.deferredRemovals++
		inv.withPendingRemovals[x.Service] = true
		inv.cfg.Log.Warn("instance is no longer reported; keeping it until a second check confirms that it is gone",
			"source", sc.source, "scope", sc.name, "service", x.Service, "instance", x.ID)
	}
	if sc.listing.ReadinessCurrent {
		inv.submitAllReadiness(sc, sc.instances())
	}
	// A remaining difference, such as an unconfirmed removal, can resolve without a new listing.
	if len(inv.diffAgainstRegistry(sc)) == 0 {
		sc.cachedSummary = inv.summarize(sc)
	}
}

// toRegistryInstance converts a reported instance to its registry entry. deployed is true if Fairlead
// itself started the instance.
func (inv *Inventory) toRegistryInstance(reporter scopeID, deployed bool, inst source.Instance) registry.Instance {
	x := inst.Instance
	x.Source, x.Scope, x.NumericID = reporter.source, reporter.name, 0
	if state := inv.instances[x.ID]; state != nil {
		x.NumericID = state.numericID
	}
	_, withdrawn := inv.plannedStops[x.ID]
	x.Terminating = x.Terminating || withdrawn || deployed && barredByRoute(inv.cfg.Route(x.Service), inst)
	return x
}

// barredByRoute reports whether route forbids traffic to inst.
func barredByRoute(route routetable.Route, inst source.Instance) bool {
	// A revision name with another UID belongs to a deleted revision whose name was reused.
	return route.IsRevoked(inst.Slot) || slices.ContainsFunc(route.Splits, func(s routetable.Split) bool {
		return slices.Contains(s.Allowed, inst.Revision) && !s.Allows(inst.Revision, inst.RevisionUID)
	})
}

// PendingRemovals counts a service's instances that their source has stopped reporting. They stay
// registered until a second check confirms that they are gone.
type PendingRemovals struct {
	Missing, Total int      // Total counts all of the service's running instances
	Scopes         []string // where they are missing, such as "host h1"; sorted
}

// PendingRemovals counts, by service, the instances that are missing but not confirmed as gone.
func (inv *Inventory) PendingRemovals() map[string]PendingRemovals {
	out := map[string]PendingRemovals{}
	for name := range inv.withPendingRemovals {
		var h PendingRemovals
		for _, x := range slices.DeleteFunc(inv.reg.ByService(name), isGone) {
			if h.Total++; x.MissedListings > 0 {
				h.Missing++
				h.Scopes = append(h.Scopes, string(x.Source)+" "+x.Scope)
			}
		}
		if h.Missing == 0 {
			delete(inv.withPendingRemovals, name)
			continue
		}
		slices.Sort(h.Scopes)
		h.Scopes = slices.Compact(h.Scopes)
		out[name] = h
	}
	return out
}

// DeferredRemovals returns how often this leader kept a missing instance to await a second check.
func (inv *Inventory) DeferredRemovals() uint64 { return inv.deferredRemovals }

// Readiness returns the latest readiness evidence of a registered instance.
func (inv *Inventory) Readiness(id string) source.Readiness { return inv.ensureState(id).readiness }

// submitAllReadiness submits the readiness of each running instance as health evidence.
func (inv *Inventory) submitAllReadiness(sc *scope, instances []source.Instance) {
	for _, i := range instances {
		if !i.Gone {
			inv.submitReadiness(sc.scopeID, i.ID, i.Readiness)
		}
	}
}

// submitReadiness submits an instance's readiness as evidence. Reports are accepted only from the
// reporter that registered the instance.
func (inv *Inventory) submitReadiness(reporter scopeID, id string, r source.Readiness) {
	x, known := inv.reg.Get(id)
	if !known || x.Gone {
		return
	}
	if !reporter.contains(x) {
		inv.cfg.Ingest.CountDiscarded(evidence.IdentityMismatch, 1)
		return
	}
	self := inv.toSelfReport(x.Service, r)
	if x.EverReady && (!self.Ready || self.Draining) {
		inv.cfg.OnUnready(x.NumericID, time.Now())
	}
	inv.cfg.Ingest.AddSelfReport(x.NumericID, x.NumericID, self)
	state := inv.ensureState(id)
	state.readiness, state.renewedAt = r, inv.cfg.Eval.Now()
}

// toSelfReport converts a source's readiness report to a self-report. It keeps only the dependencies
// that the service's health contract declares.
func (inv *Inventory) toSelfReport(service string, r source.Readiness) eligibility.SelfReport {
	s := eligibility.SelfReport{
		Ready:    !r.State.Unready() && !r.SelfReport.Unready,
		Draining: r.State == fleet.InstanceDraining || r.SelfReport.Draining,
	}
	if len(r.SelfReport.Dependencies) == 0 {
		return s
	}
	declared := inv.cfg.Contract(service).Dependencies
	s.Dependencies = make([]eligibility.Permille, len(declared))
	for k, d := range declared {
		for _, x := range r.SelfReport.Dependencies {
			if x.Name == d.Name {
				s.Dependencies[k] = eligibility.Permille(min(max(x.Degraded, 0), 1000))
			}
		}
	}
	return s
}

// summarize counts the running instances in sc's list and groups them by readiness.
func (inv *Inventory) summarize(sc *scope) *listingSummary {
	out := &listingSummary{}
	for _, i := range sc.instances() {
		if i.Gone {
			continue
		}
		out.running++
		switch s := inv.toSelfReport(i.Service, i.Readiness); {
		case !sc.listing.ReadinessCurrent:
		case s.Ready && !s.Draining:
			numericID, _ := inv.reg.NumericID(i.ID)
			out.ready = append(out.ready, evidence.SelfReport{Instance: numericID, Self: s})
		default:
			out.unready = append(out.unready, i)
		}
	}
	return out
}

// VerifyCache returns an error if the cached summary of any source's instance list is out of date.
func (inv *Inventory) VerifyCache() error {
	for _, s := range inv.sinks {
		for _, sc := range s.scopes {
			d, want := inv.diffAgainstRegistry(sc), inv.summarize(sc)
			if sc.cachedSummary != nil && (len(d) > 0 || !reflect.DeepEqual(sc.cachedSummary, want)) {
				return fmt.Errorf("cached summary of the instances on %s is stale: got %v, want %v; differences from the registry: %v", sc.name, sc.cachedSummary, want, d)
			}
		}
	}
	return nil
}
