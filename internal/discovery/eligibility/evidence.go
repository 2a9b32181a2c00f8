package eligibility

import "github.com/fairlead-platform/fairlead/internal/schema/outcome"

// ProbeResult is how one active health check ended.
type ProbeResult uint8

// Probe results. A probe that did not run has no result.
const (
	Good ProbeResult = iota
	Failed
	TimedOut
	Refused // the port is closed or belongs to another process
)

var probeResultNames = [...]string{"good", "failed", "timed out", "refused"}

func (r ProbeResult) String() string { return probeResultNames[min(int(r), len(probeResultNames)-1)] }

// Probe is one probe result, or a batch of successes, from one prober for one instance.
type Probe struct {
	Prober uint32 // the prober's numeric ID
	Count  uint16 // number of probes; above 1 only for successes
	Result ProbeResult
	// Suspect is set if most of the prober's targets are failing, or it has lost this one's network. Its
	// failures then need confirmation by another prober or signal.
	Suspect bool
}

// SelfReport is an instance's report of its own health. It cannot overrule other signs of failure.
type SelfReport struct {
	Ready    bool
	Draining bool
	// Dependencies is how degraded each entry of Contract.Dependencies is: 0 is healthy, 1000 is down.
	Dependencies []Permille
}

// CallerFault counts requests that do not affect an instance's health because the callers are at
// fault. That is assumed if callers in one zone or revision fail on all instances while others
// succeed.
type CallerFault struct {
	Revision        bool   // true if Caller is a revision, false if it is a zone
	Caller          string // name of the zone or revision; comma-separated if there are several
	Results, Failed uint32 // numbers of total and failed requests
}

// Evidence is the health data that arrived for one instance in one tick.
type Evidence struct {
	Probes []Probe
	Self   *SelfReport
	// Outcomes holds request counts, oldest first. Successes can arrive late, because they are batched.
	Outcomes []outcome.Outcomes
	// Routes has this tick's outcomes of the routes that fail or did recently, sorted by name. The last element of
	// Outcomes includes them.
	Routes []outcome.RouteOutcomes
	// Latency holds latency samples, oldest first. Those at normal latency are batched too.
	Latency []outcome.Latency
	// CallerFault counts requests left out of Outcomes because their callers are faulty. It may be nil.
	CallerFault *CallerFault
}

// ForcedEjection holds the conditions that eject an instance regardless of its health.
type ForcedEjection struct {
	Exited          bool // the source reports that the process exited
	LeaseExpired    bool // the lease expired and no source lists the instance
	Distrusted      bool // the address refused connections, and the source cannot confirm it
	OperatorEjected bool // an operator removed the instance from rotation
	// Listening ejects nothing. It is the source's report that the instance serves, which stands in for
	// a self-report if the health contract disables those.
	Listening bool
}

// applies reports whether any condition for ejection is set.
func (f ForcedEjection) applies() bool {
	return f.Exited || f.LeaseExpired || f.Distrusted || f.OperatorEjected
}
