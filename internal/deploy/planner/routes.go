package planner

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// planRepairRoutes plans to restore the last applied route if the published one differs. It alerts
// the operator instead when that would replace a working route with one that has no live instances.
func (p planner) planRepairRoutes() Work {
	want, published := p.snapshot.Routing().AppliedRoute(), p.snapshot.Routes.Value.Current
	switch p.snapshot.Routing().ComparePublishedToApplied(p.cluster) {
	case service.RoutesKeepPublished:
		return Work{NeedsOperator: p.routeMismatchMessage(published, want)}
	case service.RoutesUnknown: // change nothing until the hosts report
		return Work{NeedsOperator: p.snapshot.Catalog.Value.NeedsOperator}
	case service.RoutesRepublish:
		return Work{Kind: WorkRepairRoutes, Reason: fmt.Sprintf("the routes (%s) differ from the last successful rollout (%s)",
			service.RouteText(published), service.RouteText(want))}
	}
	return Work{}
}

// routeMismatchMessage tells the operator that the published route was kept because the last applied
// one has no live instances, and what to do about it.
func (p planner) routeMismatchMessage(published, applied routing.Route) string {
	move := "fairlead traffic " + p.snapshot.Service
	for _, split := range published.Splits {
		if split.Percent > 0 {
			move += fmt.Sprintf(" %s=%d", split.Revision, split.Percent)
		}
	}
	return fmt.Sprintf("the routes (%s) differ from the last successful rollout (%s) and were left unchanged "+
		"because that rollout's revision has no live instances. "+
		"Run `%s` to accept these routes, deploy a new release, or fix that revision",
		service.RouteText(published), service.RouteText(applied), move)
}

// planRejectedRoute raises an alert if a gateway rejected the route. Republishing would not help.
func (p planner) planRejectedRoute() Work {
	for _, g := range p.cluster.Gateways {
		if g.State == nil || g.State.Rejected[p.snapshot.Service] == "" || g.HasOrphanedRoute(p.snapshot.Service) {
			continue
		}
		return Work{NeedsOperator: fmt.Sprintf("gateway %s rejected the published route (%s) and still uses the previous one: "+
			"%s; fix the error and deploy again",
			g.Name, service.RouteText(p.snapshot.Routes.Value.Current), g.State.Rejected[p.snapshot.Service])}
	}
	return Work{}
}

// planReleaseHostNames plans to free the DNS names that the service has reserved but no longer uses.
func (p planner) planReleaseHostNames() Work {
	if len(p.snapshot.UnusedClaims()) == 0 {
		return Work{}
	}
	return Work{Kind: WorkReleaseHostNames, Reason: "unused host names can be released"}
}
