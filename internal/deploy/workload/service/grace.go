package service

import (
	"cmp"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// DefaultGracePeriod is the default time from SIGTERM to SIGKILL.
const DefaultGracePeriod = 10 * time.Second

// GracePeriodOrDefault returns the time that an instance has to exit after SIGTERM.
func (t Template) GracePeriodOrDefault() time.Duration {
	return cmp.Or(max(t.GracePeriod, 0), DefaultGracePeriod)
}

// StopTime returns the longest time that an instance may take to drain and then exit.
func (t Template) StopTime() time.Duration { return t.DrainTime() + t.GracePeriodOrDefault() }

// ScaleDownDrainTime returns the drain time of an instance that is stopped for lack of demand. Nothing
// waits for such a stop, so it allows a request its whole timeout.
func (t Template) ScaleDownDrainTime() time.Duration {
	if !t.HasPort() {
		return t.DrainTime()
	}
	return max(t.DrainTime(), t.EffectiveRequestTimeout())
}

// EffectiveRequestTimeout returns how long a request may wait for the first byte of its response.
func (t Template) EffectiveRequestTimeout() time.Duration {
	return cmp.Or(max(t.RequestTimeout, 0), routetable.DefaultFirstByteTimeout)
}
