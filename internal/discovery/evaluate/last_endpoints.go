package evaluate

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/view"
)

// keepLastEndpoints keeps the published endpoints of terminating instances in r while their
// replacements have not passed a probe and nothing else serves. An orchestrator paces a rollout by its own
// readiness check, which can pass before ours. Its stop hooks wait while the view lists an instance.
func (s *service) keepLastEndpoints(r *assemble.Result) {
	s.keepsLastEndpoints = false
	isReplacement := func(x *instance) bool {
		return x.record.Source == registry.Orchestrator && !x.record.Terminating && !x.record.Gone && !x.record.EverReady && !x.overridden
	}
	if s.published == nil || s.params.FollowReadiness || !slices.ContainsFunc(s.instances, isReplacement) {
		return
	}
	hasAlternative := r.View.InRotation() > 0
	var kept []view.Endpoint
	for _, x := range s.instances {
		before, _ := s.published.Endpoint(x.record.ID)
		if next, _ := r.View.Endpoint(x.record.ID); next.InRotation() && (x.record.EverReady || before.InRotation()) {
			return
		}
		if before.InRotation() && x.record.Terminating && !x.record.Gone && !x.record.Distrusted && !x.overridden &&
			!(hasAlternative && x.standing.RequestsFail) {
			kept = append(kept, before)
		}
	}
	if len(kept) > 0 {
		r.ReplaceEndpoints(kept)
		s.keepsLastEndpoints = true
	}
}
