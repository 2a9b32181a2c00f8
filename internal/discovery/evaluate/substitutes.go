package evaluate

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/view"
)

// trialWeight lets a replacement prove itself within the few seconds that a terminating instance has left.
// The fraction guard lowers it once requests fail.
const trialWeight = view.FullWeight / 10

// keepLastEndpoints keeps the published endpoints of terminating instances in r while their
// replacements have not passed a probe and nothing else serves. An orchestrator paces a rollout by its own
// readiness check, which can pass before ours. Its stop hooks wait while the view lists an instance.
//
// The check may also be wrong, and the old instances can exit at any moment. So replacements that have failed
// it stay listed with a few requests, for clients to retry on. They take over if those succeed, or if the
// old instances fail the check too. Each weighted source is considered by itself.
func (s *service) keepLastEndpoints(r *assemble.Result) {
	wasKeeping := s.keepsLastEndpoints
	s.keepsLastEndpoints = nil
	for _, share := range s.shares {
		if s.keepLastOf(share, r, slices.Contains(wasKeeping, share.Source)) {
			s.keepsLastEndpoints = append(s.keepsLastEndpoints, share.Source)
		}
	}
}

func (s *service) keepLastOf(share view.Share, r *assemble.Result, wasKeeping bool) (keepsOld bool) {
	inShare := func(revision string) bool { return slices.Contains(share.Revisions, revision) }
	isReplacement := func(x *instance) bool {
		return x.record.Source == registry.Orchestrator && !x.record.Terminating && !x.record.Gone && !x.record.EverReady && !x.overridden &&
			inShare(x.record.Revision)
	}
	if s.published == nil || s.contract.FollowReadiness || !slices.ContainsFunc(s.instances, isReplacement) {
		return false
	}
	hasAlternative := slices.ContainsFunc(r.View.Endpoints, func(e view.Endpoint) bool { return e.InRotation() && inShare(e.Revision) })
	var kept []view.Endpoint
	for _, x := range s.instances {
		before, _ := s.published.Endpoint(x.record.ID)
		next, _ := r.View.Endpoint(x.record.ID)
		onTrial := wasKeeping && before.Capped && !x.record.EverReady
		switch {
		case !inShare(x.record.Revision):
			if next.ID != "" {
				kept = append(kept, next)
			}
		case next.InRotation() && (x.record.EverReady || x.standing.RequestsSucceed || before.InRotation() && !onTrial):
			return false
		case next.InRotation() && x.standing.Unproven:
			next.Weight, next.Capped = min(next.Weight, trialWeight), true
			kept = append(kept, next)
		case before.InRotation() && !onTrial && x.record.Terminating && !x.record.Gone && !x.record.Distrusted && !x.overridden &&
			!(hasAlternative && (x.standing.RequestsFail || x.standing.ProbesFail)):
			kept, keepsOld = append(kept, before), true
		}
	}
	if keepsOld {
		r.ReplaceEndpoints(kept)
	}
	return keepsOld
}

// keepHandedOverEndpoints keeps the published endpoints in r while an exclusive handover leaves nothing in
// rotation. The successor takes over such an address, so a client that gets no further view still reaches it.
func (s *service) keepHandedOverEndpoints(r *assemble.Result, mayHandOver func(registry.Instance) bool) {
	previous := s.handedOver
	s.handedOver = nil
	if !s.route.Held() || s.published == nil || mayHandOver == nil || r.View.InRotation() > 0 {
		return
	}
	var kept []view.Endpoint
	for _, endpoint := range s.published.Endpoints {
		record, known := previous[endpoint.ID]
		if i, found := s.search(endpoint.ID); found {
			x := s.instances[i]
			record, known = x.record, !x.overridden && (x.record.Terminating || x.record.Gone)
		}
		if !known || !endpoint.InRotation() || !mayHandOver(record) {
			continue
		}
		if s.handedOver == nil {
			s.handedOver = map[string]registry.Instance{}
		}
		endpoint.Stopped, endpoint.Verdict = true, view.Unknown
		s.handedOver[endpoint.ID], kept = record, append(kept, endpoint)
	}
	if len(kept) > 0 {
		r.ReplaceEndpoints(kept)
	}
}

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
func (s *service) substituteActivators(r *assemble.Result, region string) bool {
	before := s.usesActivators
	unserved := func(share view.Share) bool {
		serves := func(e view.Endpoint) bool { return e.InRotation() && slices.Contains(share.Revisions, e.Revision) }
		return !share.Replaced() && !slices.ContainsFunc(r.View.Endpoints, serves)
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
				endpoints = append(endpoints, view.Activator(address, revision, region))
			}
		}
	}
	slices.SortFunc(endpoints, func(a, b view.Endpoint) int { return cmp.Compare(a.ID, b.ID) })
	r.ReplaceEndpoints(slices.Compact(endpoints))
	return true
}
