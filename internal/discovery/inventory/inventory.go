// Package inventory keeps the registry of instances in line with what the sources (hosts, leases, static
// endpoints and orchestrators) report. It implements source.Sink, and tells sources apart only by Traits.
package inventory

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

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
	// listsPerLock is how many instance lists Tick applies before it lets others take the lock.
	listsPerLock = 64
)

// Deployments is the controller state needed to track the instances that Fairlead deploys.
type Deployments interface {
	HasService(service string) bool        // whether any record of the service exists
	StoppingSlots(service string) []string // those that are recorded as about to stop
	CurrentSlots(service string) []string  // the service's other slots
	IsHostExcluded(host string) bool       // whether the host is revoked or retired
}

// Config connects an Inventory to the rest of discovery. All fields are required.
type Config struct {
	// Lock guards the Inventory, Registry and Eval. It is held for all callbacks except Persist, Wake
	// and Declarations.
	Lock        sync.Locker
	Sources     []source.Source
	Registry    *registry.Registry
	Eval        *evaluate.Evaluator
	Ingest      *evidence.Collector
	Deployments Deployments
	Log         *slog.Logger

	Declarations func() *source.Declarations
	Route        func(service string) routing.Route
	Contract     func(service string) eligibility.Contract
	Persist      func(context.Context, registry.Instance) error
	Wake         func(deployed bool) // requests publication of a source's exits before the next tick
	OnChange     func(registry.Instance)
	OnRemove     func(registry.Instance)
	OnUnready    func(numericID uint32, at time.Time) // called when a previously ready instance reports unready or draining
}

// Inventory keeps the leader's registry in line with the instances that hosts and other sources
// report. Callers must hold Config.Lock, except for Start, Refresh, RefreshExits and Compare.
type Inventory struct {
	cfg                 Config
	reg                 *registry.Registry
	sinks               []*sourceSink // one per source
	orchestrators       []*sourceSink // those of sinks whose sources are orchestrators
	instances           instanceStates
	readiness           readinessFeed
	plannedStops        map[string]plannedStop // by instance ID
	withPendingRemovals map[string]bool        // services that may have missing instances awaiting a second check
	changedServices     map[string]bool        // services whose instances changed since TakeExternalRevisions
	unchecked           []*scope               // those whose lists changed since NewlyExited
	deferredRemovals    uint64                 // times that a missing instance was kept for a second check

	// incomplete has, until the first Tick, the services with listening instances that the store lacked.
	incomplete map[string]bool
}

// plannedStop keeps an instance out of rotation until its host reports that it is stopping.
type plannedStop struct {
	since int64 // tick
	// evicted is set if the instance's slot has been marked to stop or removed. The stop is cancelled if
	// the slot becomes current again.
	evicted bool
}

// instanceState is what the inventory knows about an instance beyond its registry entry.
type instanceState struct {
	numericID      uint32 // numeric ID assigned by an earlier leader, or zero
	awaitingReport bool   // loaded from the store and not yet reported to this leader
	renewedAt      int64  // tick of its registration or latest readiness report
	unlistedAt     int64  // tick at which its source stopped reporting it after it exited, or zero
	readiness      source.Readiness
}

// New returns an Inventory. numericIDs holds the numbers that earlier leaders assigned to instances,
// by instance ID. The instances keep those numbers.
func New(cfg Config, numericIDs map[string]uint32) *Inventory {
	inv := &Inventory{
		cfg: cfg, reg: cfg.Registry, instances: instanceStates{},
		plannedStops: map[string]plannedStop{}, withPendingRemovals: map[string]bool{}, changedServices: map[string]bool{},
	}
	inv.readiness = readinessFeed{cfg: &inv.cfg, instances: inv.instances}
	for id, numericID := range numericIDs {
		inv.instances.ensure(id).numericID = numericID
	}
	for _, s := range cfg.Sources {
		sink := &sourceSink{inv: inv, name: s.Name(), traits: s.Traits(), scopes: map[string]*scope{}, started: make(chan struct{})}
		inv.sinks = append(inv.sinks, sink)
		if sink.traits.Orchestrated() {
			inv.orchestrators = append(inv.orchestrators, sink)
		}
	}
	return inv
}

// instanceStates holds the state of each instance, by ID.
type instanceStates map[string]*instanceState

func (m instanceStates) ensure(id string) *instanceState {
	if m[id] == nil {
		m[id] = &instanceState{}
	}
	return m[id]
}

// sinkOf returns the receiver of the reports from inst's source. It is empty for an unknown source.
func (inv *Inventory) sinkOf(inst registry.Instance) *sourceSink {
	for _, s := range inv.sinks {
		if s.name == inst.Source {
			return s
		}
	}
	return &sourceSink{}
}

// Restore registers an instance loaded from the store, without calling OnChange.
func (inv *Inventory) Restore(x registry.Instance, nowTick int64) registry.Instance {
	state, traits := inv.instances.ensure(x.ID), inv.sinkOf(x).traits
	state.renewedAt, state.awaitingReport = nowTick+1, traits.Deployed || traits.Orchestrated()
	inv.changedServices[x.Service] = true
	if traits.Deployed && slices.Contains(inv.cfg.Deployments.StoppingSlots(x.Service), x.Slot) {
		x.Terminating, inv.plannedStops[x.ID] = true, plannedStop{since: nowTick, evicted: true}
	}
	inv.reg.Put(x)
	return x
}

// Start runs each source in a goroutine of group until ctx ends, and returns when all have started.
func (inv *Inventory) Start(ctx context.Context, group *sync.WaitGroup) {
	for i, s := range inv.sinks {
		group.Go(func() { inv.cfg.Sources[i].Run(ctx, s) })
		<-s.started
	}
	inv.Refresh(false)
	inv.cfg.Lock.Lock()
	defer inv.cfg.Lock.Unlock()
	inv.incomplete = map[string]bool{}
	for _, sc := range inv.unsyncedScopes() {
		for _, i := range sc.instances() {
			if x, stored := inv.reg.Get(i.ID); sc.contains(x) {
				inv.instances.ensure(i.ID).awaitingReport = false
			} else if !stored && i.Listening {
				inv.incomplete[i.Service] = true
			}
		}
	}
}

// Refresh asks the sources for current instance lists. isTick is true for the once-per-second call.
func (inv *Inventory) Refresh(isTick bool) {
	for _, s := range inv.sinks {
		if s.refresh != nil {
			s.refresh(isTick)
		}
	}
}

// RefreshExits asks either the sources of deployed instances or the others for current instance lists.
func (inv *Inventory) RefreshExits(deployed bool) {
	for _, s := range inv.sinks {
		if s.refresh != nil && s.traits.Deployed == deployed {
			s.refresh(false)
		}
	}
}

// Tick updates the registry from the sources' instance lists that have changed. For unchanged lists,
// it resubmits the instances' readiness so that it does not become stale. It releases Config.Lock
// regularly, so that a mass change does not delay other callers.
func (inv *Inventory) Tick() {
	now := inv.cfg.Eval.Now() + 1
	inv.endPlannedStops(now)
	for _, s := range inv.sinks {
		inv.markExcludedGone(s)
		for _, sc := range s.scopes {
			if sc.isSynced() {
				inv.readiness.resubmit(sc)
			}
		}
	}
	for i, sc := range inv.unsyncedScopes() {
		current := inv.sinkOf(registry.Instance{Source: sc.source}).scopes[sc.name] == sc
		if current && !sc.listing.Partial {
			inv.applyListing(sc, now)
		}
		if (i+1)%listsPerLock == 0 {
			inv.cfg.Lock.Unlock()
			inv.cfg.Lock.Lock()
		}
	}
	inv.incomplete = nil
	inv.removeExited(now)
}

// endPlannedStops cancels the planned stops that have expired, or whose slots the controller has taken back.
func (inv *Inventory) endPlannedStops(nowTick int64) {
	current := map[string][]string{} // sorted slots by service
	for id, stop := range inv.plannedStops {
		x, known := inv.reg.Get(id)
		if !known || nowTick-stop.since > PlannedStopTicks {
			inv.CancelStop(x.Service, id)
			continue
		}
		if _, read := current[x.Service]; !read {
			current[x.Service] = slices.Sorted(slices.Values(inv.cfg.Deployments.CurrentSlots(x.Service)))
		}
		if _, isCurrent := slices.BinarySearch(current[x.Service], x.Slot); !isCurrent {
			inv.plannedStops[id] = plannedStop{since: stop.since, evicted: true}
		} else if stop.evicted {
			inv.CancelStop(x.Service, id)
		}
	}
}

// ApplyOrchestratorListings applies orchestrators' changed lists without waiting for the next tick,
// because an orchestrator does not wait for clients before it stops an instance.
func (inv *Inventory) ApplyOrchestratorListings() {
	for _, s := range inv.orchestrators {
		for _, sc := range s.scopes {
			if !sc.isSynced() && !sc.listing.Partial {
				inv.applyListing(sc, inv.cfg.Eval.Now()+1)
			}
		}
	}
}

// DistrustClosedPorts marks the ephemeral instances whose ports are closed while their orchestrator cannot
// be read. The next current listing clears the mark. It returns the services that have ephemeral instances
// in such a source.
func (inv *Inventory) DistrustClosedPorts() (unconfirmed map[string]bool) {
	unconfirmed = map[string]bool{}
	var closed []registry.Instance
	for _, s := range inv.orchestrators {
		for name := range inv.reg.Scopes(s.name) {
			if sc := s.scopes[name]; sc != nil && sc.listing.ReadinessCurrent {
				continue
			}
			for _, x := range inv.reg.InScope(s.name, name) {
				if !x.Ephemeral || x.Gone {
					continue
				}
				unconfirmed[x.Service] = true
				if state := inv.cfg.Eval.State(x.NumericID); state != nil && !x.Distrusted && state.PortClosed(inv.cfg.Eval.Now()) {
					closed = append(closed, x)
				}
			}
		}
	}
	for _, x := range closed {
		x.Distrusted = true
		inv.put(x)
	}
	return unconfirmed
}

// markExcludedGone marks all instances on revoked or retired hosts as gone.
func (inv *Inventory) markExcludedGone(s *sourceSink) {
	for name := range inv.reg.Scopes(s.name) {
		if !s.isExcludedHost(name) {
			continue
		}
		delete(s.scopes, name)
		for _, x := range inv.reg.InScope(s.name, name) {
			if !x.Gone {
				x.Gone = true
				inv.put(x)
			}
		}
	}
}

// removeExited deletes exited instances ExitedRetentionTicks after their source stops reporting them.
func (inv *Inventory) removeExited(nowTick int64) {
	for _, x := range inv.reg.Gone() {
		state, sc := inv.instances.ensure(x.ID), inv.sinkOf(x).scopes[x.Scope]
		switch {
		case sc != nil && sc.lists(x.ID):
			state.unlistedAt = 0
		case state.unlistedAt == 0:
			state.unlistedAt = nowTick
		case nowTick-state.unlistedAt >= ExitedRetentionTicks:
			inv.reg.Remove(x.ID)
			delete(inv.instances, x.ID)
			inv.changedServices[x.Service] = true
			inv.cfg.OnRemove(x)
		}
	}
}

// put adds or updates an instance in the registry and calls OnChange.
func (inv *Inventory) put(x registry.Instance) {
	x, _ = inv.reg.Put(x)
	inv.changedServices[x.Service] = true
	if !x.Gone {
		inv.instances.ensure(x.ID).unlistedAt = 0
	}
	inv.Invalidate(x)
	inv.cfg.OnChange(x)
}

// Invalidate makes the next tick reprocess inst.
// Call it when a setting that affects it changes, such as the health contract.
func (inv *Inventory) Invalidate(inst registry.Instance) {
	if sc := inv.sinkOf(inst).scopes[inst.Scope]; sc != nil && sc.summary != nil {
		if sc.invalid == nil {
			sc.invalid = map[string]bool{}
		}
		sc.invalid[inst.ID] = true
	}
}

// NewlyExited returns the instances that a source has reported as exited since the last call, but that
// the registry still has running. That includes those that a host omits because they have exited.
func (inv *Inventory) NewlyExited() (out []registry.Instance) {
	for _, sc := range inv.unchecked {
		sc.unchecked = false
		add := func(id string, exited func(registry.Instance) bool) {
			if x, _ := inv.reg.Get(id); !x.Gone && sc.contains(x) && exited(x) {
				x.Gone, x.Listening = true, false
				out = append(out, x)
			}
		}
		instances := sc.instances()
		for i := range instances {
			if instances[i].Gone {
				add(instances[i].ID, func(registry.Instance) bool { return true })
			}
		}
		if sc.deployed && sc.summary != nil && sc.listing.ExitExpected != nil {
			_, omitted := sc.changes()
			for _, id := range omitted {
				add(id, sc.listing.ExitExpected)
			}
		}
	}
	inv.unchecked = nil
	slices.SortStableFunc(out, func(a, b registry.Instance) int { return cmp.Compare(a.Scope, b.Scope) })
	return out
}

// PlanStop marks an instance as terminating before it is stopped. After PlannedStopTicks, the state
// reported by its source applies again. It returns false if the instance is unknown, has exited or is
// already terminating.
func (inv *Inventory) PlanStop(service, id string) bool {
	x, known := inv.reg.Get(id)
	if !known || x.Service != service {
		return false
	}
	inv.plannedStops[id] = plannedStop{since: inv.cfg.Eval.Now(), evicted: inv.plannedStops[id].evicted}
	inv.Invalidate(x)
	return inv.markTerminating(x)
}

// CancelStop undoes [Inventory.PlanStop]. The state reported by the instance's source applies from the next tick.
func (inv *Inventory) CancelStop(service, id string) {
	if x, _ := inv.reg.Get(id); x.Service == service && inv.StopPlanned(id) {
		inv.Invalidate(x)
		delete(inv.plannedStops, id)
	}
}

// StopPlanned reports whether the instance with the given ID is withdrawn by [Inventory.PlanStop].
func (inv *Inventory) StopPlanned(id string) bool {
	_, planned := inv.plannedStops[id]
	return planned
}

// ApplyRoute marks the instances that a new route bars from traffic as terminating, even if their
// host is unreachable.
func (inv *Inventory) ApplyRoute(route routing.Route) {
	for _, x := range inv.reg.ByService(route.Service) {
		inv.Invalidate(x)
		if route.IsRevoked(x.Slot) {
			inv.markTerminating(x)
		}
	}
}

// markTerminating marks a running instance as terminating, and reports whether that is a change.
func (inv *Inventory) markTerminating(x registry.Instance) bool {
	if x.Gone || x.Terminating {
		return false
	}
	x.Terminating = true
	inv.put(x)
	return true
}

// AwaitsReports reports whether any of a service's instances was loaded from the store and has not
// yet been reported to this leader, or was reported at Start and will be registered by the first Tick.
func (inv *Inventory) AwaitsReports(service string) bool {
	if inv.incomplete[service] {
		return true
	}
	for x := range inv.reg.InService(service) {
		if !x.Gone && inv.instances.ensure(x.ID).awaitingReport {
			return true
		}
	}
	return false
}

// Unresolved returns an error for each DNS name among a service's static endpoints whose last lookup failed.
func (inv *Inventory) Unresolved(service string) []error {
	if sc := inv.sinkOf(registry.Instance{Source: registry.Static}).scopes[service]; sc != nil {
		return sc.listing.Unresolved
	}
	return nil
}

// EmptyServices returns the services that some orchestrator lists without instances. A value is true if
// all of those have scaled the service to zero on purpose.
func (inv *Inventory) EmptyServices() (scaledToZero map[string]bool) {
	scaledToZero = map[string]bool{}
	for _, s := range inv.orchestrators {
		for name, sc := range s.scopes {
			if _, service, ok := strings.Cut(name, "/"); ok && len(sc.instances()) == 0 {
				others, seen := scaledToZero[service]
				scaledToZero[service] = sc.listing.ScaledToZero && (others || !seen)
			}
		}
	}
	return scaledToZero
}

// TakeExternalRevisions returns the sorted revisions of the services that Fairlead does not deploy. It
// covers only services whose instances have changed since the last call.
func (inv *Inventory) TakeExternalRevisions() map[string][]string {
	out := map[string][]string{}
	for name := range inv.changedServices {
		for _, s := range inv.sinks {
			if !s.traits.Deployed {
				out[name] = slices.AppendSeq(out[name], inv.reg.Revisions(name, s.name))
			}
		}
		slices.Sort(out[name])
		if out[name] = slices.Compact(out[name]); len(out[name]) == 0 {
			delete(out, name)
		} else if inv.cfg.Deployments.HasService(name) && !inv.cfg.Declarations().Sources[name].External() {
			delete(out, name)
			continue // check again when the deployed service has been deleted
		}
		delete(inv.changedServices, name)
	}
	return out
}

// withGroup returns x in the group that its service's sources give it. Static sources and orchestrators
// propose one. If that is no longer listed, because the orchestrator cannot be read, the instance stays in
// use with the source of its kind that has the most traffic.
func (inv *Inventory) withGroup(x registry.Instance) registry.Instance {
	declared := inv.cfg.Declarations()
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
	for _, x := range inv.reg.ByService(service) {
		if next := inv.withGroup(x); next != x {
			inv.put(next)
			unlisted = unlisted || next.Group == registry.Unlisted
		}
	}
	if unlisted {
		inv.cfg.Eval.ConfirmRemoval(service)
	}
}
