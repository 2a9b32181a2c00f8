package service

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// supersedes reports whether primary replaces c.Warm as its successor. It does not if the traffic returns to an older
// revision or a former primary, or if the rollout of c.Warm was left unfinished.
func (s *Snapshot) supersedes(c Catalog, primary string) bool {
	unfinished := c.Rollout.Revision == c.Warm && (c.Rollout.SetsTraffic() || c.Rollout.Phase == PhaseCanceled)
	return !unfinished && s.Revision(c.Warm).Value.Number < s.Revision(primary).Value.Number &&
		!slices.ContainsFunc(c.PastPrimaries, func(p PastPrimary) bool { return p.Revision == primary })
}

// mayStandBy reports whether a revision may keep running beside the primary one, for a fast rollback. One without a
// main port may be a worker, which would go on working. One without the primary's mutual TLS would still admit anyone.
func (s *Snapshot) mayStandBy(revision, primary string) bool {
	r, successor := s.Revision(revision).Value, s.Revision(primary).Value
	mayWork := s.IsPool() || r.Template.OnlyTunnel()
	return !mayWork && !r.Exclusive() && !successor.Exclusive() && !r.Template.LacksMTLSOf(successor.Template)
}

// StandbySplit returns the split that lets sessions and rescued requests reach the warm revision while route is
// published, if they may. It is not stored with the route, so it never delays the end of the standby.
func (s Routing) StandbySplit(route routing.Route) (_ routing.Split, ok bool) {
	split, superseded := s.warmSplit(route)
	if !superseded {
		return routing.Split{}, false
	}
	return split, true
}

// AssetSplit is like [Routing.StandbySplit] for a service without sessions, where it carries only the requests for
// hashed assets. Clients may still have the pages of a revision that an operator has withdrawn, so that gets one too.
func (s Routing) AssetSplit(route routing.Route) routing.Split {
	split, _ := s.warmSplit(route)
	warm, rollout := s.Revision(split.Revision).Value, s.Catalog.Value.Rollout
	isRejected := rollout.Revision == warm.Name && rollout.SetsTraffic()
	isStricter := func(p routing.Split) bool { return !warm.mayAnswerFor(s.Revision(p.Revision).Value) }
	if isRejected || warm.Template.EffectiveProtocol() == view.GRPC || slices.ContainsFunc(route.Splits, isStricter) {
		return routing.Split{}
	}
	return split
}

// warmSplit returns a split for the warm revision, or zero if that cannot get requests while route is published.
func (s Routing) warmSplit(route routing.Route) (_ routing.Split, superseded bool) {
	var shares []TrafficShare
	for _, p := range route.Splits {
		shares = append(shares, TrafficShare{Revision: p.Revision, Percent: p.Percent})
	}
	// A route is published before the catalog records it, and sessions must not move in between.
	stored, c := s.Catalog.Value, s.UpdatedCatalog(shares, "", time.Time{}, 1)
	warm := s.Revision(c.Warm).Value
	conflicts := func(p routing.Split) bool {
		r := s.Revision(p.Revision).Value
		return p.Hold || r.Name != warm.Name && (!r.CanShareTraffic(warm) || r.Template.MTLS != warm.Template.MTLS ||
			r.Template.EffectiveProtocol() != warm.Template.EffectiveProtocol())
	}
	switch {
	case len(route.Splits) == 0: // the service is being deleted, or has no traffic
		return routing.Split{}, false
	case warm.Name == "", warm.Template.EffectiveProtocol() == view.TCP, slices.ContainsFunc(route.Splits, conflicts):
		return routing.Split{}, false
	case stored.Warm == warm.Name && stored.Referenced(warm.Name) && s.Scaling().Autoscaled():
		return routing.Split{}, false // a tag keeps it active, so its sessions would scale it up
	}
	split := s.BuildRoute([]TrafficShare{{Revision: warm.Name, Percent: 100, Group: warm.RequestGroup()}}, nil).Splits[0]
	split.Percent, split.SessionsOnly = 0, true
	return split, c.WarmSuperseded
}
