// Package saga runs durable multi-step operations. Each step's completion is recorded before the next
// step starts, so a run can resume after a crash. A failed attempt is undone by inspecting the actual
// state, because a step may have taken effect without being recorded.
package saga

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"
)

// State is a saga's lifecycle state. A compensating saga can also run again; see [Definition.CanContinue].
//
//	running ──► done
//	 ▲  │
//	 │  ▼
//	 │ compensating ──► failed, superseded
//	 │  │
//	 │  ▼
//	waiting
type State string

const (
	Running      State = "running"
	Compensating State = "compensating"
	Waiting      State = "waiting" // an attempt failed; retried at RetryAt
	Done         State = "done"
	Failed       State = "failed"     // aborted or failed permanently
	Superseded   State = "superseded" // replaced by a newer request
	Parked       State = "parked"     // needs an operator
)

// Record is the durable state of a saga. It tracks progress, but does not guarantee that the effects
// of completed steps are still in place.
type Record struct {
	// ID is the string form of the saga's [Identity].
	ID   string `json:"id"`
	Kind string `json:"kind"` // e.g. deploy or scale
	// DefinitionVersion identifies the version of the saga's step list; see [Definition.Version].
	DefinitionVersion int    `json:"definition"`
	Owner             string `json:"owner"`             // the service
	Subject           string `json:"subject,omitempty"` // the revision
	Generation        int32  `json:"generation"`        // of the desired state being applied
	// Attempt counts from 1; a resume after a crash is the same attempt.
	Attempt int32  `json:"attempt"`
	State   State  `json:"state"`
	Steps   []Step `json:"steps"`
	// Error describes why the last attempt failed.
	Error string `json:"error,omitempty"`
	// Code classifies Error.
	Code Code `json:"code,omitempty"`
	// FailedStep is the step at which the last attempt failed.
	FailedStep string   `json:"failedStep,omitempty"`
	LastLines  []string `json:"lastLines,omitempty"` // last output of the failed process
	// RetryAt is for display only; the delay is measured on the leader's monotonic clock.
	RetryAt time.Time     `json:"retryAt,omitzero"`
	Backoff time.Duration `json:"backoff,omitempty"`
	// PauseReason is non-empty while an operator has paused the saga.
	PauseReason string `json:"pauseReason,omitempty"`
	// Suspended is set while the current step waits for something, and no worker runs the saga.
	Suspended bool `json:"suspended,omitempty"`
	// Effects records this attempt's side effects by name, such as the routes that it published.
	Effects map[string]string `json:"effects,omitempty"`
	Started time.Time         `json:"started"`
	Ended   time.Time         `json:"ended,omitzero"`
}

// Compare orders the sagas of one owner from old to new. The generation comes first, because the clock
// may have been wrong.
func (r Record) Compare(other Record) int {
	return cmp.Or(cmp.Compare(r.Generation, other.Generation), r.Started.Compare(other.Started), cmp.Compare(r.ID, other.ID))
}

// Step is the recorded progress of one step.
type Step struct {
	Name string `json:"name"`
	// State is "running", "done", "failed", or empty if the step has not started.
	State string `json:"state,omitempty"`
	// Text is a human-readable result, such as "2 instances on 2 hosts".
	Text    string        `json:"text,omitempty"`
	Started time.Time     `json:"started,omitzero"`
	Took    time.Duration `json:"took,omitempty"`
	// Waiting says what a running step is waiting for, if that is out of Fairlead's hands.
	Waiting string `json:"waiting,omitempty"`
	// Details holds machine-readable results. Clones share the map, so it is never modified.
	Details map[string]string `json:"details,omitempty"`
}

// Open reports whether the saga is unfinished.
func (r Record) Open() bool {
	return r.State != Done && r.State != Failed && r.State != Superseded
}

// CurrentStep returns the name of the first step that is not done, or "" if all are.
func (r Record) CurrentStep() string {
	for _, s := range r.Steps {
		if s.State != "done" {
			return s.Name
		}
	}
	return ""
}

// Step returns the named step, or the zero value if the saga has none.
func (r Record) Step(name string) Step {
	if i := slices.IndexFunc(r.Steps, func(s Step) bool { return s.Name == name }); i >= 0 {
		return r.Steps[i]
	}
	return Step{}
}

// Pending reports whether the saga has the named step, and has yet to complete it.
func (r Record) Pending(name string) bool {
	s := r.Step(name)
	return s.Name != "" && s.State != stepDone
}

// WaitingFor returns [Step.Waiting] of the running step.
func (r Record) WaitingFor() string { return r.Step(r.CurrentStep()).Waiting }

// SuspendReason returns what a suspended saga waits for, or "".
func (r Record) SuspendReason() string {
	if !r.Suspended {
		return ""
	}
	return r.Step(r.CurrentStep()).Text
}

// clone returns a copy that a run can modify without affecting r.
func (r Record) clone() Record {
	r.Steps = slices.Clone(r.Steps)
	r.LastLines = slices.Clone(r.LastLines)
	r.Effects = maps.Clone(r.Effects)
	return r
}

// Identity identifies a saga. UID keeps it unique even if a service or revision name is reused.
type Identity struct {
	Owner   string // the service that the saga changes; must not contain dots
	Kind    string // the operation, such as "deploy" or "scale"
	Subject string // the revision that the saga acts on, if any
	UID     string // a ULID
}

// String returns OWNER.KIND.SUBJECT.UID, with "-" for an empty subject.
func (i Identity) String() string {
	return i.Owner + "." + i.Kind + "." + cmp.Or(i.Subject, "-") + "." + i.UID
}

// OwnerOf extracts the service name from a saga ID. It works even if the saga's record is corrupt.
func OwnerOf(id string) string {
	owner, _, _ := strings.Cut(id, ".")
	return owner
}
