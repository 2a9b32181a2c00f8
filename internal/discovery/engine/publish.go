package engine

import (
	"log/slog"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// viewPublisher decides when changed views are published, and delays non-urgent ones under load.
type viewPublisher struct {
	mu             sync.Locker // the term's
	views          Publisher
	shed           func(window time.Duration, reason string) // announces delays caused by overload
	eval           *evaluate.Evaluator
	services       serviceMap
	log            *slog.Logger
	deferFirstView func(service string) bool // reports whether the first view must wait
	onPublish      func(service string, p evaluate.Published)

	startedAt         time.Time
	pending           slo.Deferred // services with delayed changes
	pacer             slo.Pacer
	routesAt          uint64 // sequence of the routes in the evaluator
	publishedRoutesAt uint64 // routesAt as of the last publication
}

// publish sends changed endpoint lists (views) to subscribers, and reports whether they include a
// route change. Urgent changes go at once; others wait for the once-per-second call (onTick) at which
// they are due. Route changes wait only under overload, because rollouts depend on them.
func (vp *viewPublisher) publish(onTick bool) (routesApplied bool) {
	vp.mu.Lock()
	defer vp.mu.Unlock()
	routesApplied, vp.publishedRoutesAt = vp.publishedRoutesAt != vp.routesAt, vp.routesAt
	now, window := time.Since(vp.startedAt), vp.pacer.Window()
	due := func(name string) bool {
		return onTick && vp.pending.Due(name, now, window) || vp.services.get(name).routePending && !vp.eval.Shedding
	}
	for _, name := range vp.pending.Waiting() {
		if due(name) {
			vp.eval.Touch(name)
		}
	}
	for _, name := range vp.eval.Touched() {
		if vp.deferFirstView(name) {
			vp.eval.Touch(name) // retry at the next publication
			continue
		}
		p := vp.eval.Publish(name, due(name))
		if p.Changed {
			vp.views.Publish(p.View, p.Kind)
		}
		if p.Deferred {
			vp.pending.Add(name, now)
		} else {
			vp.pending.Done(name)
			routesApplied = routesApplied || vp.services.get(name).routePending
			vp.services.get(name).routePending = false
		}
		vp.onPublish(name, p)
	}
	return routesApplied
}

// adjustWindow sets how long non-urgent changes are batched, and notifies subscribers of overload.
func (vp *viewPublisher) adjustWindow(load slo.Load) {
	vp.mu.Lock()
	_, before := vp.pacer.Shedding()
	vp.pacer.Step(load)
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
		vp.shed(window, reason)
	}
}

// ViewReflects reports whether a service's published view reflects its routes as of the given store
// commit or later, and gives the reason if not.
func (e *Engine) ViewReflects(service string, commit uint64) (reason string, ok bool) {
	t := e.currentTerm()
	if t == nil {
		return "discovery is still starting", false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, shed := t.publisher.pacer.Shedding()
	switch {
	case t.publisher.routesAt < commit:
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

// Withdraw marks instances as terminating, which removes them from the view immediately unless the
// publisher is overloaded. The controller stops them after callers acknowledge that view. Calling it
// again extends the withdrawal.
func (e *Engine) Withdraw(service string, instances []string) {
	e.withTerm(func(t *term) {
		for _, id := range instances {
			if t.inventory.Withdraw(service, id) {
				t.services.get(service).routePending = true
				t.requestFlush()
			}
		}
	})
}

// MayPick returns the callers whose cached views may still route to one of the instances.
func (e *Engine) MayPick(service string, instances []string) routing.StaleCallers {
	if e.currentTerm() == nil { // no views are being sent
		return routing.StaleCallers{Reason: "discovery, which is still starting"}
	}
	return e.cfg.Acks.StaleCallers(service, instances)
}

// confirmTimeout is how long a new leader waits for hosts to confirm the instances in the store.
// After that the stored instances are published, since an unreachable host may still run them.
const confirmTimeout = 5 * time.Second

// deferFirstView reports whether a new leader must wait before it first publishes a service's
// endpoints. The store can be older than clients' caches, and list instances that stopped long ago.
func (t *term) deferFirstView(name string) bool {
	if t.eval.View(name) != nil {
		return false
	}
	if !t.services.get(name).routed {
		return t.leader.HasService(name) // the controller has no route yet, or withholds it
	}
	if time.Since(t.publisher.startedAt) >= confirmTimeout {
		return false
	}
	if t.leader.Evicted(name) && len(t.reg.ByService(name)) == 0 {
		return true // a host may yet report replacements that the store lacks
	}
	return t.inventory.Unconfirmed(name)
}
