package evaluate

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/view"
)

// keepLastEndpoints keeps the published endpoints of terminating instances in r while their
// replacements are not in rotation and nothing else is. An orchestrator paces a rollout by its own
// readiness check, which can pass before ours. Its stop hooks wait while the view lists an instance.
func (s *service) keepLastEndpoints(r *assemble.Result) {
	s.keepsLastEndpoints = false
	isReplacement := func(x *instance) bool {
		return x.record.Source == registry.Orchestrator && !x.record.Terminating && !x.record.Gone && !x.record.EverReady && !x.overridden
	}
	if s.published == nil || r.View.InRotation() > 0 || !slices.ContainsFunc(s.instances, isReplacement) {
		return
	}
	var kept []view.Endpoint
	for _, x := range s.instances {
		if e, _ := s.published.Endpoint(x.record.ID); e.InRotation() && x.record.Terminating && !x.record.Gone && !x.overridden {
			kept = append(kept, e)
		}
	}
	if len(kept) > 0 {
		r.ReplaceEndpoints(kept)
		s.keepsLastEndpoints = true
	}
}
