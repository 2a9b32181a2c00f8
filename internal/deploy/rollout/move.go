package rollout

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

const (
	// downAfter is how long a source may have no healthy instance before its move is rolled back.
	downAfter = 5 * time.Second
	// recheckTime is how long after a health check has been corrected its next probe of an instance may come.
	recheckTime = 15 * time.Second
)

// MoveDecision is the state that a move should have now.
type MoveDecision struct {
	Move
	Changed   bool // it differs from the stored move in more than its explanation
	Waiting   bool // it cannot continue without an operator
	WatchLeft time.Duration
}

// EvaluateMove decides on the named service's move, given the health of its sources by name.
func EvaluateMove(name string, stored Move, health map[string]policy.SourceHealth, o Observer) MoveDecision {
	if !stored.Active() {
		return MoveDecision{Move: stored}
	}
	m := move{
		Rollout: stored.Rollout, service: name, observer: o, window: o.WatchPeriod(),
		stored: stored, target: health[stored.Revision], baseline: health[stored.Baseline],
	}
	m.decide()
	return MoveDecision{Move: m.record(), Changed: Moved(stored.Rollout, m.Rollout), Waiting: m.waiting, WatchLeft: m.windowLeft}
}

// move is a [Move] while it is being decided.
type move struct {
	progress
	stored           Move
	target, baseline policy.SourceHealth
}

func (m *move) record() Move {
	record := m.stored
	record.Rollout = m.Rollout
	return record
}

func (m *move) decide() {
	if !m.inCanary() && !m.watched() {
		m.enter(service.PhaseComplete, service.ReasonNotVerified, "%s has %d%% of the traffic. Automatic rollback is off.", m.Revision, m.Percent)
		return
	}
	e := m.evidence()
	v := judge.Judge(e)
	m.Analysis, m.windowLeft = e.Requests, e.WindowLeft
	outranksPause := v.Outcome == judge.Fail || e.Instances.State == judge.BothFailCheck
	if m.inCanary() && m.stored.Paused && !outranksPause {
		m.waiting = true
		m.explain(service.ReasonRolloutPaused, "The move to %s is paused at %d%%, and is still rolled back if it regresses. "+
			"To continue, run `fairlead rollout resume %s`.", m.Revision, m.Percent, m.service)
		return
	}
	m.apply(e, v)
}

// apply makes the change that follows the verdict v on e. A move has no overtime: an open problem keeps its watch.
func (m *move) apply(e judge.Evidence, v judge.Verdict) {
	switch change := judge.ChangeFor(e, v); change {
	case judge.RollBack:
		m.Reason, m.Cause = v.Reason, rollbackCause(v)
		m.Rollout = m.record().rolledBack().Rollout
	case judge.Advance:
		m.Rollout = m.record().Promoted(false).Rollout
	case judge.StartCheck:
		gained := m.Percent - m.stored.From[m.Revision]
		m.startCheck(v.Reason, m.Percent, max(min(checkShare, gained/2), 1))
	case judge.EndCheck, judge.EndAllChecks:
		m.progress.apply(change, e, v)
		m.Phase, m.Percent = service.PhaseWatching, e.RequestedShare
	case judge.Finish:
		switch v.Need {
		case judge.NeedsOperator:
			change = judge.Hold
		case judge.NeedsRequests:
			v = judge.NotVerified(m.Revision)
		}
		m.progress.apply(change, e, v)
	default:
		m.progress.apply(change, e, v)
	}
}

func (m *move) evidence() judge.Evidence {
	e := m.recordedEvidence(judge.Watching)
	e.Share, e.RequestedShare = m.Percent, m.stored.To[m.Revision]
	e.Instances, e.Baseline.Share = m.instances(), m.stored.Shares()[m.Baseline]
	if m.baseline.Healthy == 0 {
		e.Baseline.State = judge.Dead
	}
	m.addRequests(&e)
	e.Elapsed, e.StepRequests = m.stageCounter("stage", e.Requests.Compared, m.target.Healthy > 0, m.inCanary() && e.Requests.BothFailing)
	switch {
	case m.inCanary():
		e.Stage = judge.Canary
	case m.Phase == service.PhaseConfirming:
		e.Stage, e.Errors = judge.Checking, m.errorTrend(e.Requests.Revision)
		if e.Baseline.State == judge.Dead { // its instances are not Fairlead's to start
			e.Baseline.State, e.Baseline.Failure = judge.FailedToStart, "it has no healthy instance"
		}
	case e.Elapsed < m.window:
		e.WindowLeft = m.window - e.Elapsed
	default:
		e.Stage = judge.Closing
	}
	return e
}

// stageCounter returns the time, and the growth of requests, since the move or the named timer's stage changed.
func (m *move) stageCounter(timer string, requests uint64, stage ...any) (time.Duration, uint64) {
	return m.counter("move "+timer, requests, m.Since.UnixNano(), m.Phase, m.Step, stage)
}

// addRequests compares the sources' requests. The comparison continues from one canary step to the next.
func (m *move) addRequests(e *judge.Evidence) {
	healthyFor, _ := m.stageCounter("warm-up", 0, m.target.Healthy > 0)
	options := canary.Options{WarmingUp: healthyFor < m.Strategy.WarmUp && m.Phase != service.PhaseConfirming, AllowSlower: m.allowsSlowness()}
	target, baseline := routing.SourceGroup(m.Revision), routing.SourceGroup(m.Baseline)
	if e.Baseline.Share == 0 {
		m.addHistory(e, m.Baseline, m.observer.Suspect(m.service, target, baseline, options))
		return
	}
	key := canary.Key{Service: m.service, Revision: target, Baseline: baseline, Round: fmt.Sprint(m.Generation, m.inCanary(), m.Checks)}
	e.Requests = m.observer.Compare(key, options)
	if e.Requests.Regression != "" && !m.baseline.Serves() { // it could not take the traffic back
		e.Requests.Regression, e.Requests.BothFailing = "", true
	}
}

// instances describes the source that gains traffic. Its instances are not Fairlead's to restart, so health checks take
// the place of crashes.
func (m *move) instances() judge.Instances {
	state := m.targetState()
	if elapsed, _ := m.stageCounter("down", 0, state); state == judge.NotStarting && elapsed < downAfter {
		state = judge.Awaited
	}
	return judge.Instances{State: state, Detail: "it has no healthy instance"}
}

func (m *move) targetState() judge.InstanceState {
	baselineFails := !m.baseline.PassesCheck()
	ago, bothFailed := m.observer.Since(m.service, "move: both sources fail", m.target.Healthy == 0 && baselineFails)
	mayRecover := ago < recheckTime || m.target.Recovering > 0
	switch {
	case m.target.Healthy > 0:
		return judge.Working
	case m.target.Unhealthy == 0 && m.Percent < 100:
		return judge.Awaited
	case !m.target.Listens() && m.baseline.Listens(): // no health check is to blame for that
		return judge.NotStarting
	case baselineFails:
		return judge.BothFailCheck
	case bothFailed && mayRecover: // the baseline was only the first to recover
		return judge.Awaited
	}
	return judge.NotStarting
}
