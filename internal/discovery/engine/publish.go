package engine

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// viewPublisher decides when a shard's changed views are published, and delays non-urgent ones under load.
type viewPublisher struct {
	*shard
	pending slo.DeferredChanges // services with delayed changes
}

// publish sends changed views to subscribers, and returns their number. Urgent changes are always sent. Batched
// changes are sent when due, and only if onTick is set.
func (vp *viewPublisher) publish(onTick bool) (views int) {
	vp.eval.Shedding = vp.pace.Load().shedding
	for _, name := range vp.pending.Services() {
		if vp.due(name, onTick) {
			vp.eval.MarkDirty(name)
		}
	}
	for _, name := range vp.eval.Dirty() {
		if vp.keepRunning(); vp.publishService(name, onTick) {
			views++
		}
	}
	vp.awaitsViews.Store(len(vp.eval.Dirty()) > 0)
	return views
}

// due reports whether a service's batched changes must be published now. Route changes wait only under
// overload, because rollouts depend on them.
func (vp *viewPublisher) due(name string, onTick bool) bool {
	return onTick && vp.pending.Due(name, time.Since(vp.startedAt), vp.pace.Load().window) ||
		vp.services.get(name).routePending && !vp.eval.Shedding
}

// publishService sends one service's view if it has changed, and reports whether it has.
func (vp *viewPublisher) publishService(name string, onTick bool) bool {
	// The tick that follows a change of sources publishes the instances' new groups together with their shares.
	if vp.redeclared[name] && !onTick || (firstViewGate{vp.shard}).defers(name) {
		if vp.eval.View(name) == nil && vp.leader.IsWithheld(name) { // clients drop a service that the directory omits
			vp.directory.Set(name, &view.Service{Name: name, Attributes: vp.eval.Attributes(name)})
		}
		return false
	}
	vp.eval.TakeIfDirty(name)
	first := vp.eval.View(name) == nil
	p, s := vp.eval.Publish(name, vp.due(name, onTick)), vp.services.get(name)
	if kind := p.Kind; first && p.Changed && vp.checkRevisionShares(name, s) { // the previous leader has bypassed them too
		p = vp.eval.Publish(name, true)
		p.Changed, p.Kind = true, p.Kind|kind
	}
	if p.Changed {
		vp.engine.cfg.Publisher.Publish(p.View, p.Kind)
		vp.directory.Set(name, p.View)
		vp.trackTombstone(name, p.View)
	}
	if p.Deferred {
		vp.pending.Add(name, time.Since(vp.startedAt))
	} else {
		vp.pending.Done(name)
	}
	routeApplied := s.routePending && !p.Deferred
	s.routePending = s.routePending && !routeApplied
	vp.latency.recordPublished(name, p.Changed, time.Now())
	vp.updateHealthAlerts(name, p)
	if vp.summarize(name); routeApplied {
		vp.hasChanges.Store(true)
	}
	return p.Changed
}

// pace says how long non-urgent changes are batched. It is immutable.
type pace struct {
	window   time.Duration
	shedding bool   // the window is longer than usual, because of overload
	cause    string // of the overload
	episodes uint64 // times that overload has begun
}

// adjustPace sets how long non-urgent changes are batched, and notifies subscribers of overload.
func (ls *leaderState) adjustPace(load slo.Load) {
	ls.pacer.Adjust(load)
	next := &pace{window: ls.pacer.Window(), episodes: ls.pacer.OverloadCount()}
	next.cause, next.shedding = ls.pacer.Shedding()
	switch before := ls.pace.Swap(next).shedding; {
	case next.shedding:
		if ls.engine.cfg.Acks.SetShedding(next.window, next.cause); !before {
			ls.log.Warn("control plane is overloaded; delaying endpoint additions and planned removals", "reason", next.cause)
		}
	case before:
		ls.engine.cfg.Acks.SetShedding(0, next.cause)
		ls.log.Info("control plane has recovered from overload; endpoint updates are no longer delayed")
	}
}

// ViewReflects reports whether a service's published view includes all route changes up to the given
// store commit. If not, it gives the reason.
func (e *Engine) ViewReflects(service string, commit uint64) (reason string, ok bool) {
	t := e.currentLeaderState()
	if t == nil {
		return "discovery is still starting", false
	}
	if t.routesSequence.Load() < commit {
		return "discovery has not received the routes yet", false
	}
	switch s := t.summaries.get(service); {
	case s.view == nil:
		return "no instance of the routed revisions is registered", false
	case s.routePending && t.pace.Load().shedding:
		return "the control plane is overloaded and is delaying endpoint additions", false
	case s.routePending:
		return "the endpoint update is about to be published", false
	}
	return "", true
}

// Withdraw removes instances from the view so that they can be stopped once clients acknowledge it.
// Overload can delay the removal. A withdrawal expires unless the call is repeated.
func (e *Engine) Withdraw(service string, instances []string) {
	e.command(service, func(sh *shard) {
		for _, id := range instances {
			if sh.inventory.PlanStop(service, id) {
				sh.services[service].routePending = true
				sh.requestFlush()
			}
		}
		sh.summarize(service)
	})
}

// Reinstate undoes [Engine.Withdraw] for an instance that is to keep running.
func (e *Engine) Reinstate(service, instance string) {
	e.command(service, func(sh *shard) { sh.inventory.CancelStop(service, instance) })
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

// The wait continues while hosts keep arriving, for arrivalTicks after the last, and until their instances have been
// probed, up to maxConfirmTicks. It counts ticks, because a leader that is short of CPU time needs longer for all that.
const (
	arrivalTicks    = 3
	maxConfirmTicks = 20
)

// arrivals tracks how long ago hosts last sent their first report to a new leader.
type arrivals struct {
	count      atomic.Int64 // the last result of [inventory.Feed.Arrivals]
	quietTicks atomic.Int64 // finished since that grew
	ticks      atomic.Int64 // finished in this term
	unprobedAt atomic.Int64 // the last of them after which an instance awaited its first probe
	settled    atomic.Bool
}

// endTick must be called after each tick, with the number of hosts that had reported before it.
func (a *arrivals) endTick(count int64) {
	if a.count.Swap(count) != count {
		a.quietTicks.Store(0)
	}
	a.quietTicks.Add(1)
	a.ticks.Add(1)
}

// isSettling reports whether this leader is so new that sources may not have reported yet.
func (s *shared) isSettling() bool {
	a := &s.arrivals
	if a.settled.Load() {
		return false
	}
	arriving := s.feed.Arrivals() != a.count.Load() || a.quietTicks.Load() < arrivalTicks || a.unprobedAt.Load() >= a.ticks.Load()
	if time.Since(s.startedAt) < confirmTimeout || arriving && a.ticks.Load() < maxConfirmTicks {
		return true
	}
	a.settled.Store(true)
	return false
}

// noteUnprobed prolongs a new leader's wait if an instance that was ready when the last host arrived still awaits its
// first probe. Probers may reconnect later than hosts. It is called after each tick's verdicts.
func (sh *shard) noteUnprobed() {
	a := &sh.arrivals
	if a.settled.Load() {
		return
	}
	lastArrival := sh.eval.Now() - a.quietTicks.Load()
	for name := range sh.services {
		for x := range sh.eval.Health(name).Records {
			if s := sh.eval.State(x.NumericID); s.Rule == eligibility.Starting &&
				x.Source == registry.Host && s.HealthySince != 0 && s.HealthySince <= lastArrival {
				a.unprobedAt.Store(a.ticks.Load() + 1)
				return
			}
		}
	}
}

// firstViewGate decides whether a new leader must wait before it first publishes a service's endpoints.
// The store can be older than clients' caches, and list instances that stopped long ago.
type firstViewGate struct{ *shard }

func (g firstViewGate) defers(name string) bool {
	settling := g.isSettling()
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
	if g.leader.HasInstancesOnExcludedHosts(name) && g.eval.Health(name).Len() == 0 {
		return true // a host may yet report replacements that the store lacks
	}
	for range g.inventory.Unreported(name) {
		return true
	}
	return g.awaitsFirstVerdict(name) || g.lacksInstances(name) || g.failover.awaitsEvidence(name)
}

// lacksInstances reports whether a routed revision has had fewer ready instances than it should have. The
// previous leader may have put the others in rotation without being able to store them, and their hosts
// may not have reconnected yet.
func (g firstViewGate) lacksInstances(name string) bool {
	ready := map[string]int{} // by revision
	for x := range g.eval.Health(name).Records {
		if x.EverReady && !x.Gone {
			ready[x.Revision]++
		}
	}
	return slices.ContainsFunc(g.services.get(name).route.Splits, func(s routing.Split) bool {
		desired, _, _ := g.leader.InstanceCounts(name, s.Revision)
		return ready[s.Revision] < desired && !s.Role().Replaced()
	})
}

// awaitsFirstVerdict reports whether a service has a listening instance that has not been evaluated yet.
// The previous leader may have put it in rotation without being able to store that. Static instances
// need no verdict while no other is ready, because they all serve until then.
func (g firstViewGate) awaitsFirstVerdict(name string) bool {
	anyReady, anyStatic := false, false
	for x := range g.eval.Health(name).Records {
		if !x.Listening || x.Gone || x.Terminating {
			continue
		}
		switch s := g.eval.State(x.NumericID); {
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

const (
	// probeUnreportedTicks leaves time for a probe and its confirmation before confirmTimeout.
	probeUnreportedTicks = 3
	maxUnreportedProbes  = 500 // per shard; more instances than that are not reported for some other reason
)

// probeUnreported checks the stored instances that no source has confirmed, before they are published. The previous
// leader may have withdrawn one just before it failed, without storing that.
func (sh *shard) probeUnreported() {
	var unreported []*registry.Instance
	for name := range sh.services {
		unreported = slices.AppendSeq(unreported, sh.inventory.Unreported(name))
	}
	for i := 0; i < len(unreported) && len(unreported) <= maxUnreportedProbes; i++ {
		sh.probes.ProbeNow(unreported[i].NumericID)
	}
}
