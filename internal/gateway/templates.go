package gateway

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// triesTemplate reports whether the requests to a Deployment's new pods may be rescued by its old ones. Each revision
// then needs a request group of its own, as at a caller's proxy. v may be nil.
func triesTemplate(v *view.Service) bool {
	return v != nil && v.TemplateTrial.Revision != "" && v.Protocol != view.TCP
}

// dividesByRevision reports whether several revisions from the view have traffic, each in its own request group.
// The splits for tags and sessions come last.
func dividesByRevision(splits []routing.Split) bool {
	return len(splits) > 1 && strings.HasPrefix(splits[1].Group, revisionGroupPrefix) && splits[1].Percent != 0
}

// markTemplateTrial gives the split of v's new template its baseline.
func markTemplateTrial(splits []routing.Split, v *view.Service) {
	isTried := func(s routing.Split) bool { return s.Tag == "" && revisionOf(s) == v.TemplateTrial.Revision }
	if i := slices.IndexFunc(splits, isTried); i >= 0 && triesTemplate(v) {
		splits[i].Baseline = v.TemplateTrial.Baseline
	}
}
