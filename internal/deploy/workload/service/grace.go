package service

import (
	"cmp"
	"time"
)

// DefaultGracePeriod is the default time from SIGTERM to SIGKILL.
const DefaultGracePeriod = 10 * time.Second

// GracePeriodOrDefault returns the time that an instance has to exit after SIGTERM.
func (t Template) GracePeriodOrDefault() time.Duration {
	return cmp.Or(max(t.GracePeriod, 0), DefaultGracePeriod)
}

// StopTime returns the longest time that an instance may take to drain and then exit.
func (t Template) StopTime() time.Duration { return t.DrainTime() + t.GracePeriodOrDefault() }
