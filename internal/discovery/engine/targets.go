package engine

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
)

const (
	// quick is the interval until the first verdict, but not for ever.
	quick    = 500 * time.Millisecond
	quickFor = 60 // ticks
	// confirming is the interval where callers decide, in seconds: a port that
	// closes is found, told and sealed within the budget of ten.
	confirming = 8
	// slowest interval that a contract may ask for, in seconds.
	slowest = 10
)

// target is an instance that is looked at, or was until a moment ago.
type target struct {
	id, service, zone string
	handle            uint32
	address           string
	check             eligibility.ProbeCheck
	interval          time.Duration
	declared          int   // the contract's interval in seconds
	since             int64 // tick at which it became one

	probers  []uint32 // handles of who looks at it
	before   []uint32 // of who did until the assignment before
	ends     int64    // tick from which they are no longer accepted
	borrowed bool
	over     bool // it is no longer looked at

	refused []uint32 // handles of probers that were refused when they looked last
	seen    []seen   // what each prober saw last
}

// seen is one prober's last look, for people.
type seen struct {
	prober uint32
	result eligibility.Result
	detail string
}

func (x *target) by(prober uint32) bool { return !x.over && slices.Contains(x.probers, prober) }

// follow keeps an instance among what is looked at, from when it first listens
// until it is asked to stop.
func (t *term) follow(x registry.Instance, c eligibility.Contract) {
	p, old := t.probing, t.probing.targets[x.ID]
	ready := x.Listening || x.EverReady || old != nil
	switch {
	case c.Profile.Probe && ready && !x.Gone && !x.Terminating:
	case old != nil && !old.over:
		old.over = true
		t.precede(old, nil)
		p.targetChanged(x.ID)
		return
	default:
		return
	}
	check := t.check(x, c)
	if old != nil && !old.over && old.address == x.Address && old.check == check {
		t.setPace(old, c.ProbeInterval, t.eval.Now())
		return
	}
	now := t.eval.Now()
	next := &target{id: x.ID, service: x.Service, zone: x.Zone, handle: x.Handle, address: x.Address, check: check, since: now}
	if old != nil {
		next.probers, next.before, next.ends, next.borrowed, next.since = old.probers, old.before, old.ends, old.borrowed, old.since
	} else {
		next.probers, next.borrowed = p.recorded(x.ID, x.Zone)
	}
	p.targets[x.ID] = next
	p.byHandle.Set(x.Handle, next)
	t.setPace(next, c.ProbeInterval, now)
	p.targetChanged(x.ID)
}

// recorded are the handles of who looks at an instance by the records: a new
// term goes on with what there was.
func (p *probing) recorded(instance, zone string) (handles []uint32, borrowed bool) {
	for _, m := range p.members {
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
func (t *term) check(x registry.Instance, c eligibility.Contract) eligibility.ProbeCheck {
	if c.Look != nil {
		return *c.Look
	}
	if path := t.lead.ReadyPath(x.Service, x.Revision); path != "" {
		return eligibility.ProbeCheck{Kind: "http", Path: path}
	}
	return eligibility.ProbeCheck{Kind: "tcp"}
}

// unfollow forgets a target.
func (t *term) unfollow(id string) {
	if x := t.probing.targets[id]; x != nil {
		delete(t.probing.targets, id)
		delete(t.probing.before, id)
		delete(t.probing.starting, x.handle)
		t.probing.byHandle.Set(x.handle, nil)
		t.probing.tell(x)
		t.probing.targetChanged(id)
	}
}

// precede sets who looks at a target. Who did until now is accepted for a while.
func (t *term) precede(x *target, probers []uint32) {
	if slices.Equal(x.probers, probers) {
		return
	}
	t.probing.tell(x) // the previous probers
	x.before, x.ends, x.probers = x.probers, t.eval.Now()+preceding, probers
	t.probing.tell(x)
	x.refused = nil
	t.probing.before[x.id] = true
	t.acquaint(x)
}

// acquaint tells the ingest who may look at a target.
func (t *term) acquaint(x *target) {
	if row, known := t.reg.Get(x.id); known {
		t.meet(row)
	}
}

// assigned is who may look at an instance, now and until the assignment before.
func (p *probing) assigned(id string) (probers, before []uint32) {
	if x := p.targets[id]; x != nil {
		return x.probers, x.before
	}
	return nil, nil
}

// expire ends what is accepted of the assignment before.
func (t *term) expire(now int64) {
	for id := range t.probing.before {
		if x := t.probing.targets[id]; now >= x.ends {
			x.before = nil
			delete(t.probing.before, id)
			t.acquaint(x)
		}
	}
}

// know has a row known by those who look, and by those who take looks in.
func (t *term) know(x registry.Instance) {
	t.follow(x, t.inForce(x.Service))
	t.meet(x)
}

func (t *term) meet(x registry.Instance) {
	c := t.inForce(x.Service)
	in := evidence.Instance{Handle: x.Handle, ID: x.ID, Service: x.Service, Profile: c.Profile}
	in.Probers, in.Before = t.probing.assigned(x.ID)
	t.ingest.Know(in)
}

// paces updates the probe intervals of targets that are starting or have new evidence.
func (t *term) paces(tick evidence.Tick) {
	update := func(handle uint32) {
		if x := t.probing.byHandle.Get(handle); x != nil && !x.over {
			t.setPace(x, x.declared, tick.Number)
		}
	}
	for handle := range t.probing.starting {
		update(handle)
	}
	for i := range tick.Rows {
		update(tick.Rows[i].Instance)
	}
}

// setPace sets a target's probe interval: short until the first verdict, long while request
// outcomes suffice, and otherwise the contract's interval, which is given in seconds.
func (t *term) setPace(x *target, interval int, now int64) {
	starting, enough := t.eval.Footing(x.handle)
	was := x.interval
	x.declared = interval
	switch {
	case starting && now-x.since < quickFor:
		x.interval = quick
	case enough:
		x.interval = time.Duration(max(interval, min(2*interval, confirming))) * time.Second
	default:
		x.interval = time.Duration(interval) * time.Second
	}
	if x.interval == was {
		return
	}
	if x.interval == quick {
		t.probing.starting[x.handle] = true
	} else {
		delete(t.probing.starting, x.handle)
	}
	t.probing.tell(x)
}

// tell queues an update about a target on the streams of its probers.
func (p *probing) tell(x *target) {
	for _, h := range x.probers {
		if m := p.handles[h]; m != nil && m.stream != nil {
			m.stream.pending[x.handle] = true
			m.stream.wakeUp()
		}
	}
}
