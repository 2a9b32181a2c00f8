package slo

import (
	"fmt"
	"hash/fnv"
	"maps"
	"slices"
	"time"
)

const (
	// MinBatchWindow and MaxBatchWindow bound how long non-urgent endpoint changes are batched.
	MinBatchWindow = time.Second
	MaxBatchWindow = 25 * time.Second
	// maxSendDelay is the scheduling delay above which the publisher is saturated.
	maxSendDelay = 250 * time.Millisecond
	// minStuckSubscribers is the fewest blocked subscribers that can indicate saturation.
	minStuckSubscribers = 8
	// recoveryTicks is the number of unsaturated seconds after which the window is halved.
	recoveryTicks = 3
)

// Load describes how busy the publisher of endpoint updates was in the last second.
type Load struct {
	TickDuration time.Duration // time taken by the last evaluation cycle
	// SendDelay is the p90 of the time that ready senders waited to be scheduled.
	SendDelay time.Duration
	// Subscribers counts connected subscribers, and Stuck those that have pending updates but have not
	// read for a second.
	Subscribers, Stuck int
}

// SaturationReason returns why the publisher is overloaded, or "" if it is not. Blocked subscribers
// count only if they are at least a quarter of the total.
func (l Load) SaturationReason() string {
	switch {
	case l.TickDuration > MinBatchWindow/2:
		return fmt.Sprintf("the 1s evaluation cycle took %s", l.TickDuration.Round(time.Millisecond))
	case l.SendDelay > maxSendDelay:
		return fmt.Sprintf("updates wait %s to be sent", l.SendDelay.Round(time.Millisecond))
	case l.Stuck >= minStuckSubscribers && 4*l.Stuck >= l.Subscribers:
		return fmt.Sprintf("%d of %d subscribers are not reading updates", l.Stuck, l.Subscribers)
	}
	return ""
}

// Pacer decides how long non-urgent endpoint changes are batched before they are published, and
// extends that window under overload. The zero value is ready to use.
type Pacer struct {
	extra            time.Duration // added to MinBatchWindow
	unsaturatedTicks int           // seconds without overload since the last adjustment
	reason           string        // cause of the latest overload
	episodes         uint64        // periods of overload so far
}

// Step doubles the batching delay if l shows overload, and halves it again after a few calm seconds.
// Call it once per second.
func (p *Pacer) Step(l Load) {
	reason := l.SaturationReason()
	switch {
	case reason != "":
		if p.unsaturatedTicks, p.reason = 0, reason; p.extra == 0 {
			p.episodes++
		}
		p.extra = min(2*p.Window(), MaxBatchWindow) - MinBatchWindow
	case p.extra > 0:
		if p.unsaturatedTicks++; p.unsaturatedTicks >= recoveryTicks {
			p.unsaturatedTicks, p.extra = 0, max(p.Window()/2, MinBatchWindow)-MinBatchWindow
		}
	}
}

// Window returns how long a non-urgent change may currently wait before it is published.
func (p *Pacer) Window() time.Duration { return MinBatchWindow + p.extra }

// Shedding reports whether overload is delaying non-urgent changes longer than usual, and why.
func (p *Pacer) Shedding() (reason string, ok bool) {
	if p.extra == 0 {
		return "", false
	}
	return p.reason, true
}

// Episodes returns the number of periods in which overload has extended the batch window.
func (p *Pacer) Episodes() uint64 { return p.episodes }

// Deferred tracks the services whose non-urgent view changes are waiting to be published.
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

// Due reports whether the service's pending changes must be published now, so that they wait no
// longer than window. It must be called every MinBatchWindow. For a longer window, each service gets
// its own deadline between window/2 and window, so that they are not all published at once.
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
