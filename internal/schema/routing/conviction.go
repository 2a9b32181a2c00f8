package routing

import "fmt"

// Conviction is a gateway's finding that a revision fails requests which its baseline serves. While it stands, the
// gateway sends the revision's traffic to the baseline.
type Conviction struct {
	Revision, Baseline string
	// Request is a method and a path without identifiers. Status is how the revision last failed it, and
	// BaselineStatus how the baseline answered.
	Request, Status, BaselineStatus string
	// Adverse counts the Comparisons in which the baseline did better.
	Adverse, Comparisons uint32
	// Rescued counts the requests that the revision failed, and the baseline answered.
	Rescued uint64
	// Rehearsed is set if the finding comes from the gateway's own requests, before it gave the revision any traffic.
	Rehearsed bool
}

// String describes the finding.
func (c Conviction) String() string {
	return fmt.Sprintf("%s got %s where %s answers %s (%d of %d comparisons)",
		c.Request, c.Status, c.Baseline, c.BaselineStatus, c.Adverse, c.Comparisons)
}
