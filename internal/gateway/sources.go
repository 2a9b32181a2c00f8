package gateway

import (
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// This file divides a service's requests between its sources. See docs/adr/0094.

// effectiveRoute returns the route that the queues follow, given the service's view, which may be nil.
// Each weighted source gets a request group, and the deployed revisions divide what is left. Routes and
// views arrive in any order, so either may be the older.
func effectiveRoute(r routing.Route, v *view.Service) routing.Route {
	if !r.FromView() || r.Deleted || len(r.Splits) > 0 && strings.HasPrefix(r.Splits[0].Group, revisionGroupPrefix) {
		return r
	}
	deployed := slices.DeleteFunc(slices.Clone(r.Splits), dispatch.IsFromView)
	deployedPercent, sources := 0, []routing.Split(nil)
	switch {
	case v == nil: // a deployed revision may be one that was rolled back, so it cannot stand in for the rest
		sources = []routing.Split{viewSplit(r.Service, 100)}
		sources[0].Hold = len(deployed) > 0
	case len(deployed) == 0 && triesTemplate(v):
		sources = routeOf(v).Splits
	case isPooled(r, v):
		sources = []routing.Split{viewSplit(r.Service, 100)}
	default:
		deployedPercent, sources = sourceSplits(v)
	}
	deployed = slices.DeleteFunc(deployed, func(s routing.Split) bool { return s.Role().Replaced() && deployedPercent == 0 })
	for i := range deployed {
		s := &deployed[i]
		if s.Percent *= deployedPercent; slices.ContainsFunc(sources, func(x routing.Split) bool { return x.Tag == s.Tag }) {
			s.Tag = ""
		}
	}
	r.Splits = append(deployed, sources...)
	if deployedPercent > 0 && !slices.ContainsFunc(r.Splits, func(s routing.Split) bool { return s.Percent > 0 }) {
		awaitRoute := viewSplit(r.Service, 100) // the view is ahead of the first deploy's route, or behind a deletion
		awaitRoute.Hold = true
		r.Splits = append(r.Splits, awaitRoute)
	}
	return r
}

// bypassedGroups returns the request groups of r whose shares v gives to the others, because their instances have
// failed while the route could not be changed. v may be nil.
func bypassedGroups(r routing.Route, v *view.Service) []string {
	return slices.DeleteFunc(r.FailedGroups(v), func(group string) bool {
		split := r.Splits[slices.IndexFunc(r.Splits, func(s routing.Split) bool { return s.Group == group })]
		share := func(positive bool) bool {
			return slices.ContainsFunc(v.Shares, func(s view.Share) bool {
				return s.Percent > 0 == positive && slices.Contains(s.Revisions, split.Revision)
			})
		}
		return share(true) || !share(false)
	})
}

// viewSplit returns a split for instances from the view. Like all those of an effective route, its Percent
// is in hundredths.
func viewSplit(group string, percent int) routing.Split {
	return routing.Split{Percent: 100 * percent, Group: group, Allowed: []string{routing.AnyRevision}}
}

// isPooled reports whether all of v's endpoints are used alike, and none is deployed.
func isPooled(r routing.Route, v *view.Service) bool {
	deployed := func(revision string) bool {
		return slices.ContainsFunc(r.Splits, func(s routing.Split) bool { return slices.Contains(s.Allowed, revision) })
	}
	switch {
	case v.Deployed && len(v.Shares) > 0:
		return false
	case !balance.HasSources(v):
		return !slices.ContainsFunc(v.Shares, func(s view.Share) bool { return slices.ContainsFunc(s.Revisions, deployed) })
	}
	// The endpoints from before the weights are kept while the new sources have none.
	return len(v.Endpoints) > 0 && !slices.ContainsFunc(v.Endpoints, func(e view.Endpoint) bool {
		return balance.SourceOf(v, e.Revision) != "" || deployed(e.Revision) ||
			slices.ContainsFunc(v.Shares, func(s view.Share) bool { return slices.Contains(s.Revisions, e.Revision) })
	})
}

// sourceSplits returns the share of the deployed revisions, and the splits of the other sources and their tags.
func sourceSplits(v *view.Service) (deployedPercent int, splits []routing.Split) {
	for _, share := range v.Shares {
		if share.Source == "" {
			deployedPercent += share.Percent
		} else {
			splits = append(splits, viewSplit(routing.SourceGroup(share.Source), share.Percent))
		}
	}
	for _, tag := range v.Tags {
		i := slices.IndexFunc(v.Shares, func(s view.Share) bool {
			if len(tag.Revisions) == 0 { // any source without instances gives the same response
				return s.Source != "" && len(s.Revisions) == 0
			}
			return s.Source != "" && s.Source == balance.SourceOf(v, tag.Revisions[0])
		})
		if i >= 0 {
			split := viewSplit(routing.SourceGroup(v.Shares[i].Source), 0)
			split.Tag = tag.Name
			splits = append(splits, split)
		}
	}
	return deployedPercent, splits
}

// groupView returns v with only the endpoints of the source that serves a request group.
// Zone preference then depends on that source's own capacity.
func groupView(v *view.Service, group string) *view.Service {
	if revision, ok := strings.CutPrefix(group, revisionGroupPrefix); ok {
		return revisionView(v, revision)
	}
	source := routing.SourceOfGroup(group)
	if source == "" && !balance.HasSources(v) {
		return v
	}
	part := *v
	part.Endpoints = nil
	for _, e := range v.Endpoints {
		if balance.SourceOf(v, e.Revision) == source {
			part.Endpoints = append(part.Endpoints, e)
		}
	}
	return &part
}

// spills reports whether the request may go to another source than the one that its share selects.
func (x *exchange) spills() bool { return x.svc.hasSources && x.entry.Tag == "" }

// prospect returns how well gq can serve the request. Another instance of the same source gets the first
// retry, so that one failing instance does not move its load to a small source.
func (x *exchange) prospect(gq *groupQueue) dispatch.Prospect {
	failed := x.failures.queues
	exhausted := slices.Contains(failed[slices.Index(failed, gq)+1:], gq)
	gq.mu.Lock()
	defer gq.mu.Unlock()
	return gq.q.Prospect(func(inst *dispatch.Instance) bool { return !exhausted && inst != x.entry.Avoid && isReachable(inst) })
}

// spill returns the index of the split that takes the request if the chosen one has no healthy instance. The
// splits that have the best prospect divide such requests in proportion to their shares.
func (x *exchange) spill(chosen int) int {
	best := x.prospect(x.svc.queues[chosen])
	if best == dispatch.Healthy {
		return chosen
	}
	to, total := chosen, 0
	for i, s := range x.svc.splits {
		if s.Percent = max(s.Percent, -s.Percent); s.Percent == 0 || i == chosen {
			continue
		}
		p := x.prospect(x.svc.queues[i])
		if p > best {
			best, total = p, s.Percent
		} else if p == best && to != chosen {
			total += s.Percent
		} else {
			continue
		}
		if rand.IntN(total) < s.Percent {
			to = i
		}
	}
	return to
}

// canSpill reports whether another source could serve the request that is waiting in gq better.
func (x *exchange) canSpill(gq *groupQueue) bool {
	i := slices.Index(x.svc.queues, gq)
	return x.spills() && i >= 0 && x.spill(i) != i
}

// anySourceAccepts reports whether a request that one source's queue has rejected can go on.
func (x *exchange) anySourceAccepts() bool {
	for i, s := range x.svc.splits {
		if x.spills() && s.Percent != 0 && x.prospect(x.svc.queues[i]) != dispatch.Rejects {
			return true
		}
	}
	return false
}
