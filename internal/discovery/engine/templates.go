package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/view"
)

// SetTemplateTrial makes a service's view and the analysis of its requests follow the trial of a Deployment's new
// template. It has no effect unless this replica leads and knows the service, so the caller must repeat it.
func (e *Engine) SetTemplateTrial(service string, trial podtemplate.Trial) {
	e.query(service, func(sh *shard) {
		s := sh.services[service]
		if s == nil || s.template == trial {
			return
		}
		s.template = trial
		sh.applyAttributes(service)
		sh.services.updateViewRoute(sh.eval, service)
		sh.eval.PublishTogether(service)
	})
}

// publishedTrial returns the trial for the service's view.
func (s *serviceState) publishedTrial() view.TemplateTrial {
	if !s.template.Rescue {
		return view.TemplateTrial{}
	}
	return view.TemplateTrial{Revision: s.template.Revision, Baseline: s.template.Baseline}
}

// usableRevisions returns a copy of s.revisions, without that of a withdrawn template.
func (s *serviceState) usableRevisions() []string {
	return slices.DeleteFunc(slices.Clone(s.revisions), func(revision string) bool { return revision != "" && revision == s.template.Withdrawn })
}

// comparesRevisions reports whether a rollout may need the requests of each of the service's revisions.
func (s *serviceState) comparesRevisions() bool { return s.routed || s.template.Revision != "" }
