package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

// publisher writes a service's routes and waits for gateways and views to apply them.
type publisher struct {
	op      *operation
	lead    *leader.Term
	callers Callers
}

// routesWrite puts plan in force, bound to what is published now.
func (p *publisher) routesWrite(s *service.Snapshot, plan routetable.Route, sagaID, reason string) store.Write {
	version := s.Routes.Version
	if !s.Routes.Exists() {
		version = brokenRoutes(s)
	}
	next := s.Publish(plan, sagaID, reason, p.op.world())
	next.At = time.Now()
	return put(key(service.KindRoutes, s.Service), version, next)
}

// publish puts plan in force as an effect of the run, unless this saga has
// done so already and it stands. The record of the effect and the routes are
// one commit. A group that no live instance polls is not published, except held.
func (p *publisher) publish(ctx context.Context, r *saga.Run, plan routetable.Route) error {
	s := p.op.snapshot()
	if s.Routes.Exists() && !s.Routes.Value.Withheld && routetable.SamePlan(s.Routes.Value.Plan, plan) {
		return nil
	}
	if rev := s.Unpolled(plan, p.op.world()); rev != "" {
		return fmt.Errorf("cannot publish the routes: no instance of %s is live any more", rev)
	}
	r.Effect("published", service.PlanText(plan))
	r.Stage(
		p.routesWrite(s, plan, r.Record.ID, r.Record.Kind+" of generation "+fmt.Sprint(r.Record.Generation)),
		p.op.event(r.Record, "routes", routesPublished(plan)),
	)
	if err := r.Checkpoint(ctx); err != nil {
		return fmt.Errorf("cannot publish the routes: %w", err)
	}
	return nil
}

// settle waits until every known gateway has acknowledged the routes in force,
// or is behind, and at least one has acknowledged. A nil run is not interrupted.
func (p *publisher) settle(ctx context.Context, r *saga.Run) (service.Settlement, error) {
	var last service.Settlement
	err := p.op.await(ctx, r, publishWait, func() (bool, time.Duration, error) {
		last = service.Settled(p.op.cluster.knownGateways(), p.inForce(), p.op.service)
		if len(last.Refused) > 0 {
			return false, 0, fmt.Errorf("the route is refused: %s", refusals(last.Refused))
		}
		return last.Done, settleEvery, nil
	})
	if errors.Is(err, errDeadline) {
		if len(last.Acknowledged)+len(last.Waiting) == 0 {
			if len(last.Behind) == 0 {
				return last, fmt.Errorf("no gateway is known: the routes were not acknowledged within %s", publishWait)
			}
			return last, fmt.Errorf("no gateway is heard (%s): the routes were not acknowledged within %s", strings.Join(last.Behind, ", "), publishWait)
		}
		return last, fmt.Errorf("the routes were not acknowledged within %s: %s", publishWait, last.Text())
	}
	return last, err
}

// announce settles, and waits until callers who pick by views are sent to what
// the routes name: who comes after that is told of it.
func (p *publisher) announce(ctx context.Context, r *saga.Run) (service.Settlement, error) {
	settlement, err := p.settle(ctx, r)
	if err != nil {
		return settlement, err
	}
	why := ""
	err = p.op.await(ctx, r, publishWait, func() (bool, time.Duration, error) {
		var follows bool
		why, follows = p.callers.Follows(p.op.service, p.op.snapshot().Routes.Version)
		return follows, settleEvery, nil
	})
	if errors.Is(err, errDeadline) {
		return settlement, fmt.Errorf("the view that holds what the routes name was not published within %s: %s", publishWait, why)
	}
	return settlement, err
}

func refusals(m map[string]string) string {
	var out []string
	for gateway, why := range m {
		out = append(out, "gateway "+gateway+": "+why)
	}
	slices.Sort(out)
	return strings.Join(out, "; ")
}

// putBack publishes what the catalog asks for, where something else is
// published, and waits until the gateways have it. It is asked for after
// failures, so it looks, and is not interrupted.
func (p *publisher) putBack(ctx context.Context, reason string) error {
	s := p.op.snapshot()
	want := s.CatalogRoutes()
	published := s.Routes.Value.Plan
	if !s.Routes.Exists() {
		if brokenRoutes(s) == 0 && len(want.Splits) == 0 {
			return nil // nothing was ever published
		}
	} else if routetable.SamePlan(published, want) {
		return p.confirm(ctx)
	}
	staged := []any{essential{}, p.routesWrite(s, want, "", reason)}
	if s.Catalog.Exists() {
		staged = append(staged, checkDoc(service.KindCatalog, p.op.service, s.Catalog))
	}
	if _, err := p.op.apply(ctx, staged...); err != nil {
		return fmt.Errorf("cannot publish the earlier routes again: %w", err)
	}
	return p.confirm(ctx)
}

// confirm waits until no gateway that is heard may hold other routes than
// those in force. Where none is heard there is nobody to wait for; what it may
// still route to is kept by who asks before a stop.
func (p *publisher) confirm(ctx context.Context) error {
	var last service.Settlement
	err := p.op.await(ctx, nil, publishWait, func() (bool, time.Duration, error) {
		last = service.Settled(p.op.cluster.knownGateways(), p.inForce(), p.op.service)
		return len(last.Waiting) == 0, settleEvery, nil
	})
	if errors.Is(err, errDeadline) {
		return fmt.Errorf("the earlier routes were not acknowledged within %s: %s", publishWait, last.Text())
	}
	return err
}

// inForce is the table version from which on the service's routes are those
// of its record now.
func (p *publisher) inForce() view.Version {
	e := p.lead.Epoch()
	return view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: p.op.snapshot().Routes.Version}
}

// endHold publishes the catalog's routes again where this run holds requests.
func (p *publisher) endHold(ctx context.Context, r *saga.Run) error {
	s := p.op.snapshot()
	want := s.CatalogRoutes()
	if s.Routes.Value.Saga != r.Record.ID || routetable.SamePlan(s.Routes.Value.Plan, want) {
		return nil
	}
	if err := p.publish(ctx, r, want); err != nil {
		return err
	}
	_, err := p.settle(ctx, r)
	return err
}

// behind names the gateways that are.
func (p *publisher) behind() []string {
	var out []string
	for _, g := range p.op.cluster.knownGateways() {
		if g.Behind() {
			out = append(out, g.Name)
		}
	}
	return out
}

// routesPublished describes a plan. The "routed" detail lists the revisions that requests can reach.
func routesPublished(plan routetable.Route) alert.Alert {
	var routed []string
	for _, s := range plan.Splits {
		if !s.Hold {
			routed = append(routed, s.Revision)
		}
	}
	a := alert.New("RoutesPublished", "published: {routes}", service.PlanText(plan))
	a.Details["routed"] = strings.Join(routed, ", ")
	return a
}
