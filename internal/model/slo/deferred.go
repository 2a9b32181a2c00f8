package slo

import (
	"hash/fnv"
	"maps"
	"slices"
	"time"
)

// Deferred tracks the services that have unpublished deferred changes.
type Deferred struct {
	since map[string]time.Duration // time of the oldest pending change, keyed by service
}

// Add records a pending change for service, unless it already has one.
func (d *Deferred) Add(service string, now time.Duration) {
	if d.since == nil {
		d.since = map[string]time.Duration{}
	}
	if _, ok := d.since[service]; !ok {
		d.since[service] = now
	}
}

// Done records that service has no pending changes.
func (d *Deferred) Done(service string) { delete(d.since, service) }

// Due reports whether the service's changes must be published now to stay within window, assuming one
// call per MinBatchWindow. Services are spread over the second half of an extended window to avoid
// bursts.
func (d *Deferred) Due(service string, now, window time.Duration) bool {
	since, pending := d.since[service]
	if !pending {
		since = now
	}
	maxWait := window
	if window > MinBatchWindow {
		maxWait = window/2 + time.Duration(float64(window/2)*jitter(service))
	}
	return now-since > maxWait-MinBatchWindow-MinBatchWindow/10 // the next tick would be too late
}

// jitter hashes a service name to [0,1).
func jitter(service string) float64 {
	h := fnv.New32a()
	h.Write([]byte(service))
	return float64(h.Sum32()) / (1 << 32)
}

// Waiting returns the services with pending changes.
func (d *Deferred) Waiting() []string {
	return slices.Collect(maps.Keys(d.since))
}

// Oldest returns the age of the oldest pending change, or zero.
func (d *Deferred) Oldest(now time.Duration) (age time.Duration) {
	for _, since := range d.since {
		age = max(age, now-since)
	}
	return age
}
