package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Clients may still have the pages of a revision that has lost its traffic, for whatever reason. So that supplies its
// hashed assets for as long as it runs.

// maxFormer limits [Catalog.Former], and so the attempts for a file that no revision has.
const maxFormer = 4

// formerRevisions returns the value of Former for next, which has new traffic.
func (s *Snapshot) formerRevisions(next Catalog) (former []string) {
	old, primary := s.Catalog.Value, Primary(next.Traffic)
	var hadTraffic []string
	for _, p := range old.Traffic {
		if p.Percent > 0 {
			hadTraffic = append(hadTraffic, p.Revision)
		}
	}
	for _, name := range slices.Concat(hadTraffic, old.Former, []string{old.Warm}) {
		isNew := !next.Serves(name) && !slices.Contains(former, name)
		if isNew && s.Revision(name).Value.mayHaveAssets() && s.mayStandBy(name, primary) {
			former = append(former, name)
		}
	}
	return former[:min(len(former), maxFormer)]
}

// mayHaveAssets reports whether r has instances that serve HTTP.
func (r Revision) mayHaveAssets() bool {
	protocol := r.Template.EffectiveProtocol()
	return len(r.Slots) > 0 && protocol != view.TCP && protocol != view.GRPC
}

// WithAssetSplits returns route with a split for each former revision that it lacks. Like a [Routing.StandbySplit],
// these are not stored.
func (s Routing) WithAssetSplits(route routing.Route) routing.Route {
	for _, name := range s.catalogWith(route).Former {
		r := s.Revision(name).Value
		rulesOut := func(p routing.Split) bool {
			if p.Revision == name {
				return p.Role().SuppliesAssets()
			}
			return p.Role() == routing.Serving && !r.mayAnswerFor(s.Revision(p.Revision).Value)
		}
		if s.mayJoin(r, route) && !slices.ContainsFunc(route.Splits, rulesOut) {
			route.Splits = append(slices.Clip(route.Splits), s.splitFor(r, routing.Assets))
		}
	}
	return route
}
