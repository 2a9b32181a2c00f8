// Package routing describes the gateways and callers that may still route a service's requests, based
// on the route tables and views that they acknowledged. The controller consults it before stopping
// instances, and operators see the same data. Its types are snapshots: durations are relative to the
// time of the snapshot.
package routing

import (
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// Grace is how long the controller waits for connected callers to acknowledge an instance's removal
// before stopping it, counted from the removal's publication. What gateways may use is never stopped.
const Grace = 15 * time.Second

// MaxExtension limits how long an operation such as a deploy waits beyond Grace for disconnected
// callers before it stops instances. The limit applies to the sum of all its waits.
const MaxExtension = 240 * time.Second

// MaxNames limits the length of StaleCallers.Names.
const MaxNames = 5

// StaleCallers describes the clients that may still send requests to an instance, because their
// cached endpoint lists (views) include it. The zero value means that there are none.
type StaleCallers struct {
	// Reason is set if the callers cannot be counted, because the current view still lists the instance
	// or is unknown.
	Reason string
	// Callers is the total count, and Names identifies up to MaxNames of them.
	Callers int
	Names   []string
	// Scanned is the number of subscribers examined, a measure of the query's cost.
	Scanned int
	// Remaining is the maximum time left to wait. It is zero if Reason is a temporary condition.
	Remaining time.Duration
	// Extended is true if Grace has passed and the wait continues for callers that are reconnecting.
	Extended bool
}

// Empty reports whether it is known that no client can still send requests to the instance.
func (p StaleCallers) Empty() bool { return p.Reason == "" && p.Callers == 0 }

// Add counts n more callers. If Names is not full, it appends name() to describe them.
func (p *StaleCallers) Add(n int, name func() string) {
	if n <= 0 {
		return
	}
	if p.Callers += n; len(p.Names) < MaxNames {
		p.Names = append(p.Names, name())
	}
}

// Text returns a summary such as "3 callers (service/payments, 2 at relay/r1)".
func (p StaleCallers) Text() string {
	switch {
	case p.Reason != "":
		return p.Reason
	case p.Callers == 0:
		return "no callers"
	}
	names := strings.Join(p.Names, ", ")
	if len(p.Names) == MaxNames && p.Callers > MaxNames {
		names += ", …"
	}
	if p.Callers == 1 {
		return "1 caller (" + names + ")"
	}
	return fmt.Sprintf("%d callers (%s)", p.Callers, names)
}

// Published is a service's endpoint list and when it was published, by the publisher's clock.
type Published struct {
	View *view.Service
	At   time.Duration
}

// FirstViewWithout finds when the instances stopped receiving traffic. It returns the earliest view
// (endpoint list) such that neither it nor any later one routes to them. newestFirst is the history,
// without gaps; anything older is assumed to route to them. ok is false if there is no such view.
func FirstViewWithout(newestFirst iter.Seq[Published], instances []string) (since Published, ok bool) {
	for p := range newestFirst {
		if anyInRotation(p.View, instances) {
			return since, ok
		}
		since, ok = p, true
	}
	return since, ok
}

func anyInRotation(v *view.Service, instances []string) bool {
	for _, id := range instances {
		if e, _ := v.Endpoint(id); e.InRotation() {
			return true
		}
	}
	return false
}
