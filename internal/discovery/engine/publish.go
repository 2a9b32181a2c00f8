package engine

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
)

// servicesPerLock is how many services a loop handles before it releases the lock. On a busy leader, taking
// it again means waiting for every other runnable goroutine, which takes much longer than one service.
const servicesPerLock = 32

// viewPublisher decides when changed views are published, and delays non-urgent ones under load.
type viewPublisher struct {
	mu            sync.Locker // shared with the engine's other components
	views         Publisher
	announceDelay func(window time.Duration, reason string) // reports delays caused by overload
	eval          *evaluate.Evaluator
	services      serviceMap
	log           *slog.Logger
	records       *history.Writer
	gate          firstViewGate
	onPublish     func(service string, p evaluate.PublishResult)
	retry         func() // requests another call to publish

	startedAt         time.Time
	pending           slo.DeferredChanges // services with delayed changes
	pacer             slo.Pacer
	held              map[string]int  // number of verdict changes that are being stored, by service
	overdue           map[string]bool // services whose batched changes were due while they were held
	zoneLimits        map[string]int  // as of the last publication
	hasDirectory      bool            // one has been published in this term
	routesSequence    uint64          // store sequence of the latest routes received
	publishedSequence uint64          // routesSequence as of the last publication
}

// hold keeps the views of the records' services from being published until release, so that one goroutine
// does not publish a change that another is still storing. The caller holds vp.mu for both.
func (vp *viewPublisher) hold(records []history.Record) {
	for i := range records {
		vp.held[records[i].Service]++
	}
}

func (vp *viewPublisher) release(records []history.Record) {
	for i := range records {
		name := records[i].Service
		if vp.held[name]--; vp.held[name] == 0 {
			delete(vp.held, name)
		}
	}
}

// storeAndRelease stores verdict changes, unless the store is slow, and then lets their views be published.
func (vp *viewPublisher) storeAndRelease(ctx context.Context, records []history.Record) {
	vp.records.QueueAndWait(ctx, records)
	vp.mu.Lock()
	defer vp.mu.Unlock()
	vp.release(records)
}

// publish sends changed views to subscribers, and reports whether a route table change took effect.
// Urgent changes are always sent. Batched changes are sent when due, and only if onTick is set. Only the
// tick loop may call it.
func (vp *viewPublisher) publish(onTick bool) (routesApplied bool) {
	vp.mu.Lock()
	routesApplied, vp.publishedSequence = vp.publishedSequence != vp.routesSequence, vp.routesSequence
	for _, name := range vp.pending.Services() {
		if vp.due(name, onTick) {
			vp.eval.MarkDirty(name)
		}
	}
	dirty := vp.eval.Dirty()
	vp.mu.Unlock()
	complete := true
	for names := range slices.Chunk(dirty, servicesPerLock) {
		vp.mu.Lock()
		for _, name := range names {
			applied, held := vp.publishService(name, onTick)
			routesApplied, complete = routesApplied || applied, complete && !held
		}
		vp.mu.Unlock()
	}
	if vp.publishDirectory(onTick); !complete {
		vp.retry()
		return routesApplied
	}
	vp.mu.Lock()
	defer vp.mu.Unlock()
	vp.zoneLimits = vp.eval.ZoneLimits()
	return routesApplied
}

// publishDirectory sends the list of services if it has changed, because a new name must resolve as soon as its
// deploy has ended. A new leader first publishes the services, so that the list omits none.
func (vp *viewPublisher) publishDirectory(onTick bool) {
	vp.mu.Lock()
	defer vp.mu.Unlock()
	if !onTick && (!vp.hasDirectory || vp.eval.Shedding) || vp.isSettling() && len(vp.eval.Dirty()) > 0 {
		return
	}
	if v := vp.eval.PublishDirectory(); v != nil {
		vp.views.Publish(v, viewdiff.Adds)
		vp.hasDirectory = true
	}
}

// due reports whether a service's batched changes must be published now. Route changes wait only under
// overload, because rollouts depend on them.
func (vp *viewPublisher) due(name string, onTick bool) bool {
	return onTick && vp.pending.Due(name, time.Since(vp.startedAt), vp.pacer.Window()) || vp.overdue[name] ||
		vp.services.get(name).routePending && !vp.eval.Shedding
}

// publishService sends one service's view if it has changed, unless it is held. The caller holds vp.mu.
func (vp *viewPublisher) publishService(name string, onTick bool) (routeApplied, held bool) {
	due := vp.due(name, onTick)
	if vp.held[name] > 0 {
		vp.overdue[name] = due
		return false, true
	}
	if delete(vp.overdue, name); vp.gate.defers(name, vp.isSettling()) || !vp.eval.TakeIfDirty(name) && !onTick {
		return false, false
	}
	p := vp.eval.Publish(name, due)
	if p.Changed {
		vp.views.Publish(p.View, p.Kind)
	}
	if p.Deferred {
		vp.pending.Add(name, time.Since(vp.startedAt))
	} else {
		vp.pending.Done(name)
		routeApplied, vp.services.get(name).routePending = vp.services.get(name).routePending, false
	}
	vp.onPublish(name, p)
	return routeApplied, false
}

// adjustBatchWindow sets how long non-urgent changes are batched, and notifies subscribers of overload.
func (vp *viewPublisher) adjustBatchWindow(load slo.Load) {
	vp.mu.Lock()
	_, before := vp.pacer.Shedding()
	vp.pacer.Adjust(load)
	reason, shedding := vp.pacer.Shedding()
	window := vp.pacer.Window()
	vp.eval.Shedding = shedding
	vp.mu.Unlock()
	switch {
	case shedding && !before:
		vp.log.Warn("control plane is overloaded; delaying endpoint additions and planned removals", "reason", reason)
	case before && !shedding:
		vp.log.Info("control plane has recovered from overload; endpoint updates are no longer delayed")
	}
	if !shedding {
		window = 0
	}
	if shedding || before {
		vp.announceDelay(window, reason)
	}
}

// ViewReflects reports whether a service's published view includes all route changes up to the given
// store commit. If not, it gives the reason.
func (e *Engine) ViewReflects(service string, commit uint64) (reason string, ok bool) {
	t := e.currentLeaderState()
	if t == nil {
		return "discovery is still starting", false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, shed := t.publisher.pacer.Shedding()
	switch {
	case t.publisher.routesSequence < commit:
		return "discovery has not received the routes yet", false
	case t.eval.View(service) == nil:
		return "no instance of the routed revisions is registered", false
	case t.services.get(service).routePending && shed:
		return "the control plane is overloaded and is delaying endpoint additions", false
	case t.services.get(service).routePending:
		return "the endpoint update is about to be published", false
	}
	return "", true
}

// Withdraw removes instances from the view so that they can be stopped once clients acknowledge it.
// Overload can delay the removal. A withdrawal expires unless the call is repeated.
func (e *Engine) Withdraw(service string, instances []string) {
	e.withLeaderState(func(t *leaderState) {
		for _, id := range instances {
			if t.inventory.PlanStop(service, id) {
				t.services.get(service).routePending = true
				t.requestFlush()
			}
		}
	})
}

// Reinstate undoes [Engine.Withdraw] for an instance that is to keep running.
func (e *Engine) Reinstate(service, instance string) {
	e.withLeaderState(func(t *leaderState) { t.inventory.CancelStop(service, instance) })
}

// StaleCallers returns the callers whose cached views may still route to one of the instances.
func (e *Engine) StaleCallers(service string, instances []string) routing.StaleCallers {
	if e.currentLeaderState() == nil { // no views are being sent
		return routing.StaleCallers{Reason: "discovery, which is still starting"}
	}
	return e.cfg.Acks.StaleCallers(service, instances)
}

// confirmTimeout is how long a new leader waits, after loading its state, for sources to confirm the
// instances in the store. After that they are published, since an unreachable host may still run them.
const confirmTimeout = 5 * time.Second

// firstViewGate decides whether a new leader must wait before it first publishes a service's endpoints.
// The store can be older than clients' caches, and list instances that stopped long ago.
type firstViewGate struct {
	leader    Deployments
	reg       *registry.Registry
	eval      *evaluate.Evaluator
	inventory *inventory.Inventory
	services  serviceMap
	failover  *failoverTracker
}

func (g firstViewGate) defers(name string, settling bool) bool {
	if g.eval.View(name) != nil {
		return false
	}
	s := g.services.get(name)
	if s.awaitsSources || !s.routed && g.leader.HasService(name) && (settling || !s.sources.External()) {
		return true // the controller has no route yet, or withholds it
	}
	if !settling {
		return false
	}
	if g.leader.HasInstancesOnExcludedHosts(name) && g.reg.CountInService(name) == 0 {
		return true // a host may yet report replacements that the store lacks
	}
	return g.inventory.AwaitsReports(name) || g.awaitsFirstVerdict(name) || g.lacksInstances(name) || g.failover.awaitsEvidence(name)
}

// lacksInstances reports whether a routed revision has had fewer ready instances than it should have. The
// previous leader may have put the others in rotation without being able to store them, and their hosts
// may not have reconnected yet.
func (g firstViewGate) lacksInstances(name string) bool {
	ready := map[string]int{} // by revision
	for x := range g.reg.InService(name) {
		if x.EverReady && !x.Gone {
			ready[x.Revision]++
		}
	}
	return slices.ContainsFunc(g.services.get(name).route.Splits, func(s routing.Split) bool {
		desired, _, _ := g.leader.InstanceCounts(name, s.Revision)
		return ready[s.Revision] < desired
	})
}

// awaitsFirstVerdict reports whether a service has a listening instance that has not been evaluated yet.
// The previous leader may have put it in rotation without being able to store that. Static instances
// need no verdict while no other is ready, because they all serve until then.
func (g firstViewGate) awaitsFirstVerdict(name string) bool {
	anyReady, anyStatic := false, false
	for x := range g.reg.InService(name) {
		if !x.Listening || x.Gone || x.Terminating {
			continue
		}
		switch s := g.eval.State(x.NumericID); {
		case s == nil:
		case s.Ready || s.Verdict != eligibility.Unknown:
			anyReady = anyReady || s.Ready
		case x.Source == registry.Static && s.HealthySince != 0:
			anyStatic = true
		default:
			return true
		}
	}
	return anyReady && anyStatic
}

// isSettling reports whether this leader is so new that sources may not have reported yet.
func (vp *viewPublisher) isSettling() bool { return time.Since(vp.startedAt) < confirmTimeout }
