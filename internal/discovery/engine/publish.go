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
	mu        sync.Locker // the term's
	views     Publisher
	shed      func(window time.Duration, why string)
	eval      *evaluate.Evaluator
	services  serviceMap
	log       *slog.Logger
	deferred  func(service string) bool // reports whether the first view must wait
	onPublish func(service string, p evaluate.Published)

	began    time.Time
	rest     slo.Rest // services with delayed changes
	tempo    slo.Pace
	routesAt uint64 // sequence of the routes in the evaluator
	followed uint64 // routesAt as of the last publication
}

// publish hands over the views of what changed: what takes traffic from trouble
// at once, and the rest at a second's turn, once it has waited for the window.
// What a service's routes turn to is not waited with, unless there is more to
// send than can be sent: somebody waits for it. True says that a view follows
// routes now that it did not follow.
func (vp *viewPublisher) publish(turn bool) (followed bool) {
	vp.mu.Lock()
	defer vp.mu.Unlock()
	followed, vp.followed = vp.followed != vp.routesAt, vp.routesAt
	now, window := time.Since(vp.began), vp.tempo.Window()
	due := func(name string) bool {
		return turn && vp.rest.Due(name, now, window) || vp.services.get(name).routePending && !vp.eval.Sheds
	}
	for _, name := range vp.rest.Waiting() {
		if due(name) {
			vp.eval.Touch(name)
		}
	}
	for _, name := range vp.eval.Touched() {
		if vp.deferred(name) {
			vp.eval.Touch(name) // retry at the next publication
			continue
		}
		p := vp.eval.Publish(name, due(name))
		if p.Changed {
			vp.views.Publish(p.View, p.Nature)
		}
		if p.Rest {
			vp.rest.Wait(name, now)
		} else {
			vp.rest.Done(name)
			followed = followed || vp.services.get(name).routePending
			vp.services.get(name).routePending = false
		}
		vp.onPublish(name, p)
	}
	return followed
}

// regulate has the rest wait longer where there is more to send than can be
// sent, and says so.
func (vp *viewPublisher) regulate(load slo.Load) {
	vp.mu.Lock()
	_, before := vp.tempo.Sheds()
	vp.tempo.Step(load)
	why, sheds := vp.tempo.Sheds()
	window := vp.tempo.Window()
	vp.eval.Sheds = sheds
	vp.mu.Unlock()
	switch {
	case sheds && !before:
		vp.log.Warn("additions and planned removals wait: there is more to send than can be sent", "why", why)
	case before && !sheds:
		vp.log.Info("additions and planned removals wait no longer than they should")
	}
	if !sheds {
		window = 0
	}
	if sheds || before {
		vp.shed(window, why)
	}
}

// Follows says that the published view of a service holds what its routes name,
// as they are by a commit of the store or a later one; or why not yet.
func (p *Plane) Follows(service string, commit uint64) (why string, follows bool) {
	t := p.current()
	if t == nil {
		return "the discovery plane has not begun yet", false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, shed := t.publisher.tempo.Sheds()
	switch {
	case t.publisher.routesAt < commit:
		return "the discovery plane has not seen the routes yet", false
	case t.eval.View(service) == nil:
		return "no instance is known that the routes name", false
	case t.services.get(service).routePending && shed:
		return "there is more to send than can be sent, and additions wait", false
	case t.services.get(service).routePending:
		return "it is about to be published", false
	}
	return "", true
}

// Withdraw takes instances for terminating from now on: they leave the views at
// once, unless there is more to send than can be sent. Their host is told to
// stop them once callers have acknowledged it. Said again, it holds for longer.
func (p *Plane) Withdraw(service string, instances []string) {
	t := p.current()
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range instances {
		if t.inventory.Withdraw(service, id) {
			t.services.get(service).routePending = true
			t.hurry()
		}
	}
}

// MayPick are the callers who may still pick one of the instances by the views
// that they hold.
func (p *Plane) MayPick(service string, instances []string) routing.Pickers {
	if p.current() == nil { // and nobody is sent anything
		return routing.Pickers{Why: "the discovery plane, which has not begun yet"}
	}
	return p.cfg.Acks.MayPick(service, instances)
}
