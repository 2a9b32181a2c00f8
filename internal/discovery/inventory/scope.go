package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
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
	checkedSerial  uint64 // listing.Serial at the last check for missing instances
	checkedAt      int64  // tick of the last check for missing instances

	// summary describes the last list that the registry matched. If it is nil, the whole list must be
	// applied. Otherwise only the differences from that list, and the invalid instances, must be.
	summary *listingSummary
	changed bool            // listing has been replaced since
	invalid map[string]bool // IDs of instances whose registry entry or settings have changed since

	unchecked bool // the scope is in Inventory.unchecked
}

// isSynced reports whether the registry is known to match the scope's list.
func (sc *scope) isSynced() bool { return sc.summary != nil && !sc.changed && len(sc.invalid) == 0 }

// listingSummary holds the running instances of one instance list, grouped by readiness. It is cached
// so that unchanged instances need not be reprocessed in every tick.
type listingSummary struct {
	instances []source.Instance // the list
	running   int
	ready     []evidence.SelfReport // prebuilt evidence that each of these instances is ready; immutable
	unready   []source.Instance     // reprocessed every tick, so that Config.OnUnready is called for each
}

func sameMetadata(a, b source.Listing) bool {
	return a.Partial == b.Partial && a.Serial == b.Serial && a.ReadinessCurrent == b.ReadinessCurrent
}

// sameSlice reports whether a and b are the same slice in memory.
func sameSlice(a, b []source.Instance) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0])
}

func equalInstances(a, b *source.Instance) bool {
	x, y := &a.Readiness, &b.Readiness
	return a.Instance == b.Instance && a.RevisionUID == b.RevisionUID && x.State == y.State && x.Detail == y.Detail &&
		x.SelfReport.Unready == y.SelfReport.Unready && x.SelfReport.Draining == y.SelfReport.Draining &&
		slices.Equal(x.SelfReport.Dependencies, y.SelfReport.Dependencies)
}

// changes returns the listed instances that are new, different or invalid since sc.summary, and the IDs
// of those that are no longer listed.
func (sc *scope) changes() (changed []source.Instance, omitted []string) {
	old, current := sc.summary.instances, sc.instances()
	before := make(map[string]*source.Instance, len(old))
	for id := range sc.invalid {
		before[id] = nil
	}
	for i := range old {
		if !sc.invalid[old[i].ID] {
			before[old[i].ID] = &old[i]
		}
	}
	for i := range current {
		x := &current[i]
		if was := before[x.ID]; was == nil || was != x && !equalInstances(was, x) {
			changed = append(changed, *x)
		}
		delete(before, x.ID)
	}
	return changed, slices.Sorted(maps.Keys(before))
}

func (sc *scope) lists(id string) bool {
	instances := sc.instances()
	for i := range instances {
		if instances[i].ID == id {
			return true
		}
	}
	return false
}

func countRunning(instances []source.Instance) (n int) {
	for i := range instances {
		if !instances[i].Gone {
			n++
		}
	}
	return n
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
			if !sc.isSynced() {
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
	if sc.summary == nil || !inv.applyChanges(sc, nowTick) {
		sc.summary = nil
		inv.applyWholeListing(sc, nowTick)
	}
	sc.changed, sc.invalid = false, nil
}

// applyChanges applies only the differences from the last list that the registry matched. It does
// nothing and returns false if they include an unexpected removal, or another reporter's instance.
func (inv *Inventory) applyChanges(sc *scope, nowTick int64) bool {
	changed, omitted := sc.changes()
	var gone []registry.Instance
	for _, id := range omitted {
		if x, _ := inv.reg.Get(id); sc.contains(x) && !x.Gone {
			if !inv.exitExpected(sc, x) {
				return false
			}
			x.Gone, x.MissedListings = true, 0
			gone = append(gone, x)
		}
	}
	for i := range changed {
		if x := inv.reg.Peek(changed[i].ID); x != nil && !sc.contains(*x) {
			return false
		}
		omitted = append(omitted, changed[i].ID)
	}
	summary := inv.readiness.summaryWithout(sc.summary, omitted)
	for _, x := range inv.admit(sc, changed, nowTick) {
		if row, differs := inv.reg.Put(x); differs {
			inv.put(row)
		}
	}
	inv.putGone(sc, gone)
	if sc.listing.ReadinessCurrent {
		inv.cfg.Ingest.AddSelfReports(summary.ready)
		inv.readiness.submitAll(sc, summary.unready)
		inv.readiness.submitAll(sc, changed)
	}
	sc.summary = inv.readiness.addToSummary(summary, sc, changed)
	return true
}

// admit returns the registry entries of those of the listed instances that sc may update.
func (inv *Inventory) admit(sc *scope, instances []source.Instance, nowTick int64) (out []registry.Instance) {
	for _, i := range instances {
		if !inv.mayUpdate(sc.scopeID, i) {
			continue
		}
		if inv.reg.Peek(i.ID) == nil && sc.deployed && slices.Contains(inv.cfg.Deployments.StoppingSlots(i.Service), i.Slot) {
			inv.plannedStops[i.ID] = plannedStop{since: nowTick, evicted: true} // a stop command may already be in flight
		}
		inv.instances.ensure(i.ID).awaitingReport = false
		x := inv.toRegistryInstance(sc.scopeID, sc.deployed, i)
		if old := inv.reg.Peek(x.ID); old != nil && !sc.listing.ReadinessCurrent {
			x.Distrusted = old.Distrusted
		}
		out = append(out, x)
	}
	return out
}

// exitExpected reports whether an instance that sc no longer lists is known to have stopped.
func (inv *Inventory) exitExpected(sc *scope, x registry.Instance) bool {
	return x.Terminating || sc.deployed && inv.instances.ensure(x.ID).awaitingReport ||
		sc.listing.ExitExpected != nil && sc.listing.ExitExpected(x)
}

// putGone records the removal of instances that sc no longer lists.
func (inv *Inventory) putGone(sc *scope, gone []registry.Instance) {
	for _, x := range gone {
		inv.put(x)
	}
	// An intended or confirmed removal may empty the view. Clients would otherwise keep its last endpoints, and send
	// traffic to addresses that were given up.
	for _, x := range gone {
		if !sc.deployed {
			inv.cfg.Eval.ConfirmRemoval(x.Service)
		}
	}
}

func (inv *Inventory) applyWholeListing(sc *scope, nowTick int64) {
	l := registry.Listing{Source: sc.source, Scope: sc.name}
	l.Repeated = sc.checkedAt != 0 && sc.checkedSerial == sc.listing.Serial &&
		(!sc.listing.Watching || nowTick-sc.checkedAt < source.ConfirmTicks)
	if !l.Repeated {
		sc.checkedSerial, sc.checkedAt = sc.listing.Serial, nowTick
	}
	l.Instances = inv.admit(sc, sc.instances(), nowTick)
	result := inv.reg.Sync(l, func(x registry.Instance) bool { return inv.exitExpected(sc, x) })
	for _, x := range result.Changed {
		inv.put(x)
	}
	inv.putGone(sc, result.Gone)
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
		inv.readiness.submitAll(sc, sc.instances())
	}
	// A remaining difference, such as an unconfirmed removal, can resolve without a new listing.
	if len(inv.diffAgainstRegistry(sc)) == 0 {
		sc.summary = inv.readiness.summarize(sc)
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
	return inv.withGroup(x)
}

// barredByRoute reports whether route forbids traffic to inst.
func barredByRoute(route routing.Route, inst source.Instance) bool {
	// A revision name with another UID belongs to a deleted revision whose name was reused.
	return route.IsRevoked(inst.Slot) || slices.ContainsFunc(route.Splits, func(s routing.Split) bool {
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
func (inv *Inventory) Readiness(id string) source.Readiness {
	return inv.instances.ensure(id).readiness
}

// VerifyCache returns an error if the cached summary of any source's instance list is out of date.
func (inv *Inventory) VerifyCache() error {
	for _, s := range inv.sinks {
		for _, sc := range s.scopes {
			if !sc.isSynced() {
				continue
			}
			d, got, want := inv.diffAgainstRegistry(sc), sc.summary.sorted(), inv.readiness.summarize(sc).sorted()
			if len(d) > 0 || !reflect.DeepEqual(got, want) {
				return fmt.Errorf("cached summary of the instances on %s is stale: got %v, want %v; differences from the registry: %v", sc.name, got, want, d)
			}
		}
	}
	return nil
}

// sorted returns a copy of s in a form that can be compared.
func (s listingSummary) sorted() listingSummary {
	s.ready = slices.SortedFunc(slices.Values(s.ready), func(a, b evidence.SelfReport) int { return cmp.Compare(a.Instance, b.Instance) })
	s.unready = slices.SortedFunc(slices.Values(s.unready), func(a, b source.Instance) int { return cmp.Compare(a.ID, b.ID) })
	return s
}

// readinessFeed submits the readiness that sources report as health evidence. It also builds the summaries
// with which an unchanged list is submitted again.
type readinessFeed struct {
	cfg       *Config
	instances instanceStates
}

// resubmit submits the readiness of the instances in an unchanged list again.
func (f readinessFeed) resubmit(sc *scope) {
	f.cfg.Ingest.AddSelfReports(sc.summary.ready)
	f.submitAll(sc, sc.summary.unready)
}

// submitAll submits the readiness of each running instance as health evidence.
func (f readinessFeed) submitAll(sc *scope, instances []source.Instance) {
	for _, i := range instances {
		if !i.Gone {
			f.submit(sc.scopeID, i.ID, i.Readiness)
		}
	}
}

// submit submits an instance's readiness as evidence. Reports are accepted only from the
// reporter that registered the instance.
func (f readinessFeed) submit(reporter scopeID, id string, r source.Readiness) {
	x, known := f.cfg.Registry.Get(id)
	if !known || x.Gone {
		return
	}
	if !reporter.contains(x) {
		f.cfg.Ingest.CountDiscarded(evidence.IdentityMismatch, 1)
		return
	}
	self := f.toSelfReport(x.Service, r)
	if x.EverReady && (!self.Ready || self.Draining) {
		f.cfg.OnUnready(x.NumericID, time.Now())
	}
	f.cfg.Ingest.AddSelfReport(x.NumericID, x.NumericID, self)
	state := f.instances.ensure(id)
	state.readiness, state.renewedAt = r, f.cfg.Eval.Now()
}

// toSelfReport converts a source's readiness report to a self-report. It keeps only the dependencies
// that the service's health contract declares.
func (f readinessFeed) toSelfReport(service string, r source.Readiness) eligibility.SelfReport {
	s := eligibility.SelfReport{
		Ready:    !r.State.Unready() && !r.SelfReport.Unready,
		Draining: r.State == fleet.InstanceDraining || r.SelfReport.Draining,
	}
	if len(r.SelfReport.Dependencies) == 0 {
		return s
	}
	declared := f.cfg.Contract(service).Dependencies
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
func (f readinessFeed) summarize(sc *scope) *listingSummary {
	return f.addToSummary(&listingSummary{}, sc, sc.instances())
}

// summaryWithout returns a copy of the groups in s that omits the instances with the given IDs.
func (f readinessFeed) summaryWithout(s *listingSummary, ids []string) *listingSummary {
	omit := make(map[uint32]bool, len(ids))
	for _, id := range ids {
		numericID, _ := f.cfg.Registry.NumericID(id)
		omit[numericID] = true
	}
	return &listingSummary{
		ready: slices.DeleteFunc(slices.Clone(s.ready), func(r evidence.SelfReport) bool { return omit[r.Instance] }),
		unready: slices.DeleteFunc(slices.Clone(s.unready), func(i source.Instance) bool {
			numericID, _ := f.cfg.Registry.NumericID(i.ID)
			return omit[numericID]
		}),
	}
}

// addToSummary makes out the summary of sc's list, by adding the instances that it lacks.
func (f readinessFeed) addToSummary(out *listingSummary, sc *scope, instances []source.Instance) *listingSummary {
	out.instances, out.running = sc.instances(), countRunning(sc.instances())
	for _, i := range instances {
		if i.Gone {
			continue
		}
		switch s := f.toSelfReport(i.Service, i.Readiness); {
		case !sc.listing.ReadinessCurrent:
		case s.Ready && !s.Draining:
			numericID, _ := f.cfg.Registry.NumericID(i.ID)
			out.ready = append(out.ready, evidence.SelfReport{Instance: numericID, Self: s})
		default:
			out.unready = append(out.unready, i)
		}
	}
	return out
}
