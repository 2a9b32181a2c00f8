package service

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
)

// ChangeState is how far a change has got. Its values are part of the API.
//
//	open ──► done ──► failed or aborted, if its rollout is rolled back automatically, or aborted
//	│ ▲  └─► failed, blocked, aborted, superseded
//	▼ │
//	stalled
type ChangeState string

const (
	ChangeOpen       ChangeState = "open"
	ChangeStalled    ChangeState = "stalled" // an attempt has failed, and awaits a retry or an operator
	ChangeDone       ChangeState = "done"
	ChangeFailed     ChangeState = "failed"
	ChangeBlocked    ChangeState = "blocked" // it is saved, but has no effect because a deploy has failed
	ChangeAborted    ChangeState = "aborted"
	ChangeSuperseded ChangeState = "superseded"
)

// Outcome is the state of a change, and the reason for it.
type Outcome struct {
	State ChangeState `json:"state"`
	// Revision is the revision that the change deployed, if any.
	Revision string    `json:"revision,omitempty"`
	Code     saga.Code `json:"code,omitempty"`
	Reason   string    `json:"reason,omitempty"`
	Findings *Findings `json:"findings,omitempty"`
}

// ChangeLog has the records that show what has become of a service's changes. It changes none of them.
type ChangeLog struct {
	Desired *Desired
	Catalog *Catalog
	Sagas   []saga.Record
}

// ChangeLog returns the service's [ChangeLog].
func (s *Snapshot) ChangeLog() ChangeLog {
	l := ChangeLog{Desired: &s.Desired.Value, Catalog: &s.Catalog.Value}
	for _, doc := range s.Sagas {
		l.Sagas = append(l.Sagas, doc.Value)
	}
	return l
}

// Settled returns the desired state with the outcomes of the changes that have ended, which then outlast their sagas.
func (l ChangeLog) Settled() Desired {
	d := *l.Desired
	d.Changes = slices.Clone(d.Changes)
	for i, c := range d.Changes {
		o, r := l.Outcome(c)
		mayGoOn := o.State == ChangeOpen || o.State == ChangeStalled || o.State == ChangeBlocked && r.Open()
		if !mayGoOn {
			d.Changes[i].Outcome = o
		}
	}
	return d
}

// Outcome returns how far c has got, and the saga that shows it. That is zero if there is none.
func (l ChangeLog) Outcome(c Change) (Outcome, saga.Record) {
	p := l.follow(c)
	if c.Outcome.State != "" {
		return c.Outcome, p.saga
	}
	if p.needsNoMoreWork() {
		return p.outcome(ChangeDone), p.saga
	}
	if o, decided := p.bySaga(); decided {
		return o, p.saga
	}
	if failed, blocked := p.blocker(); blocked {
		reason := fmt.Sprintf("the change is saved but not applied, because the earlier deploy of %s failed (%s)", failed.Subject, failed.Code)
		return Outcome{State: ChangeBlocked, Code: failed.Code, Reason: reason}, failed
	}
	switch {
	case p.tookEffect():
		return p.outcome(ChangeDone), p.saga
	case p.ended && !p.sagaIsActive() && !p.awaitsRollback():
		return p.replaced(), p.saga
	}
	return p.outcome(ChangeOpen), p.saga
}

// changeProgress is a change together with what has happened since.
type changeProgress struct {
	ChangeLog
	Change
	rule changeRule
	// ended is set if successor, a later change, has ended this one.
	ended     bool
	successor Change
	// saga is the one that is working on the change, or was the last to. own is unset if it belongs to an earlier change.
	saga saga.Record
	own  bool
}

func (l ChangeLog) follow(c Change) changeProgress {
	p := changeProgress{ChangeLog: l, Change: c, rule: changeRules[c.Kind]}
	p.successor, p.ended = l.successor(c)
	p.saga, p.own = p.findSaga()
	return p
}

// successor returns the first later change that ends c.
func (l ChangeLog) successor(c Change) (Change, bool) {
	d, rollout := l.Desired, &l.Catalog.Rollout
	if next, found := list.Find(d.Changes, func(next Change) bool { return next.Generation > c.Generation && next.ends(c) }); found {
		return next, true
	}
	if !d.StandingOf(c.Generation).SameRelease() { // an earlier release of Fairlead did not record it
		return d.ChangeAt(d.lastRequest(), ""), true
	}
	if c.Kind == ChangeTraffic && rollout.RollbackGeneration >= c.Generation { // it is recorded only when it has finished
		return Change{Generation: rollout.RollbackGeneration + 1, Kind: ChangeAutoRollback}, true
	}
	return Change{}, false
}

// findSaga prefers the change's own deploy, then an earlier saga that it has to wait for, then its newest saga.
func (p changeProgress) findSaga() (_ saga.Record, own bool) {
	carriers := list.Filter(p.Sagas, p.isCarriedBy)
	if r, found := newestSaga(carriers, func(r saga.Record) bool { return r.Kind == WorkDeploy }); found {
		return r, true
	}
	if r, found := newestSaga(carriers, func(r saga.Record) bool { return r.Kind == p.rule.saga && r.State == saga.Done }); found {
		return r, true
	}
	earlier, waits := newestSaga(p.Sagas, p.waitsFor)
	r, found := newestSaga(carriers, func(saga.Record) bool { return true })
	if waits && (!found || earlier.Open() && p.Kind != ChangeAbort || p.Desired.BlockedBy(earlier)) {
		return earlier, false
	}
	return r, found
}

// isCarriedBy reports whether saga r carries out the change. A saga has the generation that was current when it
// began, which is a later one if the change had to wait.
func (p changeProgress) isCarriedBy(r saga.Record) bool {
	if r.Kind == WorkCollect || r.Generation < p.Generation || p.ended && r.Generation >= p.successor.Generation {
		return false
	}
	sameGeneration := r.Generation == p.Generation
	switch {
	case p.rule.saga != "" && len(p.Catalog.Traffic) > 0:
		return r.Kind == p.rule.saga
	case p.rule.saga != "": // it takes effect with the service's first deploy
		return r.Kind == p.rule.saga || sameGeneration
	case r.Kind == WorkDeploy:
		return sameGeneration || p.isAbout(release)
	case r.Open() && p.isAbout(release) && p.Catalog.ObservedGeneration >= p.Generation:
		return false // it is later upkeep
	}
	return sameGeneration || r.Kind == WorkTraffic && p.isAbout(release) && !p.Desired.SplitChangedSince(p.Generation)
}

// waitsFor reports whether r belongs to a change that was open when this one was made, and that this one steers or continues.
func (p changeProgress) waitsFor(r saga.Record) bool {
	if r.Generation >= p.Generation || !p.isAbout(course) && !p.SameRelease {
		return false
	}
	wasOpen := slices.ContainsFunc(p.Desired.Changes, func(c Change) bool { return c.Generation <= r.Generation && c.Outcome.State == "" })
	switch {
	case !wasOpen && !r.Open(), r.Kind == WorkCollect:
		return false
	case p.Kind == ChangeAbort:
		return true
	}
	goesOn := r.State == saga.Running || r.State == saga.Done || p.Desired.BlockedBy(r)
	return goesOn && (r.Kind == WorkDeploy || r.Kind == WorkTraffic && p.isAbout(course))
}

func newestSaga(sagas []saga.Record, match func(saga.Record) bool) (saga.Record, bool) {
	if sagas = list.Filter(sagas, match); len(sagas) > 0 {
		return slices.MaxFunc(sagas, saga.Record.Compare), true
	}
	return saga.Record{}, false
}

// abortsRollout reports whether the change is the abort of a gradual rollout.
func (p changeProgress) abortsRollout() bool {
	return p.Kind == ChangeAbort && p.Desired.AbortedRollout != "" && p.Desired.AbortedRollout == p.Catalog.Rollout.Revision
}

// awaitsRollback reports whether the change has aborted a rollout, whose traffic is still moving back.
func (p changeProgress) awaitsRollback() bool { return p.abortsRollout() && p.Catalog.Rollout.Active() }

// needsNoMoreWork reports whether a change is done, whatever becomes of the saga that shares its generation.
func (p changeProgress) needsNoMoreWork() bool {
	// The planner starts a scale or restart only when no deploy or traffic change is due, so such a saga proves that
	// this change was handled.
	wentOn := slices.ContainsFunc(p.Sagas, func(r saga.Record) bool { return p.isCarriedBy(r) && !isPausable(r) })
	switch p.Kind {
	case ChangeAutoRollback: // it is recorded when it has finished
		return true
	case ChangePause:
		return wentOn || !p.ended && p.saga.PauseReason != ""
	case ChangeResume, ChangePromote:
		return wentOn
	case ChangeRollback: // an earlier scale may go on after the traffic has moved, and must not fail the rollback
		movedTraffic := func(r saga.Record) bool { return p.isCarriedBy(r) && r.Kind == WorkTraffic && r.State == saga.Done }
		return wentOn && slices.ContainsFunc(p.Sagas, movedTraffic)
	}
	return false
}

func (p changeProgress) sagaIsOpen() bool { return p.saga.ID != "" && p.saga.Open() }

func (p changeProgress) sagaIsActive() bool {
	return p.saga.State == saga.Running || p.saga.State == saga.Compensating
}

// bySaga returns the outcome that the state of the change's saga implies, if it implies one.
func (p changeProgress) bySaga() (_ Outcome, decided bool) {
	r := p.saga
	if !p.own && !p.Desired.BlockedBy(r) {
		return Outcome{}, false
	}
	switch r.State {
	case saga.Done:
		if r.Kind == p.rule.saga { // other changes may need several sagas
			return p.outcome(ChangeDone), true
		}
	case saga.Failed:
		if r.Code == "" {
			return p.failure(ChangeAborted), true
		}
		return p.failure(ChangeFailed), true
	case saga.Parked:
		return p.failure(ChangeStalled), true
	case saga.Waiting:
		retriedToTheEnd := r.Kind == WorkDelete
		if !retriedToTheEnd && !p.ended && !p.waitsBehindDeploy() {
			return p.failure(ChangeStalled), true
		}
	case saga.Superseded:
		plannedAgain := p.rule.saga != "" && !p.ended && p.Desired.StandingOf(r.Generation) != Current
		if !plannedAgain {
			return p.replaced(), true
		}
	}
	return Outcome{}, false
}

// waitsBehindDeploy reports whether the change's saga is an earlier deploy, which has taken on its generation while it awaits a retry.
func (p changeProgress) waitsBehindDeploy() bool {
	return p.saga.Kind == WorkDeploy && p.saga.State == saga.Waiting && p.own && !p.ended && p.Desired.lastRequest() < p.Generation
}

// blocker returns the failed deploy that keeps the change from taking effect, if any.
func (p changeProgress) blocker() (saga.Record, bool) {
	if p.waitsBehindDeploy() {
		return p.saga, true
	}
	failed, found := newestSaga(p.Sagas, p.Desired.BlockedBy)
	nothingServes := p.Catalog.Latest == ""
	sharesItsGeneration := !p.own && p.Generation == p.Desired.lastRequest()
	return failed, found && !p.ended && (nothingServes || sharesItsGeneration)
}

// tookEffect reports whether what the change asks for is true.
func (p changeProgress) tookEffect() bool {
	switch {
	case p.awaitsRollback():
		return false
	case p.abortsRollout() && p.Catalog.Rollout.Phase == PhaseRolledBack:
		return !p.sagaIsOpen()
	case p.Kind == ChangeAbort && !p.ended:
		return !slices.ContainsFunc(p.Sagas, func(r saga.Record) bool { return r.Open() && p.waitsFor(r) })
	case p.Desired.Deleted && !p.ended, p.sagaIsOpen():
		return false
	}
	// Once a later generation is applied, only a successful saga proves that a change that it has ended was too.
	observed := p.Catalog.ObservedGeneration
	return observed == p.Generation || observed > p.Generation && (!p.ended || p.own && p.saga.State == saga.Done)
}

func (p changeProgress) outcome(state ChangeState) Outcome {
	o := Outcome{State: state}
	if p.saga.Kind == WorkDeploy {
		o.Revision = p.saga.Subject
	}
	return o
}

func (p changeProgress) failure(state ChangeState) Outcome {
	o := p.outcome(state)
	o.Code, o.Reason, o.Findings = p.saga.Code, p.saga.Error, findingsOf(p.saga)
	return o
}

// replaced returns the outcome of a change that something else has taken the place of.
func (p changeProgress) replaced() Outcome {
	o, by := p.outcome(ChangeSuperseded), p.successor
	if !p.ended {
		by = p.Desired.ChangeAt(p.Desired.Generation, "")
	}
	author, rollout := cmp.Or(by.By, "unknown"), &p.Catalog.Rollout
	switch {
	case by.Kind == ChangeDelete:
		o.Reason = fmt.Sprintf("superseded by the deletion of %s (generation %d), requested by %s", p.Desired.Service, by.Generation, author)
	case (by.Kind == ChangeAutoRollback || by.Generation == p.Generation) && rollout.Revision != "":
		o.Reason = "superseded by the rollout of " + rollout.Revision + ": " + rollout.Message
	default:
		o.Reason = fmt.Sprintf("superseded by generation %d, requested by %s", by.Generation, author)
	}
	if p.ended && p.isAbout(changeRules[by.Kind].inherits) {
		o.Reason += ", which keeps this setting"
	}
	return o
}

// rollsBackWith reports whether the rollout is being rolled back, and s is a traffic change that has begun since.
func (r Rollout) rollsBackWith(s saga.Record) bool {
	return r.Phase == PhaseRollingBack && s.Kind == WorkTraffic && s.Generation >= r.RollbackGeneration
}

// withRollbackRecorded returns the next generation of the log's desired state, which records that r has been rolled back.
func (l ChangeLog) withRollbackRecorded(r Rollout, code saga.Code, author Author) Desired {
	next := l.Settled().Next(ChangeAutoRollback, author)
	next.LastChange().Summary = "rollback to " + r.Baseline
	state := ChangeFailed
	if r.Reason == ReasonAborted {
		state = ChangeAborted
	}
	for i, c := range next.Changes {
		if c.Outcome.Revision == r.Revision && c.Outcome.State == ChangeDone && c.isAbout(release) {
			next.Changes[i].Outcome = Outcome{State: state, Revision: r.Revision, Code: code, Reason: r.Message, Findings: r.Findings.orNil()}
		}
	}
	return next
}
