// Package inventory keeps the table of instances in line with what the sources (hosts, leases, static endpoints
// and orchestrators) report. A [Feed] turns their listings into changes, and each shard's [Inventory] applies
// those of its services. Sources are told apart only by their traits.
//
// Instances stay registered while their source is unreachable. If many vanish unexpectedly, their removal waits
// for confirmation.
package inventory

import (
	"iter"
	"log/slog"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const (
	// ExitedRetentionTicks is how long an exited instance stays registered after it was last reported.
	ExitedRetentionTicks = 2
	// PlannedStopTicks is how long an instance is kept out of rotation while it waits to be stopped. It
	// allows for a host that executes the stop command late.
	PlannedStopTicks = 90
)

// Deployments is the controller state needed to track the instances that Fairlead deploys.
type Deployments interface {
	HasService(service string) bool        // whether any record of the service exists
	StoppingSlots(service string) []string // those that are recorded as about to stop
	CurrentSlots(service string) []string  // the service's other slots
	IsHostExcluded(host string) bool       // whether the host is revoked or retired
}

// Owner is the shard to which an Inventory belongs.
type Owner interface {
	Declarations() *source.Declarations
	Route(service string) routing.Route
	Contract(service string) eligibility.Contract
	// Put must add x to the evaluator and the collector, or update it there.
	Put(x registry.Instance)
	// Remove must delete x from them.
	Remove(x registry.Instance)
	// Unready is called when an instance that has been ready reports that it is unready or draining.
	Unready(numericID uint32)
	// PublishNow asks that the changed views be published without waiting for the next tick.
	PublishNow()
}

// Config connects an Inventory to the rest of its shard. All fields are required.
type Config struct {
	Owner       Owner
	Eval        *evaluate.Evaluator // holds the instances
	Ingest      *evidence.Collector
	Deployments Deployments
	Index       *registry.Index
	Log         *slog.Logger
}

// Inventory applies the sources' reports to the instances of one shard. It is not safe for concurrent use.
type Inventory struct {
	cfg              Config
	scopes           map[scopeID]*scope // those with instances in this shard
	notes            map[uint32]*note   // by numeric ID; only while they are not zero
	changedServices  map[string]bool    // services whose instances changed since TakeExternalRevisions
	deferredRemovals uint64             // times that a missing instance was kept for a second check
}

// scope holds a shard's part of a [Scope].
type scope struct {
	*Scope
	instances []*registry.Instance // the evaluator's records
	serial    uint64               // of the last listing that the shard has applied
	stale     bool                 // its orchestrator could not be read at the last tick
}

// note is what the inventory knows about an instance besides its record. Most instances have none.
type note struct {
	awaitingReport bool // loaded from the store and not yet reported to this leader
	unlisted       bool // its source's listing omits it
	withheld       bool // it is terminating although its source does not say so

	// stopPlannedAt is the tick of the latest call to PlanStop, or 0. evicted is set if the instance's slot has been
	// marked to stop or removed. The stop is cancelled if the slot becomes current again.
	stopPlannedAt int64
	evicted       bool

	missingSince  int64  // tick since which its unexpected absence awaits confirmation, or 0
	missingSerial uint64 // of the listing that first omitted it
	exited        bool
	unlistedAt    int64 // tick at which it was first found to be both exited and unlisted, or 0
	renewedAt     int64 // tick of a lease's registration or latest renewal

	readiness *source.Readiness // nil unless it has details
	standing  bool              // the readiness is from a listing
}

// New returns an empty Inventory.
func New(cfg Config) *Inventory {
	return &Inventory{cfg: cfg, scopes: map[scopeID]*scope{}, notes: map[uint32]*note{}, changedServices: map[string]bool{}}
}

// noteOf returns a copy of an instance's note.
func (inv *Inventory) noteOf(x *registry.Instance) note {
	if n := inv.notes[x.NumericID]; n != nil {
		return *n
	}
	return note{}
}

// edit changes an instance's note.
func (inv *Inventory) edit(x *registry.Instance, change func(*note)) {
	n := inv.noteOf(x)
	change(&n)
	switch stored := inv.notes[x.NumericID]; {
	case n == note{}:
		delete(inv.notes, x.NumericID)
	case stored != nil:
		*stored = n
	default:
		inv.notes[x.NumericID] = new(n)
	}
}

// scope returns the shard's part of a scope, which it creates if necessary.
func (inv *Inventory) scope(shared *Scope) *scope {
	sc := inv.scopes[shared.scopeID]
	if sc == nil {
		sc = &scope{}
		inv.scopes[shared.scopeID] = sc
	}
	if sc.Scope != shared { // it is new, or the Feed has replaced it
		sc.Scope = shared
		shared.registered.Add(int64(len(sc.instances)))
	}
	return sc
}

func (sc *scope) add(x *registry.Instance) {
	sc.instances = append(sc.instances, x)
	sc.registered.Add(1)
}

// Restore takes over an instance that was loaded from the store into the evaluator. It returns the record that
// the instance must have now.
func (inv *Inventory) Restore(record *registry.Instance, from *Scope) registry.Instance {
	x, now := *record, inv.cfg.Eval.Now()
	inv.scope(from).add(record)
	if x.Overruled != (registry.Overruling{}) { // the first view must omit it too
		inv.scope(from).stale = true
		inv.cfg.Eval.SetStale(x.NumericID, true)
	}
	inv.changedServices[x.Service] = true
	inv.edit(&x, func(n *note) {
		if n.awaitingReport = from.traits.Deployed || from.traits.Orchestrated(); from.traits.LeaseBased {
			n.renewedAt = now + 1
		}
		if from.traits.Deployed && slices.Contains(inv.cfg.Deployments.StoppingSlots(x.Service), x.Slot) {
			x.Terminating, n.stopPlannedAt, n.evicted = true, now, true
		}
	})
	return x
}

// put adds an instance or updates it, if it differs from its record. It returns the record.
func (inv *Inventory) put(sc *scope, x registry.Instance) *registry.Instance {
	record := inv.cfg.Eval.Instance(x.NumericID)
	if record != nil {
		if x.EverReady = x.EverReady || record.EverReady; *record == x {
			return record
		}
	}
	inv.edit(&x, func(n *note) {
		if n.exited = x.Gone; x.Gone {
			n.missingSince, n.missingSerial, n.withheld = 0, 0, false
		} else {
			n.unlistedAt = 0
		}
	})
	inv.changedServices[x.Service] = true
	if inv.cfg.Owner.Put(x); x.Gone {
		inv.cfg.Ingest.StopSelfReports(x.NumericID)
	}
	if record == nil {
		record = inv.cfg.Eval.Instance(x.NumericID)
		sc.add(record)
	}
	return record
}

// modify changes the record of a registered instance.
func (inv *Inventory) modify(record *registry.Instance, change func(*registry.Instance)) {
	x := *record
	change(&x)
	inv.put(nil, x)
}

// Tick ends planned stops, confirms removals and deletes exited instances. It is called before the evaluator's tick.
func (inv *Inventory) Tick() {
	inv.distrustDisplaced()
	now, currentSlots := inv.cfg.Eval.Now()+1, map[string][]string{}
	var due []uint32
	for id, n := range inv.notes {
		if n.stopPlannedAt != 0 || n.withheld || n.missingSince != 0 || n.exited {
			due = append(due, id)
		}
	}
	slices.Sort(due)
	checked := map[*scope]bool{}
	for _, id := range due {
		x := inv.cfg.Eval.Instance(id)
		sc := inv.scopes[scopeOf(x)]
		inv.checkPlannedStop(x, now, currentSlots)
		if n := inv.noteOf(x); n.withheld && !n.awaitingReport && !n.unlisted && sc.isListed() && !inv.withholds(sc, x) {
			inv.edit(x, func(n *note) { n.withheld = false })
			inv.modify(x, func(x *registry.Instance) { x.Terminating = false })
		}
		if inv.noteOf(x).missingSince != 0 && !checked[sc] && sc.isListed() {
			checked[sc] = true
			inv.removeUnlisted(sc, sc.listing.Load())
		}
		if x.Gone {
			inv.expire(sc, x, now)
		}
	}
	if len(inv.notes) == 0 { // a map keeps the size that it had when this leader started
		inv.notes = map[uint32]*note{}
	}
}

// distrustDisplaced distrusts the instances of disconnected hosts whose addresses another host now uses, as when a
// machine has rejoined under a new name. They would pass their probes. With mutual TLS, clients can tell.
func (inv *Inventory) distrustDisplaced() {
	for _, sc := range inv.scopes {
		if l := sc.listing.Load(); !sc.traits.Deployed || l != nil && l.Watching {
			continue
		}
		for _, x := range sc.instances {
			if !x.Gone && !x.Distrusted && !x.MTLS && inv.cfg.Index.IsDisplaced(x) {
				inv.modify(x, func(x *registry.Instance) { x.Distrusted = true })
			}
		}
	}
}

// expire deletes an exited instance ExitedRetentionTicks after its source stops reporting it.
func (inv *Inventory) expire(sc *scope, x *registry.Instance, nowTick int64) {
	switch n := inv.notes[x.NumericID]; {
	case !n.unlisted && sc.listing.Load() != nil:
		n.unlistedAt = 0
	case n.unlistedAt == 0:
		n.unlistedAt = nowTick
	case nowTick-n.unlistedAt >= ExitedRetentionTicks:
		sc.registered.Add(-1)
		if sc.instances = slices.DeleteFunc(sc.instances, func(other *registry.Instance) bool { return other == x }); len(sc.instances) == 0 {
			delete(inv.scopes, sc.scopeID)
		}
		delete(inv.notes, x.NumericID)
		inv.changedServices[x.Service] = true
		inv.cfg.Owner.Remove(*x)
	}
}

// checkPlannedStop cancels a planned stop that has expired, or whose slot the controller has taken back.
// currentSlots caches the sorted slots of each service.
func (inv *Inventory) checkPlannedStop(x *registry.Instance, nowTick int64, currentSlots map[string][]string) {
	n := inv.noteOf(x)
	if n.stopPlannedAt == 0 {
		return
	}
	if _, read := currentSlots[x.Service]; !read {
		currentSlots[x.Service] = slices.Sorted(slices.Values(inv.cfg.Deployments.CurrentSlots(x.Service)))
	}
	switch _, isCurrent := slices.BinarySearch(currentSlots[x.Service], x.Slot); {
	case nowTick-n.stopPlannedAt > PlannedStopTicks, isCurrent && n.evicted:
		inv.CancelStop(x.Service, x.ID)
	case !isCurrent:
		inv.notes[x.NumericID].evicted = true
	}
}

// PlanStop marks an instance as terminating before it is stopped. After PlannedStopTicks, the state
// reported by its source applies again. It returns false if the instance is unknown, has exited or is
// already terminating.
func (inv *Inventory) PlanStop(service, id string) bool {
	x := inv.cfg.Eval.Health(service).Find(id)
	if x == nil {
		return false
	}
	inv.edit(x, func(n *note) { n.stopPlannedAt = inv.cfg.Eval.Now() })
	return inv.withhold(x)
}

// CancelStop undoes [Inventory.PlanStop]. The state reported by the instance's source applies from the next tick.
func (inv *Inventory) CancelStop(service, id string) {
	if x := inv.cfg.Eval.Health(service).Find(id); x != nil {
		inv.edit(x, func(n *note) { n.stopPlannedAt, n.evicted = 0, false })
	}
}

// StopPlanned reports whether an instance is withdrawn by [Inventory.PlanStop].
func (inv *Inventory) StopPlanned(x *registry.Instance) bool { return inv.noteOf(x).stopPlannedAt != 0 }

// ApplyRoute marks the instances that a new route bars from traffic as terminating, even if their
// host is unreachable.
func (inv *Inventory) ApplyRoute(route routing.Route) {
	for x := range inv.cfg.Eval.Health(route.Service).Records {
		if inv.isBarred(route, x) {
			inv.withhold(x)
		}
	}
}

// withhold marks a running instance as terminating, and reports whether that is a change.
func (inv *Inventory) withhold(x *registry.Instance) bool {
	if x.Gone || x.Terminating {
		return false
	}
	inv.edit(x, func(n *note) { n.withheld = true })
	inv.modify(x, func(x *registry.Instance) { x.Terminating = true })
	return true
}

// withholds reports whether an instance must be terminating, whatever its source says.
func (inv *Inventory) withholds(sc *scope, x *registry.Instance) bool {
	return inv.StopPlanned(x) || sc.traits.Deployed && inv.isBarred(inv.cfg.Owner.Route(x.Service), x)
}

// isBarred reports whether route forbids traffic to x.
func (inv *Inventory) isBarred(route routing.Route, x *registry.Instance) bool {
	// A revision name with another UID belongs to a deleted revision whose name was reused.
	return route.IsRevoked(x.Slot) || slices.ContainsFunc(route.Splits, func(s routing.Split) bool {
		return slices.Contains(s.Allowed, x.Revision) && !s.Allows(x.Revision, x.RevisionUID) &&
			inv.scopes[scopeOf(x)].traits.Deployed && !inv.noteOf(x).awaitingReport // the store lacks the UID
	})
}

// MarkUnreadable marks the instances whose orchestrator cannot be read as stale, and the ephemeral ones whose
// ports are closed as distrusted. The next current listing clears the marks. It returns the services that have
// ephemeral instances in such a source.
func (inv *Inventory) MarkUnreadable() (unconfirmed map[string]bool) {
	unconfirmed = map[string]bool{}
	for _, sc := range inv.scopes {
		if !sc.traits.Orchestrated() {
			continue
		}
		l, wasStale := sc.listing.Load(), sc.stale
		if sc.stale = l == nil || !l.ReadinessCurrent; !sc.stale && !wasStale {
			continue
		}
		for _, x := range sc.instances {
			if o := inv.cfg.Eval.SetStale(x.NumericID, sc.stale); o != x.Overruled {
				inv.modify(x, func(x *registry.Instance) { x.Overruled = o }) // the next leader could not find it out
			}
			if sc.stale && x.Ephemeral && !x.Gone {
				if unconfirmed[x.Service] = true; inv.cfg.Eval.State(x.NumericID).PortClosed(inv.cfg.Eval.Now()) {
					inv.modify(x, func(x *registry.Instance) { x.Distrusted = true })
				}
			}
		}
	}
	return unconfirmed
}

// Unreported iterates over a service's running instances that were loaded from the store, and that their source has
// not yet reported to this leader.
func (inv *Inventory) Unreported(service string) iter.Seq[*registry.Instance] {
	return func(yield func(*registry.Instance) bool) {
		for x := range inv.cfg.Eval.Health(service).Records {
			if !x.Gone && inv.noteOf(x).awaitingReport && !yield(x) {
				return
			}
		}
	}
}

// TakeExternalRevisions returns the sorted revisions of the services that Fairlead does not deploy. It
// covers only services whose instances have changed since the last call.
func (inv *Inventory) TakeExternalRevisions() map[string][]string {
	out := map[string][]string{}
	for name := range inv.changedServices {
		var revisions []string
		for x := range inv.cfg.Eval.Health(name).Records {
			if x.Source != registry.Host && !slices.Contains(revisions, x.Revision) {
				revisions = append(revisions, x.Revision)
			}
		}
		if slices.Sort(revisions); len(revisions) > 0 {
			if inv.cfg.Deployments.HasService(name) && !inv.cfg.Owner.Declarations().Sources[name].External() {
				continue // check again when the deployed service has been deleted
			}
			out[name] = revisions
		}
		delete(inv.changedServices, name)
	}
	return out
}

// withGroup returns x in the group that its service's sources give it. Static sources and orchestrators
// propose one. If that is no longer listed, because the orchestrator cannot be read, the instance stays in
// use with the source of its kind that has the most traffic.
func withGroup(x registry.Instance, declared *source.Declarations) registry.Instance {
	sources := declared.Sources[x.Service]
	switch {
	case x.Source == registry.Host, declared.Unreadable[x.Service]:
		return x
	case !sources.Declared():
		return x.WithGroup("")
	}
	best, found := sources.Registered(x.WithGroup("").Revision)
	if x.Source != registry.Lease {
		orchestrator, _, _ := strings.Cut(x.Scope, "/")
		found = false
		for _, s := range sources.List {
			fits := x.Source == registry.Static && s.Type == policy.StaticSource || x.Source == registry.Orchestrator && s.Orchestrator == orchestrator
			if fits && s.Name == x.Group {
				return x
			} else if fits && (!found || s.Percent > best.Percent) {
				best, found = s, true
			}
		}
	}
	if !found {
		return x.WithGroup(registry.Unlisted)
	}
	return x.WithGroup(best.Name)
}

// Regroup applies a change of the sources that a service lists to its instances.
func (inv *Inventory) Regroup(service string) {
	inv.changedServices[service] = true
	unlisted := false
	for x := range inv.cfg.Eval.Health(service).Records {
		inv.put(nil, withGroup(*x, inv.cfg.Owner.Declarations()))
		unlisted = unlisted || x.Group == registry.Unlisted
	}
	if unlisted {
		inv.cfg.Eval.ConfirmRemoval(service)
	}
}
