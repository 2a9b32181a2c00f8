package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// KindMove holds the latest move of each service that lists sources. It is written together with the
// shares in [policy.KindSources].
var KindMove = kind.New[Move]("source-rollout")

// Move is the rollout of a change in the weights of a service's sources. Its Revision is the source that
// gains the most traffic, and its Baseline the one that loses the most. Percent is always the former's
// current share. If the change needed no rollout, only Declared is set.
type Move struct {
	service.Rollout
	// Declared is the service's strategy for all moves.
	Declared service.Strategy `json:"declared,omitzero"`
	// From has the shares that a rollback restores, and To those that the weights ask for, by source.
	From map[string]int `json:"from,omitempty"`
	To   map[string]int `json:"to,omitempty"`
	// Started is when an operator requested the move.
	Started time.Time `json:"started,omitzero"`
	// Paused holds the canary at its step.
	Paused bool `json:"paused,omitempty"`
}

// downAfter is how long a source may have no healthy instance before its move is rolled back.
const downAfter = 5 * time.Second

// recheckTime is how long after a health check has been corrected its next probe of an instance may come.
const recheckTime = 15 * time.Second

// Forgotten returns the record that replaces m if there are no earlier shares to return to.
func (m Move) Forgotten() Move {
	return Move{Declared: m.Declared, Rollout: service.Rollout{Generation: m.Generation + 1}}
}

// Next returns the move from the current shares to the desired ones, which replaces m. The current shares
// must have served, because a rollback restores them.
func (m Move) Next(current, desired map[string]int, strategy service.Strategy, now time.Time) Move {
	next := Move{Declared: m.Declared, From: current, To: desired, Started: now}
	next.Generation = m.Generation + 1
	for _, name := range slices.Sorted(maps.Keys(desired)) {
		if gain := desired[name] - current[name]; gain > desired[next.Revision]-current[next.Revision] {
			next.Revision = name
		} else if -gain > current[next.Baseline]-desired[next.Baseline] {
			next.Baseline = name
		}
	}
	stepping, back := m.Phase == service.PhaseProgressing, next.Baseline == m.Revision && next.Revision == m.Baseline
	undoes := back && desired[m.Revision] <= m.From[m.Revision]
	if next.Revision == "" || next.Baseline == "" || !Retains(desired, current) {
		return m.Forgotten()
	}
	if stepping && undoes || next.withdrawsCanary(m) {
		return m.Forgotten()
	}
	switch sameTrial := next.Revision == m.Revision || back && !undoes && (stepping || len(strategy.Canary) == 0); {
	case !m.Active() || !Retains(desired, m.From):
	case sameTrial: // another share for the same source
		next.Revision, next.Baseline, next.From = m.Revision, m.Baseline, m.From
	case stepping: // a rollback must not return to an unfinished canary
		m.Phase = ""
		return m.Next(m.From, desired, strategy, now)
	}
	next.Strategy, next.Since = strategy.WithDefaults(false), now
	next.Strategy.Canary = slices.DeleteFunc(slices.Clone(strategy.Canary), func(p int) bool {
		return p <= current[next.Revision] || p >= desired[next.Revision]
	})
	next.Strategy.PauseAt = slices.DeleteFunc(slices.Clone(strategy.PauseAt), func(p int) bool { return !slices.Contains(next.Strategy.Canary, p) })
	if len(next.Strategy.Canary) == 0 {
		next.Strategy = next.Strategy.WithoutSteps()
	}
	next.Phase = service.PhaseProgressing
	return next.atStep(0)
}

// withdrawsCanary reports whether m takes all traffic from a source that was being tried beside the one that gains
// it. No rollback may then give it traffic again.
func (m Move) withdrawsCanary(previous Move) bool {
	switch {
	case m.To[m.Baseline] > 0:
		return false
	case m.Revision == previous.Revision: // the last step of a migration
		return false
	case m.Revision == previous.Baseline && m.Baseline == previous.Revision:
		return previous.To[m.Revision] > 0
	}
	return m.From[m.Baseline] < m.From[m.Revision]
}

// Retains reports whether desired still lists every source that has a share in from.
func Retains(desired, from map[string]int) bool {
	for name, percent := range from {
		if _, listed := desired[name]; !listed && percent > 0 {
			return false
		}
	}
	return true
}

// atStep returns m at a step of its canary or, after the last one, with the desired shares.
func (m Move) atStep(step int) Move {
	m.Step, m.Reason = step, service.ReasonShifting
	if m.Percent = m.To[m.Revision]; step < len(m.Strategy.Canary) {
		m.Percent = m.Strategy.Canary[step]
	} else {
		m.Phase, m.Reason = service.PhaseWatching, service.ReasonWatching
	}
	m.Message = fmt.Sprintf("%s gets %d%% of the traffic while it has healthy instances.", m.Revision, m.Percent)
	return m
}

// Shares returns the share that each source should have now, by name. All move in proportion to Revision's.
func (m Move) Shares() map[string]int {
	progress := float64(m.Percent-m.From[m.Revision]) / float64(m.To[m.Revision]-m.From[m.Revision])
	names, weights := slices.Sorted(maps.Keys(m.To)), []float64(nil)
	for _, name := range names {
		weights = append(weights, float64(m.From[name])+progress*float64(m.To[name]-m.From[name]))
	}
	out := map[string]int{}
	for i, percent := range policy.Apportion(weights) {
		out[names[i]] = percent
	}
	return out
}

// Promoted returns m after an operator has ended its current step, or all of them.
func (m Move) Promoted(full bool) Move {
	if full {
		return m.atStep(len(m.Strategy.Canary))
	}
	return m.atStep(m.Step + 1)
}

// Aborted returns m after an operator has undone it.
func (m Move) Aborted() Move {
	m.Reason, m.Cause = service.ReasonAborted, "an operator undid it"
	return m.rolledBack()
}

func (m Move) rolledBack() Move {
	if m.RolledBackAt = m.Percent; m.Phase == service.PhaseConfirming {
		m.RolledBackAt = m.To[m.Revision]
	}
	m.Phase, m.Percent = service.PhaseRolledBack, m.From[m.Revision]
	m.Message = fmt.Sprintf("The move from %s to %s was rolled back at %d%%: %s.", m.Baseline, m.Revision, m.RolledBackAt, m.Cause)
	return m
}

// MoveDecision is the state that a move should have now.
type MoveDecision struct {
	Move
	Changed   bool // it differs from the stored move in more than its explanation
	Waiting   bool // it cannot continue without an operator
	WatchLeft time.Duration
}

// EvaluateMove decides on the named service's move, given the health of its sources by name.
func EvaluateMove(name string, m Move, health map[string]policy.SourceHealth, o Observer) MoveDecision {
	if !m.Active() {
		return MoveDecision{Move: m}
	}
	s := &service.Snapshot{Service: name}
	j := moveJudge{
		judge: &judge{RolloutView: s.ViewRollout(m.Rollout), s: s, observer: o, watchPeriod: o.WatchPeriod()},
		move:  m, target: health[m.Revision], baseline: health[m.Baseline],
	}
	next := m
	switch r, passed := j.decide(); {
	case passed:
		next.Analysis = j.Analysis
		next = next.Promoted(false)
	case r.Phase == service.PhaseRollingBack:
		next.Reason, next.Cause, next.Analysis = r.Reason, r.Cause, r.Analysis
		next = next.rolledBack()
	default:
		next.Rollout = r
	}
	return MoveDecision{
		Move: next, Waiting: j.waiting, WatchLeft: j.watchLeft,
		Changed: next.Phase != m.Phase || next.Step != m.Step || next.Percent != m.Percent,
	}
}

// Alerts returns an alert if the named service's move needs an operator's attention.
func (d MoveDecision) Alerts(name string) []alert.Alert {
	reason, commands := d.Reason, []string{"explain"}
	switch {
	case d.Phase == service.PhaseRolledBack && d.Reason != service.ReasonAborted:
		reason, commands = "ReleaseRolledBack", append(commands, "retry")
	case !d.Active():
		return nil
	case d.Phase == service.PhaseConfirming, d.Reason == service.ReasonSlower, d.Reason == service.ReasonSuspected:
		reason, commands = service.ReasonSuspected, append(commands, "abort")
	case d.Waiting && d.Reason == service.ReasonInconclusive:
		reason, commands = "CanaryInconclusive", []string{"promote", "abort"}
	case d.Reason != service.ReasonBothFailing:
		return nil
	}
	a := alert.Alert{
		Reason: reason, Message: d.Message, Since: d.Since,
		Details: map[string]string{"source": d.Revision, "baseline": d.Baseline, "cause": string(d.Reason)},
	}
	return []alert.Alert{a.Suggest(name, commands...)}
}

// moveJudge applies the rules for revisions to two sources. Their instances are not Fairlead's to restart,
// so verdicts take the place of crashes.
type moveJudge struct {
	*judge
	move             Move
	target, baseline policy.SourceHealth
}

// progress returns the time and the growth of requests since the named timer's stage, or the move, changed.
func (j moveJudge) progress(timer string, stage any, requests uint64) (time.Duration, uint64) {
	return j.observer.Progress(j.s.Service, "move "+timer, fmt.Sprint(j.Since.UnixNano(), j.Phase, j.Step, stage), requests)
}

func (j moveJudge) options() canary.Options {
	elapsed, _ := j.progress("warm-up", j.target.Healthy > 0, 0)
	return canary.Options{
		WarmingUp:   elapsed < j.Strategy.WarmUp && j.Phase != service.PhaseConfirming,
		AllowSlower: !j.inCanary() && !j.Strategy.RollsBackOnLatency(),
	}
}

// compare updates Analysis. The comparison continues from one canary step to the next.
func (j moveJudge) compare() {
	j.Analysis = j.observer.Compare(canary.Key{
		Service: j.s.Service, Revision: routing.SourceGroup(j.Revision), Baseline: routing.SourceGroup(j.Baseline),
		Round: fmt.Sprint(j.Generation, j.inCanary(), j.Checks),
	}, j.options())
}

// targetState is what the verdicts say about the source that gains traffic.
type targetState int

const (
	targetHealthy           targetState = iota
	targetAwaited                       // it is starting or recovering, and any other source with a share serves meanwhile
	targetFailsWithBaseline             // a wrong check or a shared outage explains it, and a rollback would not help
	targetDown
)

func (j moveJudge) targetState() targetState {
	baselineFails := !j.baseline.PassesCheck()
	ago, seen := j.observer.Since(j.s.Service, "move: both sources fail", j.target.Healthy == 0 && baselineFails)
	switch {
	case j.target.Healthy > 0:
		return targetHealthy
	case j.target.Unhealthy == 0 && j.Percent < 100:
		return targetAwaited
	case !j.target.Listens() && j.baseline.Listens(): // no health check is to blame for that
		return targetDown
	case baselineFails:
		return targetFailsWithBaseline
	case seen && (ago < recheckTime || j.target.Recovering > 0): // the baseline was only the first to recover
		return targetAwaited
	}
	return targetDown
}

// decide returns the next state, or reports that the current canary step has passed.
func (j moveJudge) decide() (_ service.Rollout, passed bool) {
	if !j.inCanary() && (!*j.Strategy.AutoRollback || j.watchPeriod <= 0) {
		return j.enter(service.PhaseComplete, service.ReasonNotVerified, "%s has %d%% of the traffic. Automatic rollback is off.", j.Revision, j.Percent), false
	}
	state := j.targetState()
	if elapsed, _ := j.progress("down", state, 0); state == targetDown && elapsed >= downAfter {
		return j.rollBack(alert.Reason(service.FailureNotReady), "it has no healthy instance"), false
	}
	shared := j.move.Shares()[j.Baseline] > 0
	if j.Analysis = (canary.Result{}); shared {
		j.compare()
	}
	if reason, cause := j.failure(); reason != "" && j.baseline.Serves() {
		return j.rollBack(reason, cause), false
	}
	elapsed, requests := j.progress("stage", fmt.Sprint(j.target.Healthy > 0, j.Analysis.BothFailing && j.inCanary()), j.Analysis.Compared)
	switch {
	case state == targetFailsWithBaseline:
		j.waiting = true
		return j.explain(service.ReasonBothFailing, "Neither %s nor %s has an instance that passes the health check, so the move is not rolled back. "+
			"Check the health contract, the probers and their shared dependencies.", j.Revision, j.Baseline), false
	case state != targetHealthy:
		return j.explain(service.ReasonNoTraffic, "%s has %d%% of the traffic, but no healthy instance yet.", j.Revision, j.Percent), false
	case j.inCanary() && j.move.Paused:
		j.waiting = true
		return j.explain(service.ReasonRolloutPaused, "The move to %s is paused at %d%%, and is still rolled back if it regresses. "+
			"To continue, run `fairlead rollout resume %s`.", j.Revision, j.Percent, j.s.Service), false
	case j.inCanary():
		if j.Analysis.Regression != "" { // the baseline cannot take the traffic back
			j.waiting = true
			return j.bothFailing(), false
		}
		return j.judgeStep(elapsed, requests)
	case j.Phase == service.PhaseConfirming:
		return j.confirm(elapsed), false
	}
	return j.watch(elapsed, shared), false
}

// watch judges a source that has its desired share. shared is set if it is being compared with the baseline.
func (j moveJudge) watch(elapsed time.Duration, shared bool) service.Rollout {
	var past canary.Summary
	obstacle := ""
	if !shared {
		s := j.observer.Suspect(j.s.Service, routing.SourceGroup(j.Revision), routing.SourceGroup(j.Baseline), j.options())
		past = s.Baseline
		j.Analysis = canary.Result{
			Revision: s.Revision, Compared: s.Revision.Requests,
			Slower: s.Kind == canary.Latency, Rejecting: s.Kind == canary.ClientErrors,
		}
		// A new leader knows nothing about the baseline's past requests.
		unexplained := s.Revision.Requests >= minBetterRequests && failsOften(s.Revision) && j.Checks == 0
		switch {
		case !s.Kind.Justifies(j.Strategy.RollsBackOnLatency()) && !unexplained:
		case j.BaselineUnfit:
			obstacle = j.doubt()
		case j.baseline.Healthy == 0:
			obstacle = j.Baseline + " has no healthy instance"
		case j.Checks >= maxChecks || j.Checks > 0 && elapsed < confirmInterval:
			obstacle = "no further comparison with " + j.Baseline + " is due"
		default:
			share := max(min(confirmShare, (j.Percent-j.move.From[j.Revision])/2), 1)
			j.Checks, j.Percent = j.Checks+1, j.Percent-share
			return j.enter(service.PhaseConfirming, alert.Reason(cmp.Or(s.Kind, canary.ErrorRate)),
				"%s may have regressed. Sending %d%% of the traffic to %s to compare them.", j.Revision, share, j.Baseline)
		}
	}
	j.watchLeft = j.watchPeriod - elapsed
	next := j.watchResult(obstacle, past, shared, j.watchLeft <= 0)
	switch {
	case j.watchLeft > 0, next.Reason == service.ReasonSuspected, next.Reason == service.ReasonBothFailing:
		return next // an open problem keeps the watch, and its alert
	case next.Reason == service.ReasonInconclusive:
		next.Reason, next.Message = service.ReasonNotVerified, j.Revision+" had too few requests to be verified, and is no longer watched."
	}
	next.Phase = service.PhaseComplete
	return next
}

// confirm ends the comparison of a suspected source with the baseline, once it has had enough time.
func (j moveJudge) confirm(elapsed time.Duration) service.Rollout {
	a := j.Analysis
	pending := a.Undecided || a.Baseline.Requests == 0 && !a.BothFailing
	if !a.BaselineUnfit && j.baseline.Healthy > 0 && (elapsed < confirmDuration || elapsed < confirmTimeout && pending) {
		return j.Rollout
	}
	j.Phase, j.Percent, j.BaselineUnfit = service.PhaseWatching, j.move.To[j.Revision], a.BaselineUnfit
	if a.BothFailing {
		return j.bothFailing()
	}
	return j.explain(service.ReasonWatching, "The comparison with %s showed no regression, so %s gets its traffic back.", j.Baseline, j.Revision)
}
