package eligibility

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// Result is the result of a probe.
type Result uint8

// Probe results. A probe that did not run has no result.
const (
	Good Result = iota
	Failed
	TimedOut
	Refused // the port is closed or belongs to another process
)

var results = [...]string{"good", "failed", "timed out", "refused"}

func (r Result) String() string { return results[min(int(r), len(results)-1)] }

// Probe is one probe result, or a batch of successes, from one prober for one instance.
type Probe struct {
	Prober uint32 // the prober's numeric ID
	Result Result
	Count  uint16 // number of probes; above 1 only for successes
	// Suspect is set if most of the prober's targets are failing. Its failures then need confirmation
	// by another prober or signal.
	Suspect bool
}

// SelfReport is an instance's report of its own health. It cannot overrule other signs of failure.
type SelfReport struct {
	Ready    bool
	Draining bool
	// Dependencies is the degradation of each dependency, in contract order.
	Dependencies []Permille
}

// CallerFault counts results that are excluded from an instance's outcomes because the callers are at
// fault: one zone or revision fails on all instances while other callers succeed.
type CallerFault struct {
	Revision        bool   // whether Caller names a revision rather than a zone
	Caller          string // comma-separated if there are several
	Results, Failed uint32
}

// Evidence is the health data that arrived for one instance in one tick (second).
type Evidence struct {
	Probes []Probe
	Self   *SelfReport
	// Outcomes lists any batched earlier successes, followed by this tick's results.
	Outcomes []outcome.Outcomes
	// CallerFault is nil unless results were excluded.
	CallerFault *CallerFault
}

// Facts is the registry's state for an instance. It takes precedence over evidence.
type Facts struct {
	Exited          bool // the source reports that the process exited
	LeaseExpired    bool // the lease expired and no source lists the instance
	OperatorEjected bool // an operator removed the instance from rotation
}

// ejects reports whether the facts eject the instance regardless of evidence.
func (f Facts) ejects() bool { return f.Exited || f.LeaseExpired || f.OperatorEjected }
