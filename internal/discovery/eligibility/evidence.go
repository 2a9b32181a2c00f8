package eligibility

import "github.com/fairlead-platform/fairlead/internal/model/outcome"

// Result is what a prober saw.
type Result uint8

// A probe that was not run is no result at all: it is silence.
const (
	Good Result = iota
	Failed
	TimedOut
	Refused // nothing listens, or the listener is not the instance
)

var results = [...]string{"good", "failed", "timed out", "refused"}

func (r Result) String() string { return results[min(int(r), len(results)-1)] }

// Probe is one prober's look at one instance, or a clean run of looks.
type Probe struct {
	Prober uint32 // its handle in the registry
	Result Result
	Count  uint16 // looks; more than one only where all were good
	// Suspect is set where its prober sees most of its targets fail: what it
	// says against an instance waits for another class or prober.
	Suspect bool
}

// Self is what a workload says about itself. It can only lower a verdict.
type Self struct {
	Ready    bool
	Draining bool
	// Dependencies in the order of the contract's, each by how far it is
	// degraded, 0 to 1000.
	Dependencies []Permille
}

// Charged is what is left out of [Outcomes]: callers of one zone, or of one
// revision, fail wherever they call, and others do well at the same instances,
// so that it says nothing about this one.
type Charged struct {
	Revision        bool   // Caller is one; else it is a zone
	Caller          string // or several, by commas
	Results, Failed uint32
}

// Evidence is all that one sealed tick holds about one instance.
type Evidence struct {
	Probes []Probe
	Self   *Self
	// Outcomes of the second, after those of the clean running before it where
	// that was held back.
	Outcomes []outcome.Outcomes
	// Charged is what callers saw that counts for nothing; nil is nothing.
	Charged *Charged
}

// Facts are what the registry knows of an instance; they are no evidence.
type Facts struct {
	Terminating bool // asked to stop: it leaves by plan, whatever its health
	Gone        bool // its authority says that the process ended
	LeaseEnded  bool // nobody renewed it, and no authority knows it
	HeldOut     bool // a person holds it out
}

// out reports whether one of them puts the instance out, whatever its evidence.
func (f Facts) out() bool { return f.Gone || f.LeaseEnded || f.HeldOut }
