package rollout

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
)

// checkShare is the percentage of the traffic that the baseline gets in a check.
const checkShare = 10

// Errors have paused, or ended, once this much time and this many requests have followed the last one.
const (
	pausedAfter, pausedRequests = 5 * time.Second, 10
	endedAfter, endedRequests   = 15 * time.Second, 100
)

// progress is what the rollouts of revisions and of sources have in common.
type progress struct {
	service.Rollout
	service  string
	observer Observer
	window   time.Duration // see [Observer.WatchPeriod]

	waiting    bool // the rollout cannot continue without an operator
	windowLeft time.Duration
}

// timer returns the time since the named timer's stage last changed.
func (p *progress) timer(name string, stage ...any) time.Duration {
	elapsed, _ := p.counter(name, 0, stage...)
	return elapsed
}

// counter is like timer, and also returns the growth of count.
func (p *progress) counter(name string, count uint64, stage ...any) (time.Duration, uint64) {
	return p.observer.Progress(p.service, name, fmt.Sprintln(stage...), count)
}

// inCanary reports whether the rollout is at a step of a canary.
func (p *progress) inCanary() bool {
	return p.Phase == service.PhaseProgressing && len(p.Strategy.Canary) > 0 && !p.Strategy.SlowStart
}

// watched reports whether the release is rolled back automatically once its steps are done.
func (p *progress) watched() bool { return *p.Strategy.AutoRollback && p.window > 0 }

func (p *progress) allowsSlowness() bool { return !p.inCanary() && !p.Strategy.RollsBackOnLatency() }

// recordedEvidence returns the evidence that is part of the record.
func (p *progress) recordedEvidence(stage judge.Stage) judge.Evidence {
	checks := judge.Checks{Count: p.Checks, Suspect: p.Reason}
	switch {
	case p.BaselineUnfit:
		checks.Last = judge.FoundUnfit
	case p.Reason == service.ReasonBothFailing:
		checks.Last = judge.FoundBothFailing
	}
	return judge.Evidence{
		Service: p.service, Release: p.Revision, Strategy: p.Strategy, Stage: stage,
		Baseline: judge.Baseline{Name: p.Baseline}, Checks: checks,
	}
}

// addHistory adds the comparison of the release with the earlier requests of the named revision or source.
func (p *progress) addHistory(e *judge.Evidence, of string, s canary.Suspicion) {
	e.History = judge.History{Of: of, Requests: s.Baseline, Suspicion: s.Kind}
	e.Requests = canary.Result{
		Revision: s.Revision, Compared: s.Revision.Requests,
		Slower: s.Kind == canary.Latency, Rejecting: s.Kind == canary.ClientErrors,
	}
	e.Errors = p.errorTrend(s.Revision)
}

func (p *progress) errorTrend(s canary.Summary) (errors judge.Errors) {
	quietFor, answered := p.counter(p.Revision+" errors", s.Requests, p.Phase, s.Errors)
	if s.Errors > 0 && answered >= pausedRequests {
		errors.SucceededSince = answered
	}
	switch {
	case quietFor >= endedAfter && answered >= endedRequests:
		errors.Trend = judge.Ended
	case quietFor >= pausedAfter && answered >= pausedRequests:
		errors.Trend = judge.Paused
	}
	return errors
}

// apply makes one of the changes that are the same for revisions and sources.
func (p *progress) apply(change judge.Change, e judge.Evidence, v judge.Verdict) {
	commands := fmt.Sprintf("Run `fairlead promote %s` or `fairlead abort %[1]s`.", p.service)
	p.Reason, p.Message = v.Reason, v.Message
	switch change {
	case judge.AskOperator:
		p.waiting = true
		if v.Cause != "" {
			p.explain(v.Reason, "The canary of %s is inconclusive at %d%%: %s. %s", p.Revision, p.Percent, v.Cause, commands)
		}
	case judge.AwaitApproval:
		p.waiting = true
		result := "passed"
		if v.Outcome != judge.Pass {
			result = "was inconclusive"
		}
		p.explain(service.ReasonAwaitingPromotion, "The canary of %s %s at %d%%, and waits for approval. %s", p.Revision, result, p.Percent, commands)
	case judge.EndCheck:
		p.Phase, p.BaselineUnfit = service.PhaseWatching, e.Requests.BaselineUnfit
	case judge.EndAllChecks:
		p.Phase, p.Checks = service.PhaseComplete, judge.MaxChecks
	case judge.Finish:
		p.Phase = service.PhaseComplete
	}
}

// startCheck gives the baseline the given part of the release's share.
func (p *progress) startCheck(suspicion alert.Reason, share, part int) {
	p.Checks++
	p.Percent = share - part
	p.enter(service.PhaseConfirming, suspicion, "%s", judge.CheckText(p.Revision, p.Baseline, part))
}

// rollbackCause returns the clause that explains the rollback which follows v.
func rollbackCause(v judge.Verdict) string {
	if v.Outcome == judge.Unknown {
		return "its canary was inconclusive, because " + v.Cause
	}
	return v.Cause
}

// explain sets the reason and message.
func (p *progress) explain(reason alert.Reason, format string, args ...any) {
	p.enter(p.Phase, reason, format, args...)
}

func (p *progress) enter(phase service.Phase, reason alert.Reason, format string, args ...any) {
	p.Phase, p.Reason, p.Message = phase, reason, fmt.Sprintf(format, args...)
}
