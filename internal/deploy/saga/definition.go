package saga

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Definition lists the steps of one kind of saga. It is immutable.
type Definition struct {
	Kind string
	// Version is incremented when the meaning of a record changes. Records of other versions are not
	// run; see [ErrParked].
	Version int
	Steps   []StepDefinition
	// Resume, if set, restores the saga's preconditions. It is called once each time a stored record is
	// resumed, before any step is verified.
	Resume func(ctx context.Context, r *Run) error
	// CanContinue, if set, is called before undoing an attempt that will be retried. An error postpones the undo.
	// True resumes the attempt instead, if the undo was postponed or interrupted earlier, or after its first
	// failures with [CodePlatformError]. If such a failure is a call that timed out, true postpones the undo.
	CanContinue func(ctx context.Context, r *Run) (bool, error)
	// OnFailure, if set, is called once a failed attempt has been undone. It may stage writes to commit
	// with the saga's new state s, which is Waiting, Superseded or Failed.
	OnFailure func(r *Run, s State)
	// IsPermanentFailure reports whether a failure with this code ends the saga instead of being retried.
	// If it is nil, every failure is retried.
	IsPermanentFailure func(Code) bool
}

// StepDefinition specifies how to run, verify and undo one step.
type StepDefinition struct {
	Name string
	// Needed, if set, makes the step optional. It is called once, to decide whether a new saga has the step.
	Needed func() bool
	// Do runs the step. It must be idempotent, because it may be called again after partial or full
	// completion.
	Do func(ctx context.Context, r *Run) error
	// Verify reports whether a completed step's effect is still in place. If not, a resumed saga
	// repeats that step and all later ones. If Verify is nil, the record is trusted.
	Verify func(ctx context.Context, r *Run) (bool, error)
	// Undo inspects the actual state and reverts only what the saga changed. It is called regardless of
	// the step's recorded state and must be idempotent.
	Undo func(ctx context.Context, r *Run) error
	// DeferSave marks a step that is cheap to repeat. Unless the step has writes of its own to commit,
	// its completion is not stored until the record is next saved.
	DeferSave bool
	// NoUndoReason documents why the step needs no Undo. Exactly one of the two is set.
	NoUndoReason string
}

var (
	// ErrStale indicates that a save wrote nothing because of a conflicting write. The step or its
	// Undo is retried, so a Journal must return it only once that write is visible to readers.
	ErrStale = errors.New("a record was modified concurrently")
	// ErrParked indicates that a saga needs an operator, typically because this build does not support
	// its kind or version. Nothing was changed.
	ErrParked = errors.New("parked")
	// ErrSuperseded is wrapped by Engine.Interrupt when a newer request replaces the saga.
	ErrSuperseded = errors.New("superseded")
	// ErrSuspended is the result of [Run.Suspend].
	ErrSuspended = errors.New("suspended")
	// ErrAborted is wrapped by Engine.Interrupt when an operator aborts the saga.
	ErrAborted = errors.New("aborted")
)

// Code identifies the cause of a failed attempt. Users of this package define the values.
type Code string

// CodePlatformError is recorded for an error that has no code of its own.
const CodePlatformError Code = "PlatformError"

// Failure is a step error with a reason code and the last output lines of the failed process.
type Failure struct {
	Code      Code
	Reason    string
	LastLines []string
}

func (f *Failure) Error() string { return f.Reason }

// NewRecord returns the initial record of a saga that applies the given generation of the desired state.
func (d Definition) NewRecord(id Identity, generation int32) Record {
	r := Record{
		ID: id.String(), Kind: d.Kind, DefinitionVersion: d.Version, Owner: id.Owner, Subject: id.Subject,
		Generation: generation, Attempt: 1, State: Running,
	}
	for _, s := range d.Steps {
		if s.Needed == nil || s.Needed() {
			r.Steps = append(r.Steps, Step{Name: s.Name})
		}
	}
	return r
}

// forRecord returns d without the optional steps that r does not have.
func (d Definition) forRecord(r Record) Definition {
	d.Steps = slices.DeleteFunc(slices.Clone(d.Steps), func(s StepDefinition) bool { return s.Needed != nil && r.Step(s.Name).Name == "" })
	return d
}

// CheckCompatible returns an error wrapping ErrParked unless r has d's kind, version and step names.
func (d Definition) CheckCompatible(r Record) error {
	if r.Kind != d.Kind || r.DefinitionVersion != d.Version {
		return fmt.Errorf("%w: operation %s is %s version %d, but this build supports %s version %d",
			ErrParked, r.ID, r.Kind, r.DefinitionVersion, d.Kind, d.Version)
	}
	if d = d.forRecord(r); len(r.Steps) != len(d.Steps) {
		return fmt.Errorf("%w: operation %s has %d steps, but its definition has %d", ErrParked, r.ID, len(r.Steps), len(d.Steps))
	}
	for i, s := range r.Steps {
		if s.Name != d.Steps[i].Name {
			return fmt.Errorf("%w: unknown step %q in operation %s", ErrParked, s.Name, r.ID)
		}
	}
	return nil
}

// Validate returns an error if the definition is incomplete. It is meant for tests.
func (d Definition) Validate() error {
	if d.Kind == "" || d.Version < 1 || len(d.Steps) == 0 {
		return errors.New("saga definition requires a kind, a version and at least one step")
	}
	for _, s := range d.Steps {
		if s.Name == "" || s.Do == nil || (s.Undo == nil) == (s.NoUndoReason == "") {
			return fmt.Errorf("step %q of operation %s requires Name, Do and exactly one of Undo and NoUndoReason", s.Name, d.Kind)
		}
	}
	return nil
}
