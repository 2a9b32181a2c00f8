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
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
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

// Target is the probe state of an instance. A region has one for each, so what they have in common is in
// probeSettings, and what few of them need is in latestResults and Scheduler.handovers.
type Target struct {
	*probeSettings
	id, address string
	numericID   uint32
	condition   evaluate.Condition
	stopped     bool          // no longer probed
	crossZone   bool          // the probers are outside the instance's zone
	Interval    time.Duration // baseInterval, shortened during startup or lengthened under traffic
	startTick   int64         // when probing started

	probers  proberPair
	reserved [2]*candidate  // the probers whose capacity the target uses, or nil
	latest   *latestResults // nil while all results have been routine successes
}

// probeSettings says how to probe a service's instances in one zone. It is immutable.
type probeSettings struct {
	serviceZone
	Check        *fleet.NetworkCheck
	baseInterval int  // the health contract's probe interval, in seconds
	static       bool // see [registeredProber.followUp]
	receiver     Receiver
}

type serviceZone struct{ service, zone string }

// proberPair holds the sorted numeric IDs of up to two probers, followed by zeros.
type proberPair [2]uint32

func (p *proberPair) list() []uint32 {
	if n := slices.Index(p[:], 0); n >= 0 {
		return p[:n]
	}
	return p[:]
}

// Probers returns the numeric IDs of the assigned probers.
func (t *Target) Probers() []uint32 { return t.probers.list() }

// handover is the period in which the results of a target's replaced probers still count.
type handover struct {
	probers proberPair
	endTick int64
}

// latestResults holds what a target's probers have last said about it.
type latestResults struct {
	results        []LastResult // one per prober
	refusedProbers []uint32     // probers whose latest connection the instance refused
}

// Results returns the saved result of each prober.
func (t *Target) Results() []LastResult {
	if t.latest == nil {
		return nil
	}
	return t.latest.results
}

// LastResult is a prober's latest result for a target, for display.
type LastResult struct {
	Prober uint32
	Result eligibility.ProbeResult
	Detail string

	unanswered int // consecutive probes without any answer
}

func (t *Target) assignedTo(prober uint32) bool {
	return !t.stopped && slices.Contains(t.Probers(), prober)
}

func compareTargets(a, b *Target) int { return cmp.Compare(a.id, b.id) }

// Track starts, updates or stops the probing of an instance. An instance is probed from when it first
// listens until it is terminating. Its results go to r.
func (sc *Scheduler) Track(x registry.Instance, c eligibility.Contract, condition evaluate.Condition, r Receiver) {
	settings := probeSettings{serviceZone: serviceZone{x.Service, x.Zone}, baseInterval: c.ProbeInterval, static: c.Static, receiver: r}
	if c.Profile.Probe && !x.Gone && !x.Terminating {
		settings.Check = sc.checkFor(x, c)
	}
	if c.Static { // it may be a URL
		x.Address = registry.HostPort(x.Address)
	}
	sc.update(func() { sc.track(&x, settings, condition) })
}

func (sc *Scheduler) track(x *registry.Instance, settings probeSettings, condition evaluate.Condition) {
	t := sc.targets[x.NumericID]
	switch {
	case t == nil && (settings.Check == nil || !x.Listening && !x.EverReady):
		return
	case t == nil:
		t = &Target{probeSettings: &probeSettings{}, id: x.ID, numericID: x.NumericID, startTick: sc.lastTick, stopped: true}
		sc.targets[x.NumericID] = t
	}
	t.condition = condition
	if settings.Check == nil {
		sc.stop(t)
		return
	}
	moved := t.zone != x.Zone
	sameProbes := !t.stopped && t.address == x.Address && sameCheck(t.Check, settings.Check)
	t.probeSettings = sc.share(settings)
	if sameProbes && !moved {
		sc.setInterval(t)
		return
	}
	t.address, t.stopped, t.Interval, t.latest = x.Address, false, 0, nil
	sc.setInterval(t)
	switch {
	case len(t.Probers()) > 0 && (!moved || len(sc.activeProbers) == 0):
	case len(t.Probers()) == 0 && len(sc.waiting) > 0: // older targets go first
		sc.waiting[t] = true
	default:
		sc.assign(t)
	}
}

// share returns a copy of settings that other targets may have too.
func (sc *Scheduler) share(settings probeSettings) *probeSettings {
	latest := sc.settings[settings.serviceZone]
	if latest != nil && sameCheck(latest.Check, settings.Check) {
		settings.Check = latest.Check
	}
	if latest == nil || *latest != settings {
		latest = new(settings)
		sc.settings[settings.serviceZone] = latest
	}
	return latest
}

func sameCheck(a, b *fleet.NetworkCheck) bool { return a == b || reflect.DeepEqual(a, b) }

// SetCondition records a change in the condition of a tracked instance.
func (sc *Scheduler) SetCondition(numericID uint32, c evaluate.Condition) {
	sc.update(func() {
		if t := sc.targets[numericID]; t != nil {
			if t.condition = c; !t.stopped {
				sc.setInterval(t)
			}
		}
	})
}

// assign gives a target the best probers that have room, or makes it wait for one.
func (sc *Scheduler) assign(x *Target) {
	x.release()
	a, reserved := sc.picker.pick(Node{x.id, x.zone})
	copy(x.reserved[:], reserved)
	if len(a.Probers) == 0 {
		sc.waiting[x] = true
	} else {
		delete(sc.waiting, x)
	}
	sc.setProbers(x, sc.proberIDs(a.Probers), a.crossZone)
}

// stop takes a target away from its probers.
func (sc *Scheduler) stop(x *Target) {
	x.stopped = true
	x.release()
	delete(sc.starting, x)
	delete(sc.waiting, x)
	sc.setProbers(x, proberPair{}, false)
}

// release returns the capacity that the target reserved.
func (t *Target) release() {
	for _, c := range t.reserved {
		if c != nil {
			c.capacity++
		}
	}
	clear(t.reserved[:])
}

// assignWaiting gives any free capacity to the oldest targets that have no prober.
func (sc *Scheduler) assignWaiting() {
	if len(sc.waiting) == 0 || !sc.picker.hasRoom() {
		return
	}
	for _, x := range slices.SortedFunc(maps.Keys(sc.waiting), compareTargets) {
		if sc.assign(x); sc.waiting[x] {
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

// Remove forgets an instance.
func (sc *Scheduler) Remove(numericID uint32) {
	sc.update(func() {
		if x := sc.targets[numericID]; x != nil {
			sc.stop(x)
			delete(sc.targets, numericID)
			delete(sc.handovers, x)
		}
	})
}

// setProbers sets a target's probers. Results from the previous ones are accepted for HandoverTicks.
func (sc *Scheduler) setProbers(x *Target, probers proberPair, crossZone bool) {
	previous := x.probers
	same := previous == probers
	if same && x.crossZone == crossZone {
		return
	}
	sc.notifyProbers(x, true)
	sc.removeFromProbers(x)
	x.probers, x.crossZone = probers, crossZone
	sc.addToProbers(x)
	sc.notifyProbers(x, true)
	if same {
		return
	}
	if x.latest != nil {
		x.latest.refusedProbers = nil
	}
	if previous != (proberPair{}) {
		sc.handovers[x] = handover{previous, sc.lastTick + HandoverTicks}
	}
}

func (sc *Scheduler) addToProbers(x *Target) {
	sc.numProbed += min(len(x.Probers()), 1)
	for _, h := range x.Probers() {
		if m := sc.probersByNumericID[h]; m != nil {
			if m.targets[x.numericID] = x.crossZone; x.crossZone {
				m.crossZone++
			}
		}
	}
}

func (sc *Scheduler) removeFromProbers(x *Target) {
	sc.numProbed -= min(len(x.Probers()), 1)
	for _, h := range x.Probers() {
		if m := sc.probersByNumericID[h]; m != nil {
			if m.targets[x.numericID] {
				m.crossZone--
			}
			delete(m.targets, x.numericID)
		}
	}
}

// Tick records that a tick has ended. It stops accepting results from probers that were replaced HandoverTicks
// ago, and ends the startup of targets.
func (sc *Scheduler) Tick(tick int64) {
	sc.lock()
	defer sc.mu.Unlock()
	sc.lastTick = tick
	maps.DeleteFunc(sc.handovers, func(_ *Target, h handover) bool { return tick >= h.endTick })
	sc.assignWaiting()
	for x := range sc.starting {
		sc.setInterval(x)
	}
	for _, m := range sc.probers {
		m.judge(tick + 1)
		if m.results = 0; m.stream != nil && len(m.stream.pending) > 0 {
			m.stream.wakeUp()
		}
	}
	if tick%startupTicks == 0 { // forget deleted services
		clear(sc.settings)
	}
}

// setInterval derives an instance's probe interval from its contract's. The interval is shorter while
// the instance starts, and longer while it has enough traffic to show its health.
func (sc *Scheduler) setInterval(x *Target) {
	old, baseSeconds := x.Interval, x.baseInterval
	switch {
	case x.condition.Starting && sc.lastTick-x.startTick < startupTicks:
		x.Interval = StartupInterval
	case x.condition.EnoughTraffic:
		x.Interval = time.Duration(max(baseSeconds, min(2*baseSeconds, MaxRelaxedSeconds))) * time.Second
	default:
		x.Interval = time.Duration(baseSeconds) * time.Second
	}
	if x.Interval == old {
		return
	}
	if x.Interval == StartupInterval {
		sc.starting[x] = true
	} else {
		delete(sc.starting, x)
	}
	sc.notifyProbers(x, old == 0 || x.Interval < old)
}

// notifyProbers queues an update about a target on the streams of its probers. Unless it is urgent, it waits for the
// next tick, to share a message with others.
func (sc *Scheduler) notifyProbers(x *Target, urgent bool) {
	for _, h := range x.Probers() {
		if m := sc.probersByNumericID[h]; m != nil && m.stream != nil {
			if m.stream.pending[x.numericID] = true; urgent {
				m.stream.wakeUp()
			}
		}
	}
}

// Target returns a copy of the probe state of an instance. It is empty if the instance has none.
func (sc *Scheduler) Target(numericID uint32) *Target {
	sc.lock()
	defer sc.mu.Unlock()
	if x := sc.targets[numericID]; x != nil {
		out := *x
		out.latest = &latestResults{results: slices.Clone(x.Results())}
		return &out
	}
	return &Target{probeSettings: &probeSettings{}}
}

// NumProbed returns the number of instances that have a prober.
func (sc *Scheduler) NumProbed() int {
	sc.lock()
	defer sc.mu.Unlock()
	return sc.numProbed
}
