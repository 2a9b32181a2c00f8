package scheduler

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

const (
	// StartupInterval is the interval until the first verdict, but not for ever.
	StartupInterval = 500 * time.Millisecond
	quickFor        = 60 // ticks
	// RelaxedSeconds is the interval where callers decide, in seconds: a port that
	// closes is found, told and sealed within the budget of ten.
	RelaxedSeconds = 8
	// slowest interval that a contract may ask for, in seconds.
	slowest = 10
)

// Target is an instance that is looked at, or was until a moment ago.
type Target struct {
	id, service, zone string
	handle            uint32
	address           string
	Check             eligibility.ProbeCheck
	Interval          time.Duration
	declared          int   // the contract's interval in seconds
	since             int64 // tick at which it became one

	Probers  []uint32 // handles of who looks at it
	Previous []uint32 // of who did until the assignment before
	ends     int64    // tick from which they are no longer accepted
	borrowed bool
	over     bool // it is no longer looked at

	refused []uint32     // handles of probers that were refused when they looked last
	Results []LastResult // what each prober saw last
}

// LastResult is one prober's last look, for people.
type LastResult struct {
	Prober uint32
	Result eligibility.Result
	Detail string
}

func (x *Target) by(prober uint32) bool { return !x.over && slices.Contains(x.Probers, prober) }

// Track updates the target of an instance, which is probed from when it first listens until it
// is terminating.
func (sc *Scheduler) Track(x registry.Instance, c eligibility.Contract) {
	old := sc.targets[x.ID]
	ready := x.Listening || x.EverReady || old != nil
	switch {
	case c.Profile.Probe && ready && !x.Gone && !x.Terminating:
	case old != nil && !old.over:
		old.over = true
		sc.precede(old, nil)
		sc.targetChanged(x.ID)
		return
	default:
		return
	}
	check := sc.check(x, c)
	if old != nil && !old.over && old.address == x.Address && old.Check == check {
		sc.setPace(old, c.ProbeInterval, sc.cfg.Eval.Now())
		return
	}
	now := sc.cfg.Eval.Now()
	next := &Target{id: x.ID, service: x.Service, zone: x.Zone, handle: x.Handle, address: x.Address, Check: check, since: now}
	if old != nil {
		next.Probers, next.Previous, next.ends, next.borrowed, next.since = old.Probers, old.Previous, old.ends, old.borrowed, old.since
	} else {
		next.Probers, next.borrowed = sc.recorded(x.ID, x.Zone)
	}
	sc.targets[x.ID] = next
	sc.byHandle.Set(x.Handle, next)
	sc.setPace(next, c.ProbeInterval, now)
	sc.targetChanged(x.ID)
}

// recorded are the handles of who looks at an instance by the records: a new
// term goes on with what there was.
func (sc *Scheduler) recorded(instance, zone string) (handles []uint32, borrowed bool) {
	for _, m := range sc.members {
		if _, found := slices.BinarySearch(m.Targets, instance); found {
			handles = append(handles, m.Handle)
			borrowed = borrowed || m.Zone != zone
		}
	}
	slices.Sort(handles)
	return handles, borrowed
}

// check is how an instance is looked at: as declared, or at its ready path, or
// by a connection.
func (sc *Scheduler) check(x registry.Instance, c eligibility.Contract) eligibility.ProbeCheck {
	if c.Look != nil {
		return *c.Look
	}
	if path := sc.cfg.ReadyPath(x.Service, x.Revision); path != "" {
		return eligibility.ProbeCheck{Kind: "http", Path: path}
	}
	return eligibility.ProbeCheck{Kind: "tcp"}
}

// Remove deletes the target of an instance.
func (sc *Scheduler) Remove(id string) {
	if x := sc.targets[id]; x != nil {
		delete(sc.targets, id)
		delete(sc.before, id)
		delete(sc.starting, x.handle)
		sc.byHandle.Set(x.handle, nil)
		sc.tell(x)
		sc.targetChanged(id)
	}
}

// precede sets who looks at a target. Who did until now is accepted for a while.
func (sc *Scheduler) precede(x *Target, probers []uint32) {
	if slices.Equal(x.Probers, probers) {
		return
	}
	sc.tell(x) // the previous probers
	x.Previous, x.ends, x.Probers = x.Probers, sc.cfg.Eval.Now()+HandoverTicks, probers
	sc.tell(x)
	x.refused = nil
	sc.before[x.id] = true
	sc.cfg.OnAssigned(x.id)
}

// expire ends what is accepted of the assignment before.
func (sc *Scheduler) expire(now int64) {
	for id := range sc.before {
		if x := sc.targets[id]; now >= x.ends {
			x.Previous = nil
			delete(sc.before, id)
			sc.cfg.OnAssigned(x.id)
		}
	}
}

// Tick expires previous assignments, and updates the intervals of targets that are starting or
// have new evidence.
func (sc *Scheduler) Tick(tick evidence.Tick) {
	sc.expire(tick.Number)
	update := func(handle uint32) {
		if x := sc.byHandle.Get(handle); x != nil && !x.over {
			sc.setPace(x, x.declared, tick.Number)
		}
	}
	for handle := range sc.starting {
		update(handle)
	}
	for i := range tick.Rows {
		update(tick.Rows[i].Instance)
	}
}

// setPace sets a target's probe interval: short until the first verdict, long while request
// outcomes suffice, and otherwise the contract's interval, which is given in seconds.
func (sc *Scheduler) setPace(x *Target, interval int, now int64) {
	starting, enough := sc.cfg.Eval.Footing(x.handle)
	was := x.Interval
	x.declared = interval
	switch {
	case starting && now-x.since < quickFor:
		x.Interval = StartupInterval
	case enough:
		x.Interval = time.Duration(max(interval, min(2*interval, RelaxedSeconds))) * time.Second
	default:
		x.Interval = time.Duration(interval) * time.Second
	}
	if x.Interval == was {
		return
	}
	if x.Interval == StartupInterval {
		sc.starting[x.handle] = true
	} else {
		delete(sc.starting, x.handle)
	}
	sc.tell(x)
}

// tell queues an update about a target on the streams of its probers.
func (sc *Scheduler) tell(x *Target) {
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
		if !x.over && len(x.Probers) > 0 {
			n++
		}
	}
	return n
}
