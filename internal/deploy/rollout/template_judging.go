package rollout

import (
	"fmt"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
)

const (
	// The pause lasts for minHold after the first new pod is ready, and for up to maxHold while there is too little evidence.
	minHold, maxHold = 15 * time.Second, time.Minute
	// templateReadyTimeout is Kubernetes' default progress deadline, which does not run during a pause.
	templateReadyTimeout = 10 * time.Minute
)

// templateStrategy makes the pause one step of a canary. Nobody can promote a Deployment's, so it always ends by itself.
var templateStrategy = service.Strategy{
	StepDuration: minHold, StepTimeout: maxHold, MinRequests: service.DefaultMinRequests, OnInconclusive: service.InconclusivePromote,
}.WithDefaults(false)

// template is a [Template] while it is being decided.
type template struct {
	progress
	stored        Template
	facts         TemplateFacts
	own, baseline podtemplate.Template
}

func newTemplate(stored Template, facts TemplateFacts, o Observer) *template {
	t := &template{Rollout: stored.Rollout, service: facts.Service, observer: o, window: o.WatchPeriod(), stored: stored, facts: facts}
	t.own, t.baseline = t.pods(t.Revision), t.pods(t.Baseline)
	return t
}

// pods sums a revision's pods in the rollout's Deployments.
func (t *template) pods(revision string) (sum podtemplate.Template) {
	for _, d := range t.facts.Deployments {
		for _, x := range d.Templates {
			if x.Revision == revision && slices.Contains(t.stored.Deployments, d.Ref) {
				sum.Pods += x.Pods
				sum.Ready += x.Ready
				sum.Crashing += x.Crashing
			}
		}
	}
	return sum
}

// share returns the template's percentage of the ready pods.
func (t *template) share() int { return 100 * t.own.Ready / max(1, t.own.Ready+t.baseline.Ready) }

func (t *template) decide() {
	switch {
	case !t.stored.isOpen():
	case t.own.Pods == 0 && t.Phase == PhaseFailed:
		t.Phase = service.PhaseRolledBack
	case t.own.Pods == 0:
		t.Phase, t.Reason = service.PhaseCanceled, service.ReasonAborted
	case t.Phase != PhaseFailed:
		t.judge()
	}
}

// mayReturn reports whether the baseline is a template to keep, and to go back to.
func (t *template) mayReturn() bool { return t.Baseline != t.stored.Rejected }

func (t *template) judge() {
	overdue := t.facts.Now.Sub(t.Began) > templateReadyTimeout+maxHold // pods that flap restart the step
	if t.baseline.Ready == 0 || !t.mayReturn() || overdue {
		t.Phase = service.PhaseWatching
	}
	e := t.evidence()
	v := judge.Judge(e)
	t.Reason, t.Analysis, t.windowLeft = v.Reason, e.Requests, e.WindowLeft
	switch judge.ChangeFor(e, v) {
	case judge.RollBack:
		t.Phase, t.Cause = PhaseFailed, rollbackCause(v)
	case judge.Advance, judge.AskOperator:
		t.Phase = service.PhaseWatching
	case judge.Finish:
		t.Phase = service.PhaseComplete
	default:
	}
}

func (t *template) evidence() judge.Evidence {
	e := t.recordedEvidence(judge.Watching)
	e.Strategy = templateStrategy
	e.Share, e.RequestedShare = max(1, t.share()), 100
	e.Baseline.Share, e.Baseline.State = 100-e.Share, judge.CannotShare // Kubernetes decides how many pods each side has
	e.Instances = t.instances()
	t.addConvictions(&e, t.facts.Gateways)
	_, warmFor := t.stage("warm-up", 0, t.own.Ready > 0)
	options := canary.Options{WarmingUp: warmFor < e.Strategy.WarmUp, AllowSlower: true}
	if t.baseline.Pods > 0 {
		key := canary.Key{Service: t.service, Revision: t.Revision, Baseline: t.Baseline, Round: fmt.Sprint(t.Began.UnixNano())}
		e.Requests = t.observer.Compare(key, options)
	} else {
		t.addHistory(&e, t.Baseline, t.observer.Suspect(t.service, t.Revision, t.Baseline, options))
	}
	switch {
	case t.Phase == service.PhaseProgressing:
		e.Stage = judge.Canary
		e.StepRequests, e.Elapsed = t.stage("step", e.Requests.Compared, t.own.Ready > 0)
	case t.baseline.Pods > 0: // the window begins when the last old pod has gone
		e.WindowLeft = t.window
	default:
		_, e.Elapsed = t.stage("window", 0)
		if e.WindowLeft = max(0, t.window-e.Elapsed); e.WindowLeft == 0 {
			e.Stage = judge.Closing
		}
	}
	return e
}

// stage returns the growth of requests, and the time, since the rollout began or a part of stage last changed.
func (t *template) stage(timer string, requests uint64, stage ...any) (uint64, time.Duration) {
	elapsed, grown := t.counter("template "+timer, requests, t.Began.UnixNano(), stage)
	return grown, elapsed
}

// instances blames the template for its pods' failures only while the baseline's show that the cause is not shared.
func (t *template) instances() judge.Instances {
	_, unreadyFor := t.stage("unready", 0, t.own.Ready > 0)
	baselineWorks := t.baseline.Ready > 0 && t.baseline.Crashing == 0
	switch {
	case baselineWorks && 2*t.own.Crashing >= t.own.Pods:
		return judge.Instances{State: judge.CrashLoop, Detail: fmt.Sprintf("%d of its %d pods keep restarting", t.own.Crashing, t.own.Pods)}
	case t.own.Ready > 0:
		return judge.Instances{State: judge.Working}
	case baselineWorks && unreadyFor > templateReadyTimeout:
		return judge.Instances{State: judge.NotStarting, Detail: fmt.Sprint("none of its pods has been ready for ", templateReadyTimeout)}
	}
	return judge.Instances{State: judge.NoneReady}
}

func (t *template) action() podtemplate.Action {
	switch {
	case t.Phase == service.PhaseProgressing:
		return podtemplate.Hold
	case t.Phase == PhaseFailed && t.mayReturn():
		return podtemplate.Undo
	}
	return podtemplate.Proceed
}

func (t *template) trial() podtemplate.Trial {
	if !(Template{Rollout: t.Rollout}).isOpen() {
		return podtemplate.Trial{}
	}
	trial := podtemplate.Trial{Revision: t.Revision, Baseline: t.Baseline, Rescue: t.baseline.Pods > 0}
	failed, successor := t.stored.Rejected, t.own.Ready
	if t.Phase == PhaseFailed {
		failed, successor = t.Revision, 0
	}
	if t.mayReturn() {
		successor += t.baseline.Ready
	}
	// As with the fraction guard, the others get all requests only while they are at least half of the pods.
	if pods := t.pods(failed); pods.Pods > 0 && successor >= max(1, pods.Ready) {
		trial.Withdrawn = failed
	}
	return trial
}
