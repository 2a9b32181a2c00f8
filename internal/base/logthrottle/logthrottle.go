// Package logthrottle decides when to log the repeated failures of a dependency: after an optional
// grace period, and then at increasing intervals until it recovers.
package logthrottle

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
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

	failingSince, nextLogAt time.Time     // both zero while healthy
	logInterval             time.Duration // grows with each logged failure
}

// RecordFailure records a failure and reports whether to log it.
func (t *Throttle) RecordFailure(now time.Time) bool {
	if t.failingSince.IsZero() {
		t.failingSince, t.nextLogAt = now, now.Add(t.Grace)
	}
	if now.Before(t.nextLogAt) {
		return false
	}
	t.logInterval = retry.Double(t.logInterval, initialInterval, maxInterval)
	t.nextLogAt = now.Add(t.logInterval)
	return true
}

// Downtime returns how long the dependency has been failing, or zero if it is healthy.
func (t *Throttle) Downtime(now time.Time) time.Duration {
	if t.failingSince.IsZero() {
		return 0
	}
	return now.Sub(t.failingSince)
}

// RecordSuccess records a success and returns the preceding downtime, if any.
func (t *Throttle) RecordSuccess(now time.Time) time.Duration {
	downtime := t.Downtime(now)
	*t = Throttle{Grace: t.Grace}
	return downtime
}
