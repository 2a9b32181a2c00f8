package routing

import (
	"fmt"
	"time"
)

// BreakerPeriod is how long a proxy keeps requests from a revision that it has found faulty, before it tries that again.
// The control plane normally rolls the revision back much sooner.
const BreakerPeriod = time.Minute

// These bound the probability that a gateway, and the proxy of a caller, convict an innocent revision. A service has
// far more of the latter.
const FalseConvictions, FalseCallerConvictions = 0.001, 0.0001

// Conviction is a proxy's finding that a revision fails requests which its baseline serves. While it stands, the
// proxy sends the revision's traffic to the baseline.
type Conviction struct {
	Revision string `json:"revision"`
	Baseline string `json:"baseline"`
	// Request is a method and a path without identifiers. Status is how the revision last failed it, and
	// BaselineStatus how the baseline answered.
	Request        string `json:"request"`
	Status         string `json:"status"`
	BaselineStatus string `json:"baselineStatus"`
	// Adverse counts the Comparisons in which the baseline did better.
	Adverse     uint32 `json:"adverse"`
	Comparisons uint32 `json:"comparisons"`
	// Of the clients' requests that the revision failed, Rescued counts those that the baseline answered, and Unrescued
	// those whose client got the failure.
	Rescued   uint64 `json:"rescued,omitempty"`
	Unrescued uint64 `json:"unrescued,omitempty"`
	// Rehearsed is set if the finding comes from the proxy's own requests, before it gave the revision any traffic.
	Rehearsed bool `json:"rehearsed,omitempty"`
	// Holding is set if the revision keeps requests waiting that cannot be sent to the baseline. Unrescued lacks those.
	Holding bool `json:"holding,omitempty"`
	// ID tells the repeated reports of a caller's finding from further findings.
	ID uint64 `json:"-"`
}

// String describes the finding.
func (c Conviction) String() string {
	return fmt.Sprintf("%s got %s where %s answers %s (%d of %d comparisons)",
		c.Request, c.Status, c.Baseline, c.BaselineStatus, c.Adverse, c.Comparisons)
}
