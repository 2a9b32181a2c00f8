package engine

import (
	"time"

	"golang.org/x/time/rate"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/view"
)

// viewPublisher decides when a shard's changed views are published, and delays non-urgent ones under load.
type viewPublisher struct {
	*shard
	pending slo.DeferredChanges // services with delayed changes
	// routeTurns admits route changes during overload.
	routeTurns *rate.Limiter
}

// An overloaded shard still publishes a few route changes at once, so that a single deploy or rollback is not held up. Any
// more wait for their service's batch, which slows down a mass deploy.
const (
	routeTurnInterval = 2 * time.Second
	routeTurnBurst    = 4
)

func newViewPublisher(sh *shard) viewPublisher {
	return viewPublisher{shard: sh, routeTurns: rate.NewLimiter(rate.Every(routeTurnInterval), routeTurnBurst)}
}

// routeChange says whether a service's view reflects its latest route and planned stops.
type routeChange int

const (
	routePublished routeChange = iota
	routeQueued
	routeAdmitted // the next view includes it
)

func (s *serviceState) queueRouteChange() { s.routeChange = max(s.routeChange, routeQueued) }

// admitRouteChange lets a service's queued route change be published, unless that has to wait because of overload.
func (vp *viewPublisher) admitRouteChange(name string) {
	if s := vp.services.get(name); s.routeChange == routeQueued && (!vp.eval.Shedding || vp.routeTurns.Allow()) {
		s.routeChange = routeAdmitted
	}
}

// publish sends changed views to subscribers, and returns their number. Urgent changes are always sent. Batched
// changes are sent when due, and only if onTick is set.
func (vp *viewPublisher) publish(onTick bool) (views int) {
	vp.eval.Shedding = vp.pace.Load().shedding
	for _, name := range vp.pending.Services() {
		if vp.admitRouteChange(name); vp.due(name, onTick) {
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

// due reports whether a service's batched changes must be published now.
func (vp *viewPublisher) due(name string, onTick bool) bool {
	return onTick && vp.pending.Due(name, time.Since(vp.startedAt), vp.pace.Load().window) ||
		vp.services.get(name).routeChange == routeAdmitted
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
	vp.admitRouteChange(name)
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
	routeApplied := s.routeChange != routePublished && !p.Deferred
	if routeApplied {
		s.routeChange = routePublished
	}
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
				sh.services[service].queueRouteChange()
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
