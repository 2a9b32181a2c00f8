package planner

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// sagaTurn says what the service's worker does about an open saga.
type sagaTurn struct {
	action sagaAction
	reason string // for holdWorker, a problem that needs an operator, if any
}

type sagaAction int

const (
	setAside   sagaAction = iota // other work goes on meanwhile
	resumeSaga                   // the worker runs it, if only to cancel it
	adoptSaga                    // it goes on waiting, on behalf of the newest generation
	holdWorker                   // it cannot run, and nothing else may
)

func resume(format string, args ...any) sagaTurn {
	return sagaTurn{resumeSaga, fmt.Sprintf(format, args...)}
}

// planResumeSaga selects an unfinished saga to resume. If blocking is true, nothing else may run.
func (p planner) planResumeSaga() (work Work, blocking bool) {
	for _, doc := range p.snapshot.Operations().OpenSagas() {
		switch turn := p.turnOf(doc.Value); turn.action {
		case resumeSaga:
			return newResumeSagaWork(doc, turn.reason), true
		case adoptSaga:
			work := newResumeSagaWork(doc, turn.reason)
			work.Kind = WorkAdopt
			return work, true
		case holdWorker:
			return Work{NeedsOperator: turn.reason}, true
		}
	}
	return Work{}, false
}

func (p planner) turnOf(r saga.Record) sagaTurn {
	if problem := p.cluster.CannotResumeReason(r); problem != "" {
		return sagaTurn{holdWorker, problem}
	}
	if r.State == saga.Compensating {
		return p.turnOfUndo(r)
	}
	ops := p.snapshot.Operations()
	if reason := ops.CancelReason(r); reason != "" {
		return sagaTurn{resumeSaga, reason}
	}
	switch {
	case ops.PauseReason(r) != "":
		return p.turnOfPaused(r)
	case YieldsToRollout(p.snapshot, r, p.cluster):
		return sagaTurn{action: setAside}
	case r.Suspended:
		return p.turnOfSuspended(r)
	case r.State == saga.Running:
		return resume("the operation is in progress")
	}
	return p.turnOfFailedAttempt(r)
}

// turnOfUndo finishes an undo before anything else, whatever has been commanded since.
func (p planner) turnOfUndo(r saga.Record) sagaTurn {
	failure := r.Effects["undo"]
	if failure == "" || r.RetryAt.IsZero() || p.cluster.RetryDue(r) {
		return resume("a failed attempt must be undone")
	}
	problem := fmt.Sprintf("cleanup after attempt %d of operation %s failed: %s; retrying automatically", r.Attempt, r.ID, failure)
	return sagaTurn{holdWorker, problem}
}

func (p planner) turnOfPaused(r saga.Record) sagaTurn {
	switch {
	case r.Suspended:
		return resume("the pause must be recorded")
	case p.snapshot.Routes.Value.Saga == r.ID:
		return sagaTurn{action: holdWorker} // or the routes that it has published would be repaired
	}
	return sagaTurn{action: setAside}
}

func (p planner) turnOfSuspended(r saga.Record) sagaTurn {
	hold := p.snapshot.Hold
	if r.CurrentStep() == service.StepDepends {
		if r.Step(service.StepDepends).Text == hold.Waiting {
			return sagaTurn{action: setAside}
		}
		return resume("a workload that it waits for has changed")
	}
	if hold.Code == "" && p.stillWaits(r) {
		return sagaTurn{action: setAside}
	}
	return resume("the operation is in progress")
}

// turnOfFailedAttempt decides when a saga is tried again. A new change cuts its delay short, unless the saga is a deploy
// and the change is about something else.
func (p planner) turnOfFailedAttempt(r saga.Record) sagaTurn {
	d := &p.snapshot.Desired.Value
	switch standing := d.StandingOf(r.Generation); {
	case standing == service.Adjusted && r.Kind == service.WorkDeploy:
		return sagaTurn{adoptSaga, fmt.Sprintf("generation %d does not affect the waiting deploy", d.Generation)}
	case standing != service.Current:
		return resume("generation %d requests a retry", d.Generation)
	case r.Code == service.FailureNoCapacity && p.canPlace():
		return resume("a host can now take the instances")
	case p.cluster.RetryDue(r):
		return resume("the retry delay after attempt %d has elapsed", r.Attempt)
	}
	return sagaTurn{action: setAside}
}

// newResumeSagaWork returns a work item that makes the controller resume the stored saga.
func newResumeSagaWork(doc service.Doc[saga.Record], reason string) Work {
	return Work{Kind: doc.Value.Kind, Saga: doc.Value, SagaVersion: doc.Version, Revision: doc.Value.Subject, Reason: reason}
}

// hasWaitingSaga reports whether a saga of the given kind has been set aside, so that a second one must not begin.
func (p planner) hasWaitingSaga(kind string) bool {
	s := p.snapshot
	return slices.ContainsFunc(s.Operations().OpenSagas(), func(d service.Doc[saga.Record]) bool {
		r := d.Value
		if r.Kind != kind {
			return false
		}
		return r.Suspended || s.Desired.Value.StandingOf(r.Generation) == service.Current || s.Operations().PauseReason(r) != ""
	})
}

// stillWaits reports whether a suspended saga has no reason to run yet.
func (p planner) stillWaits(r saga.Record) bool {
	if r.WaitingFor() != "" { // for a runtime, which only another try may show to be available
		return !p.cluster.RetryDue(r)
	}
	if r.CurrentStep() == service.StepRelease { // it also runs to update its text
		return p.snapshot.ReleaseWait(p.snapshot.ReleaseToRun(r).Value, p.cluster) == r.Step(service.StepRelease).Text
	}
	return false
}
