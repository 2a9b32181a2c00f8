package rollout

import (
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

// The judge's own messages advise Fairlead's commands, which do not apply to a Deployment.

func (t *template) describe() string {
	control, d := t.stored.Control, t.stored.Deployments[0]
	subject := fmt.Sprintf("Template %s of Deployment %s", t.Revision, d)
	undo := fmt.Sprintf("To undo it, run `kubectl rollout undo -n %s deployment/%s`.", d.Namespace, d.Name)
	var sentences []string
	say := func(format string, args ...any) { sentences = append(sentences, fmt.Sprintf(format, args...)) }
	switch failed := t.Phase == PhaseFailed || t.Phase == service.PhaseRolledBack; {
	case failed && control.Undone:
		say("%s failed: %s. Fairlead undid the rollout. Correct the manifest before it is applied again.", subject, t.Cause)
	case t.Phase == service.PhaseRolledBack:
		say("%s failed: %s. Its pods are gone.", subject, t.Cause)
	case failed && control.Allowed:
		say("%s fails: %s. %s", subject, t.Cause, undo)
	case failed:
		say("%s fails: %s. %s With the annotation %s=true, Fairlead does that itself.", subject, t.Cause, undo, podtemplate.Annotation)
	case t.Phase == service.PhaseCanceled:
		say("%s lost its pods before it was verified.", subject)
	case t.Reason == service.ReasonSuspected:
		own := t.Analysis.Revision
		say("%s may have regressed: of %d requests, %d failed and %d got 4xx. %s", subject, own.Requests, own.Errors, own.ClientErrors, undo)
	case t.Reason == service.ReasonBothFailing:
		say("%s fails requests, but so does %s. Check their shared dependencies.", subject, t.Baseline)
	case t.Reason == service.ReasonVerified:
		say("%s showed no regression against %s.", subject, t.Baseline)
	case t.Phase == service.PhaseComplete:
		say("%s had too little evidence to be verified, and is no longer watched.", subject)
	case t.baseline.Pods > 0:
		say("%s is being compared with %s, whose pods answer the requests that it fails.", subject, t.Baseline)
	default:
		say("%s has replaced %s. A regression now raises an alert, but is not undone.", subject, t.Baseline)
	}
	if control.Paused {
		say("Fairlead has paused the rollout meanwhile.")
	}
	if control.Problem != "" {
		say("Fairlead cannot pause or undo the rollout: %s.", control.Problem)
	}
	return strings.Join(sentences, " ")
}

// Alerts returns an alert if the template needs an operator's attention.
func (d TemplateDecision) Alerts() condition.Alerts {
	var raised condition.Condition
	switch {
	case d.Phase == PhaseFailed, d.Phase == service.PhaseRolledBack && d.Control.Undone:
		raised = condition.TemplateFailed
	case d.Phase != service.PhaseWatching:
		return nil
	case d.Reason == service.ReasonSuspected:
		raised = condition.RegressionSuspected
	case d.Reason == service.ReasonBothFailing:
		raised = condition.BothRevisionsFailing
	default:
		return nil
	}
	details := map[string]string{"revision": d.Revision, "baseline": d.Baseline, "cause": string(d.Reason), "deployment": d.Deployments[0].String()}
	return condition.Alerts{raised.RaiseWith(alert.Alert{Message: d.Message, Since: d.Since, Details: details})}
}
