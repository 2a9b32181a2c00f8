// Package routing describes the gateways and callers that may still route a service's requests, based
// on the route tables and views that they acknowledged. The controller consults it before stopping
// instances, and operators see the same data. Its types are snapshots: durations are relative to the
// time of the snapshot.
package routing

import (
	"fmt"
	"strings"
	"time"
)

// AckGracePeriod is how long connected callers have to acknowledge an instance's published removal
// before it is stopped anyway. It does not apply to gateways, which are always waited for.
const AckGracePeriod = 15 * time.Second

// MaxGraceExtension limits how long past AckGracePeriod the controller waits for disconnected callers
// before it stops instances. It is a total for one operation, such as a deploy.
const MaxGraceExtension = 240 * time.Second

// MaxCallerNames limits the length of StaleCallers.Names.
const MaxCallerNames = 5

// StaleCallers describes the clients whose cached views still include an instance. The controller
// waits for them to catch up before it stops the instance. The zero value means that there are none.
type StaleCallers struct {
	// Reason, if set, explains why the callers cannot be counted: the current view is unknown or still
	// lists the instance.
	Reason string
	// Callers is the total count, and Names identifies up to MaxCallerNames of them.
	Callers int
	Names   []string
	// Scanned is the number of subscribers examined, a measure of the query's cost.
	Scanned int
	// RemainingWait is the time left for the callers to catch up, or zero (unknown) if Reason is set.
	RemainingWait time.Duration
	// GraceExtended is true if the wait has outlasted AckGracePeriod because callers are reconnecting.
	GraceExtended bool
}

// Empty reports whether it is known that no client can still send requests to the instance.
func (c StaleCallers) Empty() bool { return c.Reason == "" && c.Callers == 0 }

// Add counts n more callers. If Names is not full, it appends name() to describe them.
func (c *StaleCallers) Add(n int, name func() string) {
	if n <= 0 {
		return
	}
	if c.Callers += n; len(c.Names) < MaxCallerNames {
		c.Names = append(c.Names, name())
	}
}

// Text returns a summary such as "3 callers (service/payments, 2 at relay/r1)".
func (c StaleCallers) Text() string {
	switch {
	case c.Reason != "":
		return c.Reason
	case c.Callers == 0:
		return "no callers"
	}
	names := strings.Join(c.Names, ", ")
	if len(c.Names) == MaxCallerNames && c.Callers > MaxCallerNames {
		names += ", …"
	}
	if c.Callers == 1 {
		return "1 caller (" + names + ")"
	}
	return fmt.Sprintf("%d callers (%s)", c.Callers, names)
}
