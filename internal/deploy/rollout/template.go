package rollout

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// KindTemplate holds each service's latest [Template].
var KindTemplate = kind.New[Template]("template-rollout")

// PhaseFailed is that of a template which has failed, and still has pods.
const PhaseFailed service.Phase = "Failed"

// Template is the rollout of a Kubernetes Deployment's new pod template. Kubernetes runs it, and Fairlead judges it.
//
//	Progressing ──► Watching ──► Complete
//	     └─────────────┴───────► Canceled, if it loses its pods
//	     └─────────────┴───────► Failed ──► RolledBack, once it has lost its pods
//
// A Deployment that allows it is paused while the rollout is Progressing, and undone while it is Failed.
type Template struct {
	service.Rollout
	// Deployments has those that go from Baseline to Revision. Identical ones in several clusters have the same revisions.
	Deployments []podtemplate.Ref `json:"deployments,omitempty"`
	// Control is what became of the latest orders to them.
	Control podtemplate.Control `json:"control,omitzero"`
	// Rejected is the latest earlier revision that had failed, and still had pods when it was replaced.
	Rejected string `json:"rejected,omitempty"`
}

// templateRetention is how long a rollout that has ended is reported.
const templateRetention = time.Hour

// TemplateDecision is the state that the rollout of a template should have now. Without a Revision, there is none.
type TemplateDecision struct {
	Template
	Trial     podtemplate.Trial
	Action    podtemplate.Action
	Share     int // its percentage of the ready pods
	WatchLeft time.Duration
}

// Orders returns what the rollout's Deployments should do.
func (d TemplateDecision) Orders() (orders []podtemplate.Order) {
	for _, ref := range d.Deployments {
		orders = append(orders, podtemplate.Order{Ref: ref, Revision: d.Revision, Baseline: d.Baseline, Action: d.Action})
	}
	return orders
}

// TemplateFacts is what is known about a service whose pods belong to Deployments.
type TemplateFacts struct {
	Service     string
	Deployments []podtemplate.Deployment
	Gateways    []service.KnownGateway
	Now         time.Time
}

// EvaluateTemplate decides on a service's rollout, given the previous one, which may be zero.
func EvaluateTemplate(previous Template, facts TemplateFacts, o Observer) TemplateDecision {
	record := previous.following(facts)
	expired := !record.isOpen() && facts.Now.Sub(record.Since) > templateRetention
	if record.Revision == "" || expired || o.WatchPeriod() <= 0 {
		return TemplateDecision{}
	}
	t := newTemplate(record, facts, o)
	if t.decide(); t.Phase != record.Phase {
		t.Since = facts.Now
	}
	record.Rollout = t.Rollout
	record.Message = t.describe()
	return TemplateDecision{Template: record, Trial: t.trial(), Action: t.action(), Share: t.share(), WatchLeft: t.windowLeft}
}

// MovedFrom reports whether t differs from old in more than its explanation.
func (t Template) MovedFrom(old Template) bool {
	sameRollout := t.Generation == old.Generation && slices.Equal(t.Deployments, old.Deployments)
	return !sameRollout || Moved(t.Rollout, old.Rollout) || t.Control.Undone != old.Control.Undone
}

// isOpen reports whether the template still has pods, and is judged or has failed.
func (t Template) isOpen() bool {
	return t.Phase == service.PhaseProgressing || t.Phase == service.PhaseWatching || t.Phase == PhaseFailed
}

// following returns the rollout to judge: t, or one that has begun since. A view has one trial, so another Deployment's
// rollout waits for as long as t's has pods of both templates.
func (t Template) following(facts TemplateFacts) Template {
	var next Template
	for _, d := range facts.Deployments {
		switch revision := newest(d); {
		case len(d.Templates) < 2:
			if next.Revision == "" && t.missedRollout(d) {
				next.Revision, next.Baseline, next.Deployments = revision, t.survivor(), []podtemplate.Ref{d.Ref}
			}
		case t.isOpen() && revision == t.Revision:
			return t.withDeployments(facts)
		case revision == t.Baseline && hasTemplate(d, t.Revision): // an undo is neither delayed nor undone
		case next.Revision == "":
			next.Revision, next.Baseline = revision, t.baselineIn(d)
		}
	}
	if next.Revision == "" {
		return t
	}
	if next.Rejected = t.Rejected; t.Phase == PhaseFailed {
		next.Rejected = t.Revision
	}
	if next.Rejected == next.Revision {
		next.Rejected = ""
	}
	next.Generation, next.Phase = t.Generation+1, service.PhaseProgressing
	next.Began, next.Since = facts.Now, facts.Now
	return next.withDeployments(facts)
}

// missedRollout reports whether one of t's Deployments has only a template that neither t nor an undo can have left it
// with. Its pods were then replaced while there was no leader.
func (t Template) missedRollout(d podtemplate.Deployment) bool {
	expected := []string{t.Baseline, t.survivor()}
	if t.isOpen() {
		expected = append(expected, t.Revision)
	}
	return slices.Contains(t.Deployments, d.Ref) && !slices.Contains(expected, newest(d))
}

// survivor returns the template that t has left its Deployments with, or would if it ended now.
func (t Template) survivor() string {
	if t.Phase == service.PhaseWatching || t.Phase == service.PhaseComplete {
		return t.Revision
	}
	return t.Baseline
}

// withDeployments returns t with every Deployment that is going to its revision.
func (t Template) withDeployments(facts TemplateFacts) Template {
	for _, d := range facts.Deployments {
		joins := newest(d) == t.Revision && hasTemplate(d, t.Baseline)
		if joins && !slices.Contains(t.Deployments, d.Ref) {
			t.Deployments = append(slices.Clip(t.Deployments), d.Ref)
		}
	}
	return t
}

// baselineIn returns the baseline for the rollout that follows t in d: its oldest template, unless that has just failed.
func (t Template) baselineIn(d podtemplate.Deployment) string {
	hasFailed := t.Phase == PhaseFailed && d.Templates[0].Revision == t.Revision
	if hasFailed && len(d.Templates) > 2 {
		return d.Templates[1].Revision
	}
	return d.Templates[0].Revision
}

func newest(d podtemplate.Deployment) string { return d.Templates[len(d.Templates)-1].Revision }

func hasTemplate(d podtemplate.Deployment, revision string) bool {
	return slices.ContainsFunc(d.Templates, func(t podtemplate.Template) bool { return t.Revision == revision })
}
