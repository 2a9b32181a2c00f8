package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// publisher stores a service's routes and waits for gateways and discovery to apply them. For a
// pool, which has no routes, its methods do nothing.
type publisher struct{ op *operation }

// routesWrite builds the store write that publishes route. The write fails if the stored routes have
// changed since the snapshot s was taken.
func (p *publisher) routesWrite(s *service.Snapshot, route routing.Route, sagaID, reason string) store.Write {
	next := s.Routing().NextRoutesRecord(route, sagaID, reason, p.op.clusterState())
	if next.At = time.Now(); next.Queueing() && next.QueuedAt.IsZero() {
		next.QueuedAt = next.At
	}
	return put(service.KindRoutes, s.Service, cmp.Or(s.Routes.Version, s.Routing().CorruptRoutes().Version), next)
}

// publish commits route together with the saga's record, unless it is already published. It fails if
// route would send more requests to a revision with no live instance.
func (p *publisher) publish(ctx context.Context, r *saga.Run, route routing.Route) error {
	s := p.op.snapshot()
	if !s.Routes.Value.Withheld && s.Routing().Publishes(route) {
		return nil
	}
	gains := func(revision string) bool { return s.Routing().GainsTraffic(route, revision) }
	if rev := s.Routing().UnavailableRevision(route, p.op.clusterState(), gains); rev != "" {
		return fmt.Errorf("cannot publish the routes: %s has no live instances", rev)
	}
	r.SetEffect("published", service.RouteText(route))
	write := p.routesWrite(s, route, r.Record.ID, r.Record.Kind+" operation, generation "+fmt.Sprint(r.Record.Generation))
	if err := r.Checkpoint(ctx, write, p.op.eventWrite(r.Record, "routes", routesPublishedEvent(route))); err != nil {
		return fmt.Errorf("cannot publish the routes: %w", err)
	}
	return nil
}

// awaitAcks waits until every reachable gateway has acknowledged the current routes. At least one
// must do so. If r is nil, an abort or a newer request cannot interrupt the wait.
func (p *publisher) awaitAcks(ctx context.Context, r *saga.Run) (service.AckStatus, error) {
	var last service.AckStatus
	var withheld bool
	if p.op.snapshot().IsPool() {
		return last, nil
	}
	err := p.op.await(ctx, r, publishTimeout, func() (bool, time.Duration, error) {
		if last, withheld = p.checkAcks(); withheld {
			return false, pollInterval, nil // a restore was detected meanwhile, so gateways report them as orphaned
		}
		if len(last.Rejected) > 0 {
			return false, 0, fmt.Errorf("the routes were rejected by %s", formatRejections(last.Rejected))
		}
		return last.Done, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		if withheld {
			return last, fmt.Errorf("the routes are withheld after a restore; run `fairlead explain %s`", p.op.service)
		}
		if len(last.Acknowledged)+len(last.Waiting) == 0 {
			if len(last.Stale) == 0 {
				return last, fmt.Errorf("the routes were not acknowledged within %s: "+
					"no gateways are registered; start one with `fairlead gateway`", publishTimeout)
			}
			return last, fmt.Errorf("all gateways are unreachable (%s), so the routes were not acknowledged within %s; "+
				"run `fairlead get gateways`", strings.Join(last.Stale, ", "), publishTimeout)
		}
		return last, fmt.Errorf("timed out after %s waiting for gateways to apply the routes: %s", publishTimeout, last.Text())
	}
	return last, err
}

// publishAndWait publishes route, and waits until both the gateways and the service's view have it.
func (p *publisher) publishAndWait(ctx context.Context, r *saga.Run, route routing.Route) (service.AckStatus, error) {
	if err := p.publish(ctx, r, route); err != nil {
		return service.AckStatus{}, err
	}
	acks, err := p.awaitAcks(ctx, r)
	if err != nil || p.op.snapshot().IsPool() {
		return acks, err
	}
	reason := ""
	err = p.op.await(ctx, r, publishTimeout, func() (bool, time.Duration, error) {
		var ok bool
		reason, ok = p.op.callers.ViewReflects(p.op.service, p.op.snapshot().Routes.Version)
		return ok, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return acks, fmt.Errorf("the service's endpoint list was not updated with the new routes within %s: %s", publishTimeout, reason)
	}
	return acks, err
}

func formatRejections(reasonByGateway map[string]string) string {
	var out []string
	for gateway, reason := range reasonByGateway {
		out = append(out, "gateway "+gateway+": "+reason)
	}
	slices.Sort(out)
	return strings.Join(out, "; ")
}

// revert republishes the last successfully applied routes if the current ones differ, and waits for
// the gateways. It runs after failures, so newer requests do not interrupt it. The write is subject to preconditions.
func (p *publisher) revert(ctx context.Context, reason string, preconditions ...any) error {
	s := p.op.snapshot()
	if s.IsPool() {
		return nil
	}
	want := s.Routing().AppliedRoute()
	if !s.Routes.Exists() && s.Routing().CorruptRoutes().Version == 0 && len(want.Splits) == 0 {
		return nil // nothing was ever published
	}
	if s.Routing().Publishes(want) {
		return p.awaitReachableAcks(ctx)
	}
	staged := append([]any{p.routesWrite(s, want, "", reason)}, preconditions...)
	if s.Catalog.Exists() {
		staged = append(staged, requireUnchanged(service.KindCatalog, p.op.service, s.Catalog))
	}
	if err := p.op.commit(ctx, staged...); err != nil {
		return fmt.Errorf("cannot restore the previous routes: %w", err)
	}
	return p.awaitReachableAcks(ctx)
}

// awaitReachableAcks waits until every reachable gateway has acknowledged the current routes. Unlike
// awaitAcks, it succeeds if no gateway is reachable. That is safe because instances keep running
// while an unreachable gateway may route to them.
func (p *publisher) awaitReachableAcks(ctx context.Context) error {
	if p.op.snapshot().IsPool() {
		return nil
	}
	var last service.AckStatus
	err := p.op.await(ctx, nil, publishTimeout, func() (bool, time.Duration, error) {
		last, _ = p.checkAcks()
		return len(last.Waiting) == 0, pollInterval, nil
	})
	if errors.Is(err, errWaitTimeout) {
		return fmt.Errorf("timed out after %s waiting for gateways to apply the routes: %s", publishTimeout, last.Text())
	}
	return err
}

// checkAcks reports which gateways have a route table that contains the service's current routes.
// If those are withheld, the table omits them.
func (p *publisher) checkAcks() (_ service.AckStatus, withheld bool) {
	gateways, e := p.op.cluster.knownGateways(), p.op.leadership.Epoch()
	routes := p.op.snapshot().Routes
	first := view.Version{Incarnation: e.Incarnation, Epoch: e.Number, Counter: routes.Version}
	return service.CheckAcks(gateways, first, p.op.service), routes.Value.Withheld
}

// stopQueueing restores the service's normal routes if this saga made gateways queue requests.
func (p *publisher) stopQueueing(ctx context.Context, r *saga.Run) error {
	s := p.op.snapshot()
	want := s.Routing().AppliedRoute()
	if s.Routes.Value.Saga != r.Record.ID || routing.SameRouting(s.Routes.Value.Current, want) {
		return nil
	}
	if err := p.publish(ctx, r, want); err != nil {
		return err
	}
	_, err := p.awaitAcks(ctx, r)
	return err
}

func (p *publisher) unreachableGateways() []string {
	var out []string
	for _, g := range p.op.cluster.knownGateways() {
		if g.Stale() && !p.op.snapshot().IsPool() {
			out = append(out, g.Name)
		}
	}
	return out
}

// routesPublishedEvent returns the event that records the publication of route.
func routesPublishedEvent(route routing.Route) alert.Alert {
	var routed []string
	for _, s := range route.Splits {
		if !s.Hold {
			routed = append(routed, s.Revision)
		}
	}
	a := alert.New("RoutesPublished", "routes published: {routes}", service.RouteText(route))
	a.Details["routed"] = strings.Join(routed, ", ")
	return a
}
