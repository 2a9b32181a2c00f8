// Package logthrottle decides when to log the repeated failures of a dependency: after an optional
// grace period, and then at increasing intervals until it recovers.
package logthrottle

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// ReconnectGrace is how long a broken stream goes unlogged, which gives its peer time to restart.
const ReconnectGrace = 5 * time.Second

const (
	initialInterval = 10 * time.Second
	maxInterval     = 10 * time.Minute
)

// Throttle tracks the consecutive failures of one dependency. The zero value is ready to use. It is
// not safe for concurrent use.
type Throttle struct {
	// Grace is how long failures must persist before the first one is logged.
	Grace time.Duration

	since, next time.Time     // time of the first failure, and earliest time to log again
	wait        time.Duration // current interval between log messages
}

// Failed records a failure and reports whether to log it.
func (t *Throttle) Failed(now time.Time) bool {
	if t.since.IsZero() {
		t.since, t.next = now, now.Add(t.Grace)
	}
	if now.Before(t.next) {
		return false
	}
	t.wait = retry.Double(t.wait, initialInterval, maxInterval)
	t.next = now.Add(t.wait)
	return true
}

// Downtime returns how long the dependency has been failing, or zero if it is healthy.
func (t *Throttle) Downtime(now time.Time) time.Duration {
	if t.since.IsZero() {
		return 0
	}
	return now.Sub(t.since)
}

// Recovered records a success and returns the preceding downtime, if any.
func (t *Throttle) Recovered(now time.Time) time.Duration {
	downtime := t.Downtime(now)
	*t = Throttle{Grace: t.Grace}
	return downtime
}
