package scheduler

import (
	"cmp"
	"maps"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// StartupInterval is the probe interval of a starting instance, for at most startupTicks seconds.
	StartupInterval = 500 * time.Millisecond
	startupTicks    = 60
	// MaxRelaxedSeconds caps the doubled probe interval of instances with plenty of traffic. It ensures
	// that a closed port is still detected within 10s.
	MaxRelaxedSeconds = 8
)

// Target is the probe state of an instance.
type Target struct {
	id, zone     string
	numericID    uint32
	address      string
	Check        *fleet.NetworkCheck // immutable
	Interval     time.Duration       // baseInterval, shortened during startup or lengthened under traffic
	baseInterval int                 // the health contract's probe interval, in seconds
	static       bool                // see [registeredProber.followUp]
	startTick    int64               // when probing started

	Probers         []uint32     // numeric IDs of the assigned probers
	PreviousProbers []uint32     // replaced probers whose results still count
	handoverEnd     int64        // tick at which PreviousProbers is cleared
	crossZone       bool         // the probers are outside the instance's zone
	reserved        []*candidate // the probers whose capacity the target uses
	stopped         bool         // no longer probed

	refusedProbers []uint32     // probers whose latest connection the instance refused
	Results        []LastResult // one per prober
}

// LastResult is a prober's latest result for a target, for display.
type LastResult struct {
	Prober uint32
	Result eligibility.ProbeResult
	Detail string

	unanswered int // consecutive probes without any answer
}

func (t *Target) assignedTo(prober uint32) bool {
	return !t.stopped && slices.Contains(t.Probers, prober)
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
		sc.unassign(old)
		return
	default:
		return
	}
	check, address := sc.checkFor(x, c), x.Address
	if c.Static { // it may be a URL
		address = registry.HostPort(address)
	}
	if old != nil && !old.stopped && old.address == address && reflect.DeepEqual(old.Check, check) {
		sc.setInterval(old, c.ProbeInterval, sc.cfg.Eval.Now())
		return
	}
	now := sc.cfg.Eval.Now()
	next := &Target{id: x.ID, zone: x.Zone, numericID: x.NumericID, address: address, Check: check, static: c.Static, startTick: now}
	if old != nil {
		next.Probers, next.PreviousProbers, next.handoverEnd, next.crossZone, next.startTick = old.Probers, old.PreviousProbers, old.handoverEnd, old.crossZone, old.startTick
		next.reserved = old.reserved
	}
	sc.targets[x.ID] = next
	sc.targetsByNumericID.Set(x.NumericID, next)
	sc.setInterval(next, c.ProbeInterval, now)
	switch {
	case len(next.Probers) > 0 && (old.zone == next.zone || len(sc.activeProbers) == 0):
	case len(next.Probers) == 0 && len(sc.waiting) > 0: // older targets go first
		sc.waiting[x.ID] = true
	default:
		sc.assign(next)
	}
}

// assign gives a target the best probers that have room, or makes it wait for one.
func (sc *Scheduler) assign(x *Target) {
	x.release()
	a, reserved := sc.picker.pick(Node{x.id, x.zone})
	if x.reserved = reserved; len(a.Probers) == 0 {
		sc.waiting[x.id] = true
	} else {
		delete(sc.waiting, x.id)
	}
	sc.setProbers(x, sc.proberIDs(a.Probers), a.crossZone)
}

// unassign takes a target away from its probers.
func (sc *Scheduler) unassign(x *Target) {
	x.release()
	delete(sc.waiting, x.id)
	sc.setProbers(x, nil, false)
}

// release returns the capacity that the target reserved.
func (t *Target) release() {
	for _, c := range t.reserved {
		c.capacity++
	}
	t.reserved = nil
}

// assignWaiting gives any free capacity to the oldest targets that have no prober.
func (sc *Scheduler) assignWaiting() {
	if len(sc.waiting) == 0 || !sc.picker.hasRoom() {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(sc.waiting)) {
		if sc.assign(sc.targets[id]); sc.waiting[id] {
			return
		}
	}
}

// checkFor returns how to probe an instance. In order of preference, it uses the health contract's
// check, the revision's readiness probe, or a TCP connection.
func (sc *Scheduler) checkFor(x registry.Instance, c eligibility.Contract) *fleet.NetworkCheck {
	var check fleet.NetworkCheck
	if x.Source == registry.Host {
		check = sc.cfg.ReadinessCheck(x.Service, x.Revision)
	}
	if c.Check != nil {
		check.Type, check.Path, check.GRPCService = fleet.ProbeType(c.Check.Kind), c.Check.Path, ""
		if check.Type == fleet.ProbeGRPC {
			check.Path, check.GRPCService = "", c.Check.Path
		}
		if check.TLS = c.Check.TLS; c.Check.Host != "" {
			check.HostNames = []string{c.Check.Host}
		}
		if host := cmp.Or(c.Check.Host, originHost(x)); host != "" { // as a header, so that the address is not tried too
			check.Headers = map[string]string{"Host": host}
		}
		check.TLS = check.TLS || check.Type != fleet.ProbeTCP && strings.HasPrefix(strings.ToLower(x.Address), "https://")
	}
	check.HTTP2 = check.HTTP2 || !check.TLS && (x.Protocol == view.HTTP2 || x.Protocol == view.GRPC)
	if x.MTLS {
		check.Type, check.MTLSService = cmp.Or(check.Type, fleet.ProbeTCP), x.Service
	}
	if check.Type == fleet.ProbeHTTP || check.Type == fleet.ProbeGRPC || check.TLS || x.MTLS {
		return &check
	}
	return tcpCheck
}

// originHost returns the HTTP host of an instance whose address comes from a DNS name or is a URL, or "".
func originHost(x registry.Instance) string {
	origin := view.Endpoint{Address: x.Address, Metadata: x.Metadata}.Origin()
	if u, err := url.Parse(origin); err == nil && u.Host != "" {
		return u.Host
	}
	return x.DNSName()
}

// tcpCheck is shared by all targets that need only accept a connection.
var tcpCheck = &fleet.NetworkCheck{Probe: fleet.Probe{Type: fleet.ProbeTCP}}

// Remove stops probing the instance with the given ID.
func (sc *Scheduler) Remove(id string) {
	if x := sc.targets[id]; x != nil {
		sc.unassign(x)
		delete(sc.targets, id)
		delete(sc.inHandover, id)
		delete(sc.starting, x.numericID)
		sc.targetsByNumericID.Set(x.numericID, nil)
	}
}

// setProbers sets a target's probers. Results from the previous ones are accepted for HandoverTicks.
func (sc *Scheduler) setProbers(x *Target, probers []uint32, crossZone bool) {
	same := slices.Equal(x.Probers, probers)
	if same && x.crossZone == crossZone {
		return
	}
	previous := x.Probers
	sc.notifyProbers(x)
	sc.removeFromProbers(x)
	x.Probers, x.crossZone = probers, crossZone
	sc.addToProbers(x)
	sc.notifyProbers(x)
	if same {
		return
	}
	if x.refusedProbers = nil; len(previous) > 0 {
		x.PreviousProbers, x.handoverEnd, sc.inHandover[x.id] = previous, sc.cfg.Eval.Now()+HandoverTicks, true
	}
	sc.cfg.OnAssigned(x.id)
}

func (sc *Scheduler) addToProbers(x *Target) {
	sc.numProbed += min(len(x.Probers), 1)
	for _, h := range x.Probers {
		if m := sc.probersByNumericID[h]; m != nil {
			if m.targets[x.numericID] = x.crossZone; x.crossZone {
				m.crossZone++
			}
		}
	}
}

func (sc *Scheduler) removeFromProbers(x *Target) {
	sc.numProbed -= min(len(x.Probers), 1)
	for _, h := range x.Probers {
		if m := sc.probersByNumericID[h]; m != nil {
			if m.targets[x.numericID] {
				m.crossZone--
			}
			delete(m.targets, x.numericID)
		}
	}
}

// expireHandovers stops accepting results from probers that were replaced HandoverTicks ago.
func (sc *Scheduler) expireHandovers(tick int64) {
	for id := range sc.inHandover {
		if x := sc.targets[id]; tick >= x.handoverEnd {
			x.PreviousProbers = nil
			delete(sc.inHandover, id)
			sc.cfg.OnAssigned(x.id)
		}
	}
}

// Tick adjusts probe intervals to the latest evidence. It also stops accepting results from probers
// that were replaced HandoverTicks ago. It is called once per second.
func (sc *Scheduler) Tick(tick evidence.Tick) {
	sc.expireHandovers(tick.Number)
	sc.assignWaiting()
	update := func(numericID uint32) {
		if x := sc.targetsByNumericID.Get(numericID); x != nil && !x.stopped {
			sc.setInterval(x, x.baseInterval, tick.Number)
		}
	}
	for numericID := range sc.starting {
		update(numericID)
	}
	for i := range tick.Instances {
		update(tick.Instances[i].Instance)
	}
}

// setInterval derives an instance's probe interval from baseSeconds. The interval is shorter while
// the instance starts, and longer while it has enough traffic to show its health.
func (sc *Scheduler) setInterval(x *Target, baseSeconds int, tick int64) {
	starting, enough := sc.cfg.Eval.ProbeHints(x.numericID)
	old := x.Interval
	x.baseInterval = baseSeconds
	switch {
	case starting && tick-x.startTick < startupTicks:
		x.Interval = StartupInterval
	case enough:
		x.Interval = time.Duration(max(baseSeconds, min(2*baseSeconds, MaxRelaxedSeconds))) * time.Second
	default:
		x.Interval = time.Duration(baseSeconds) * time.Second
	}
	if x.Interval == old {
		return
	}
	if x.Interval == StartupInterval {
		sc.starting[x.numericID] = true
	} else {
		delete(sc.starting, x.numericID)
	}
	sc.notifyProbers(x)
}

// notifyProbers queues an update about a target on the streams of its probers.
func (sc *Scheduler) notifyProbers(x *Target) {
	for _, h := range x.Probers {
		if m := sc.probersByNumericID[h]; m != nil && m.stream != nil {
			m.stream.pending[x.numericID] = true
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

// NumProbed returns the number of instances that have a prober.
func (sc *Scheduler) NumProbed() int { return sc.numProbed }
