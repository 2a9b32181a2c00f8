package scheduler

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

const (
	// StartupInterval is the probe interval of a starting instance, for at most startupTicks seconds.
	StartupInterval = 500 * time.Millisecond
	startupTicks    = 60
	// RelaxedSeconds caps the longer probe interval used for instances whose traffic already shows
	// their health, so that a closed port is still detected within 10s.
	RelaxedSeconds = 8
	// maxIntervalSeconds is the longest probe interval that a contract may set.
	maxIntervalSeconds = 10
)

// Target is the probe state of an instance. Handles are numeric IDs, and ticks are seconds.
type Target struct {
	id, zone string
	handle   uint32
	address  string
	Check    eligibility.ProbeCheck
	Interval time.Duration
	declared int   // the contract's interval in seconds
	since    int64 // tick at which probing started

	Probers     []uint32 // handles of the assigned probers
	Previous    []uint32 // handles from the previous assignment
	handoverEnd int64    // tick from which Previous is no longer accepted
	crossZone   bool
	stopped     bool // no longer probed

	refused []uint32     // handles of probers whose last connection was refused
	Results []LastResult // one per prober
}

// LastResult is a prober's latest result for a target, for display.
type LastResult struct {
	Prober uint32
	Result eligibility.Result
	Detail string
}

func (x *Target) assignedTo(prober uint32) bool {
	return !x.stopped && slices.Contains(x.Probers, prober)
}

// Track starts, updates or stops the probing of an instance. An instance is probed from when it first
// listens until it is terminating.
func (sc *Scheduler) Track(x registry.Instance, c eligibility.Contract) {
	old := sc.targets[x.ID]
	ready := x.Listening || x.EverReady || old != nil
	switch {
	case c.Profile.Probe && ready && !x.Gone && !x.Terminating:
	case old != nil && !old.stopped:
		old.stopped = true
		sc.reassign(old, nil)
		sc.targetChanged(x.ID)
		return
	default:
		return
	}
	check := sc.checkFor(x, c)
	if old != nil && !old.stopped && old.address == x.Address && old.Check == check {
		sc.setInterval(old, c.ProbeInterval, sc.cfg.Eval.Now())
		return
	}
	now := sc.cfg.Eval.Now()
	next := &Target{id: x.ID, zone: x.Zone, handle: x.Handle, address: x.Address, Check: check, since: now}
	if old != nil {
		next.Probers, next.Previous, next.handoverEnd, next.crossZone, next.since = old.Probers, old.Previous, old.handoverEnd, old.crossZone, old.since
	} else {
		next.Probers, next.crossZone = sc.storedProbers(x.ID, x.Zone)
	}
	sc.targets[x.ID] = next
	sc.byHandle.Set(x.Handle, next)
	sc.setInterval(next, c.ProbeInterval, now)
	sc.targetChanged(x.ID)
}

// storedProbers returns the numeric IDs of an instance's probers in the stored assignment, from which
// a new leader resumes. crossZone is true if any of them is outside the given zone.
func (sc *Scheduler) storedProbers(instance, zone string) (handles []uint32, crossZone bool) {
	for _, m := range sc.members {
		if _, found := slices.BinarySearch(m.Targets, instance); found {
			handles = append(handles, m.Handle)
			crossZone = crossZone || m.Zone != zone
		}
	}
	slices.Sort(handles)
	return handles, crossZone
}

// checkFor returns the contract's check, or else an HTTP check of the readiness path, or else a TCP
// check.
func (sc *Scheduler) checkFor(x registry.Instance, c eligibility.Contract) eligibility.ProbeCheck {
	if c.Check != nil {
		return *c.Check
	}
	if path := sc.cfg.ReadyPath(x.Service, x.Revision); path != "" {
		return eligibility.ProbeCheck{Kind: "http", Path: path}
	}
	return eligibility.ProbeCheck{Kind: "tcp"}
}

// Remove stops probing the instance with the given ID.
func (sc *Scheduler) Remove(id string) {
	if x := sc.targets[id]; x != nil {
		delete(sc.targets, id)
		delete(sc.inHandover, id)
		delete(sc.starting, x.handle)
		sc.byHandle.Set(x.handle, nil)
		sc.notifyProbers(x)
		sc.targetChanged(id)
	}
}

// reassign sets a target's probers. Results from the previous ones are accepted for HandoverTicks.
func (sc *Scheduler) reassign(x *Target, probers []uint32) {
	if slices.Equal(x.Probers, probers) {
		return
	}
	sc.notifyProbers(x) // the previous probers
	x.Previous, x.handoverEnd, x.Probers = x.Probers, sc.cfg.Eval.Now()+HandoverTicks, probers
	sc.notifyProbers(x)
	x.refused = nil
	sc.inHandover[x.id] = true
	sc.cfg.OnAssigned(x.id)
}

// expireHandovers stops accepting results from instances' former probers once their grace ends.
func (sc *Scheduler) expireHandovers(now int64) {
	for id := range sc.inHandover {
		if x := sc.targets[id]; now >= x.handoverEnd {
			x.Previous = nil
			delete(sc.inHandover, id)
			sc.cfg.OnAssigned(x.id)
		}
	}
}

// Tick runs once per second. It stops accepting results from probers replaced a while ago, and
// updates the probe intervals of instances that are starting or have new evidence in tick.
func (sc *Scheduler) Tick(tick evidence.Tick) {
	sc.expireHandovers(tick.Number)
	update := func(handle uint32) {
		if x := sc.byHandle.Get(handle); x != nil && !x.stopped {
			sc.setInterval(x, x.declared, tick.Number)
		}
	}
	for handle := range sc.starting {
		update(handle)
	}
	for i := range tick.Rows {
		update(tick.Rows[i].Instance)
	}
}

// setInterval sets how often an instance is probed: normally every interval seconds, more often while
// it starts, and less often while it has enough traffic to show its health.
func (sc *Scheduler) setInterval(x *Target, interval int, now int64) {
	starting, enough := sc.cfg.Eval.ProbeHints(x.handle)
	old := x.Interval
	x.declared = interval
	switch {
	case starting && now-x.since < startupTicks:
		x.Interval = StartupInterval
	case enough:
		x.Interval = time.Duration(max(interval, min(2*interval, RelaxedSeconds))) * time.Second
	default:
		x.Interval = time.Duration(interval) * time.Second
	}
	if x.Interval == old {
		return
	}
	if x.Interval == StartupInterval {
		sc.starting[x.handle] = true
	} else {
		delete(sc.starting, x.handle)
	}
	sc.notifyProbers(x)
}

// notifyProbers queues an update about a target on the streams of its probers.
func (sc *Scheduler) notifyProbers(x *Target) {
	for _, h := range x.Probers {
		if m := sc.handles[h]; m != nil && m.stream != nil {
			m.stream.pending[x.handle] = true
			m.stream.wakeUp()
		}
	}
}

// Target returns the probe state of an instance, or the zero value if it has none.
func (sc *Scheduler) Target(id string) Target {
	if x := sc.targets[id]; x != nil {
		return *x
	}
	return Target{}
}

// Probed returns the number of instances that have a prober.
func (sc *Scheduler) Probed() (n int) {
	for _, x := range sc.targets {
		if !x.stopped && len(x.Probers) > 0 {
			n++
		}
	}
	return n
}
