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
	// maxSendDelay is how long updates may wait to be sent before the publisher counts as overloaded.
	maxSendDelay = 250 * time.Millisecond
	// minStuckSubscribers is how many subscribers must stop reading before that counts as overload.
	minStuckSubscribers = 8
	// recoveryTicks is the number of ticks without overload after which the batching delay is halved.
	recoveryTicks = 3
)

// Load describes how busy the publisher of endpoint updates was in the last second.
type Load struct {
	TickDuration time.Duration // processing time of the last tick
	// SendDelay is the p90 of the time that ready senders waited to be scheduled.
	SendDelay time.Duration
	// Subscribers counts connected subscribers, and Stuck those that have pending updates but have not
	// read for a second.
	Subscribers, Stuck int
}

// OverloadReason returns why the publisher is overloaded, or "" if it is not.
func (l Load) OverloadReason() string {
	switch {
	case l.TickDuration > MinBatchWindow/2:
		return fmt.Sprintf("health evaluation, which runs every second, took %s", l.TickDuration.Round(time.Millisecond))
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
	extraDelay    time.Duration // added to MinBatchWindow
	healthyTicks  int           // seconds without overload since the last adjustment
	reason        string        // cause of the latest overload
	overloadCount uint64
}

// Adjust doubles the batching delay if load shows overload, and halves it after recoveryTicks without
// overload. Call it once per tick.
func (p *Pacer) Adjust(load Load) {
	reason := load.OverloadReason()
	switch {
	case reason != "":
		if p.healthyTicks, p.reason = 0, reason; p.extraDelay == 0 {
			p.overloadCount++
		}
		p.extraDelay = min(2*p.Window(), MaxBatchWindow) - MinBatchWindow
	case p.extraDelay > 0:
		if p.healthyTicks++; p.healthyTicks >= recoveryTicks {
			p.healthyTicks, p.extraDelay = 0, max(p.Window()/2, MinBatchWindow)-MinBatchWindow
		}
	}
}

// Window returns how long a non-urgent change may currently wait before it is published.
func (p *Pacer) Window() time.Duration { return MinBatchWindow + p.extraDelay }

// Shedding reports whether overload is delaying non-urgent changes longer than usual, and why.
func (p *Pacer) Shedding() (reason string, ok bool) {
	if p.extraDelay == 0 {
		return "", false
	}
	return p.reason, true
}

// OverloadCount returns how many times the publisher has become overloaded.
func (p *Pacer) OverloadCount() uint64 { return p.overloadCount }

// DeferredChanges tracks the services whose non-urgent view changes are waiting to be published.
type DeferredChanges struct {
	pendingSince map[string]time.Duration // uptime at the oldest pending change, keyed by service
}

// Add notes that service has a view change waiting to be published. If one is already waiting, the
// earlier timestamp is kept.
func (d *DeferredChanges) Add(service string, uptime time.Duration) {
	if d.pendingSince == nil {
		d.pendingSince = map[string]time.Duration{}
	}
	if _, ok := d.pendingSince[service]; !ok {
		d.pendingSince[service] = uptime
	}
}

// Done records that service has no pending changes.
func (d *DeferredChanges) Done(service string) { delete(d.pendingSince, service) }

// Due reports whether the service's pending changes must be published now to avoid waiting longer
// than window. Call it once per tick.
func (d *DeferredChanges) Due(service string, uptime, window time.Duration) bool {
	since, pending := d.pendingSince[service]
	if !pending {
		since = uptime
	}
	maxWait := window
	if window > MinBatchWindow { // spread the deadlines, so that services do not all publish at once
		maxWait = window/2 + time.Duration(float64(window/2)*jitter(service))
	}
	return uptime-since > maxWait-MinBatchWindow-MinBatchWindow/10 // the next tick would be too late
}

// jitter hashes a service name to [0,1).
func jitter(service string) float64 {
	h := fnv.New32a()
	h.Write([]byte(service))
	return float64(h.Sum32()) / (1 << 32)
}

// Services returns the services with pending changes.
func (d *DeferredChanges) Services() []string {
	return slices.Collect(maps.Keys(d.pendingSince))
}

// OldestAge returns the age of the oldest pending change, or zero.
func (d *DeferredChanges) OldestAge(uptime time.Duration) (age time.Duration) {
	for _, since := range d.pendingSince {
		age = max(age, uptime-since)
	}
	return age
}
