// Package shiftback holds the rules for evacuating a zone or region and for returning its traffic in
// steps. It has no clock, I/O or goroutines.
package shiftback

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Target is a zone or a region. Exactly one field is set.
type Target struct {
	Zone   string `json:"zone,omitempty"`
	Region string `json:"region,omitempty"`
}

// String returns text such as "zone a".
func (t Target) String() string {
	if t.Zone != "" {
		return "zone " + t.Zone
	}
	return "region " + t.Region
}

// Flag returns the command-line flag that selects the target.
func (t Target) Flag() string { return "--" + t.String() }

// Validate returns an error unless exactly one field is set.
func (t Target) Validate() error {
	if (t.Zone == "") == (t.Region == "") {
		return errcode.New(errcode.Invalid, "use either --zone or --region", "exactly one zone or region is required")
	}
	return nil
}

// Limits and defaults of a Schedule.
const (
	MinInterval     = time.Second
	MaxInterval     = 24 * time.Hour
	DefaultInterval = time.Minute
)

// Schedule sets the pace of a shift-back.
type Schedule struct {
	// Steps lists increasing percentages below 100. The step to 100 follows them.
	Steps []int `json:"steps,omitempty"`
	// Interval is how long each step must be healthy before the next.
	Interval time.Duration `json:"interval,omitempty"`
	// Force disables pausing.
	Force bool `json:"force,omitempty"`
}

// DefaultSchedule returns the schedule of a region that has not configured one.
func DefaultSchedule() Schedule { return Schedule{Steps: []int{10, 25, 50}, Interval: DefaultInterval} }

// Or returns s with its unset steps and interval taken from defaults.
func (s Schedule) Or(defaults Schedule) Schedule {
	if len(s.Steps) == 0 {
		s.Steps = defaults.Steps
	}
	s.Interval = cmp.Or(s.Interval, defaults.Interval)
	return s
}

// Validate checks the fields that are set.
func (s Schedule) Validate() error {
	previous := 0
	for _, step := range s.Steps {
		if step <= previous || step >= 100 {
			return errcode.New(errcode.Invalid, "use increasing percentages from 1 to 99, such as 10,25,50; the step to 100 is implied",
				"invalid shift-back step %d", step)
		}
		previous = step
	}
	if s.Interval != 0 && (s.Interval < MinInterval || s.Interval > MaxInterval) {
		return errcode.New(errcode.Invalid, "use a duration from 1s to 24h", "step interval %s is out of range", s.Interval)
	}
	return nil
}

// Phase is the progress of an evacuation.
type Phase string

const (
	Evacuated            Phase = "evacuated"
	Restoring            Phase = "restoring"
	Paused               Phase = "paused"
	AwaitingConfirmation Phase = "awaiting-confirmation"
)

// Source is the origin of an evacuation.
type Source string

const (
	FromOperator Source = "operator"
	FromSignal   Source = "signal"
)

// Record is the state of one evacuation, from its start until its traffic is back at 100%.
type Record struct {
	Target
	Reason    string    `json:"reason"`
	Actor     string    `json:"actor"`
	Source    Source    `json:"source"`
	StartedAt time.Time `json:"startedAt"`
	// Manual is set if the last step needs confirmation.
	Manual bool `json:"manual,omitempty"`
	// HeldBySignal is set while the region signal turns the region off.
	HeldBySignal bool `json:"heldBySignal,omitempty"`
	// Baselines holds a region's nonzero error rates before the evacuation, by service.
	Baselines map[string]float64 `json:"baselines,omitempty"`

	Phase        Phase    `json:"phase"`
	AdmitPercent int      `json:"admitPercent"`
	Schedule     Schedule `json:"schedule,omitzero"`
	// Pause is the cause of the phase Paused.
	Pause alert.Alert `json:"pause,omitzero"`
	// StepStarted is when the current step began or resumed. It is not stored: a new leader has seen
	// none of the step's outcomes, so it repeats the interval.
	StepStarted time.Time `json:"-"`
}

// Reasons for which an evacuation waits. [Environment.Problem] has the reasons for a pause.
const (
	WaitAcknowledgements alert.Reason = "Acknowledgements"
	WaitRestore          alert.Reason = "Restore"
	WaitSignal           alert.Reason = "Signal"
	WaitInterval         alert.Reason = "StepInterval"
	WaitConfirmation     alert.Reason = "Confirmation"
)

// Observation is what the leader knows about the current step.
type Observation struct {
	// Acknowledged is set once clients have applied the step, or their time to do so has run out.
	Acknowledged bool
	// Problem is the reason to pause, or the zero value.
	Problem alert.Alert
}

// WaitingFor returns what must happen before the record changes again.
func (r Record) WaitingFor(now time.Time, acknowledged bool) alert.Alert {
	switch {
	case r.Phase == Paused:
		return r.Pause
	case r.Phase == AwaitingConfirmation:
		return alert.New(WaitConfirmation, "confirmation: run `fairlead region failover confirm "+r.Flag()+"`")
	case !acknowledged && (r.Phase == Evacuated || r.AdmitPercent > 0):
		return alert.New(WaitAcknowledgements, "clients to acknowledge the change")
	case r.HeldBySignal:
		return alert.New(WaitSignal, "the region signal to turn the region on")
	case r.Phase == Evacuated:
		return alert.New(WaitRestore, "an operator to run `fairlead region failover restore "+r.Flag()+"`")
	}
	return alert.New(WaitInterval, "the step interval ({remaining} left)", r.remaining(now))
}

// remaining returns the rest of the step's interval. At 0% there are no outcomes to wait for.
func (r Record) remaining(now time.Time) time.Duration {
	if r.AdmitPercent == 0 {
		return 0
	}
	return max(0, r.Schedule.Interval-now.Sub(r.StepStarted))
}

// nextStep returns the percentage that follows the current one.
func (r Record) nextStep() int {
	if i := slices.IndexFunc(r.Schedule.Steps, func(step int) bool { return step > r.AdmitPercent }); i >= 0 {
		return r.Schedule.Steps[i]
	}
	return 100
}

// advance makes at most one change to the record, and returns its event. The event's reason is empty
// if nothing changed.
func (r *Record) advance(now time.Time, o Observation) alert.Alert {
	switch unhealthy := o.Problem.Reason != "" && !r.Schedule.Force; {
	case r.Phase == Evacuated, unhealthy && r.Phase == Paused:
		return alert.Alert{}
	case unhealthy:
		r.Phase, r.Pause = Paused, o.Problem
		return r.pausedAlert().Note()
	case r.Phase == Paused:
		r.Phase, r.Pause, r.StepStarted = Restoring, alert.Alert{}, now
		return r.describe(ReasonResumed, "The shift-back to {target} resumed at {percent}%.")
	case r.Phase == AwaitingConfirmation, r.remaining(now) > 0, r.AdmitPercent > 0 && !o.Acknowledged:
		return alert.Alert{}
	case r.nextStep() == 100 && r.Manual:
		r.Phase = AwaitingConfirmation
		return r.unconfirmedAlert().Note()
	}
	r.AdmitPercent, r.StepStarted = r.nextStep(), now
	if r.AdmitPercent == 100 {
		return r.describe(ReasonCompleted, "The shift-back to {target} is complete.")
	}
	return r.describe(ReasonStepTaken, "The shift-back to {target} reached {percent}%.")
}
