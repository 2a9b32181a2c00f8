package evaluate

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/view"
)

// SetActivators sets the addresses of the gateways that a service's view lists while its attributes
// say that it is scaled to zero.
func (e *Evaluator) SetActivators(name string, addresses []string) {
	if s := e.services[name]; s != nil && !slices.Equal(s.activators, addresses) {
		s.activators = addresses
		e.MarkDirty(name)
	}
}

// substituteActivators replaces the endpoints in r with activators while the service sleeps, and after
// that until each share of its traffic has an instance. It reports whether this view or the previous
// one lists activators.
func (s *service) substituteActivators(r *assemble.Result) bool {
	before := s.usesActivators
	unserved := func(share view.Share) bool {
		return !slices.ContainsFunc(r.View.Endpoints, func(e view.Endpoint) bool { return e.InRotation() && slices.Contains(share.Revisions, e.Revision) })
	}
	s.usesActivators = len(s.activators) > 0 && len(s.shares) > 0 && !r.View.Deleted &&
		(s.policyAttrs.ScaledToZero || before && slices.ContainsFunc(s.shares, unserved))
	if !s.usesActivators {
		r.View.Empty = r.View.Empty || before && len(s.activators) == 0 && len(r.View.Endpoints) == 0
		return before
	}
	// One endpoint for each revision lets clients apply tags and the traffic split as usual.
	var endpoints []view.Endpoint
	for _, share := range s.shares {
		for _, revision := range share.Revisions {
			for _, address := range s.activators {
				endpoints = append(endpoints, view.Endpoint{
					ID: view.ActivatorPrefix + revision + "/" + address, Revision: revision, Address: address,
					Region: s.region, Weight: view.FullWeight, Verdict: view.Eligible,
				})
			}
		}
	}
	slices.SortFunc(endpoints, func(a, b view.Endpoint) int { return cmp.Compare(a.ID, b.ID) })
	r.ReplaceEndpoints(slices.Compact(endpoints))
	return true
}
