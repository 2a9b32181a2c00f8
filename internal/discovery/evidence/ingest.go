package evidence

import (
	"slices"
	"sync/atomic"
	"unique"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// successBatchTicks is how many ticks of an instance's routine successes are emitted as one record.
const successBatchTicks = 10

// Instance describes an instance for which evidence is accepted.
type Instance struct {
	NumericID uint32
	ID        string
	Service   string
	Profile   eligibility.SignalSet    // the signals that the health contract enables
	Latency   eligibility.LatencyCheck // of the service; selects the samples that are emitted without batching
	// Latency is compared among the instances of one revision and zone that are not gone.
	Revision, Zone string
	Gone           bool
	RegisteredAt   int64 // tick
}

// Collector receives evidence about the instances of some services, and emits it as one [Tick] per second.
// An instance costs nothing in a tick in which nothing is reported about it. A Collector is not safe for
// concurrent use.
type Collector struct {
	// FollowsRoute, if set, reports whether an instance's verdict on a route depends on its further successes.
	// Otherwise a route has evidence only in the ticks in which it has failures.
	FollowsRoute func(numericID uint32, route string) bool

	counters  *Counters
	isSuspect func(prober uint32) bool

	instances    map[uint32]*instanceBuffer // by numeric ID
	services     map[string]*service        // only those with instances
	refused      []*instanceBuffer          // instances with refused connections, queued for EmitEarly
	early        []InstanceEvidence         // evidence that EmitEarly emitted in this tick
	unused       []*tickOutcomes
	tick         int64
	firstTick    int64
	lastTickSize int // number of instances with evidence in the previous tick
}

// Counters holds totals, to which several Collectors may add. It is safe for concurrent use.
type Counters struct {
	Discarded      outcome.Discards
	AcceptedRows   atomic.Uint64 // rows of merged outcomes
	LabelOverflows atomic.Uint64 // times that a service had too many client zones or revisions to track
}

// instanceBuffer holds an instance's evidence until it is emitted in a [Tick].
type instanceBuffer struct {
	// Fields are ordered by how often they are used, so that a tick reads few cache lines.
	service   *service
	current   *tickOutcomes // nil unless the instance is in service.called
	numericID uint32        // 0 once it is removed
	profile   eligibility.SignalSet
	gone      bool
	dirty     bool // it is in service.dirty
	refused   bool // it is in Collector.refused

	latencyChanged bool // responses are slow, or were until recently, so the evidence is emitted in this tick

	earlyEjectionTick int64           // tick in which the instance was last ejected ahead of the regular evaluation
	batchStart        int64           // first tick of the evidence that is not emitted yet, or 0
	unbatchedUntil    int64           // successes are emitted without batching up to this tick
	lastServiceTotal  outcome.Counts  // the service's request totals when this instance was last called
	batched           successes       // from earlier ticks, not emitted yet
	latency           *latencyTracker // nil until the first samples
	self              selfReports
	probes            probeBuffer

	key          outcome.InstanceKey
	peers        unique.Handle[peerKey]
	registeredAt int64
	stats        *recentStats // nil until the first requests
}

// tickOutcomes holds an instance's outcomes in the current tick. A few thousand of them serve all instances,
// because they are needed only while a service's tick ends.
type tickOutcomes struct {
	outcome.Outcomes // except those in failing
	failing          outcome.FailingCallers
	samples          outcome.SampleSet
	callerFault      *eligibility.CallerFault // outcomes that were ignored because the clients are at fault
	routes           []outcome.RouteOutcomes
}

func (t *tickOutcomes) total() outcome.Outcomes { return t.failing.Plus(t.Outcomes) }

// service holds one service's request totals and buffered evidence.
type service struct {
	name    string
	latency eligibility.LatencyCheck
	byKey   map[outcome.InstanceKey]*instanceBuffer
	// byPhase groups the instances by the tick in which their routine successes are emitted.
	byPhase [successBatchTicks][]*instanceBuffer
	called  []*instanceBuffer // instances with outcomes in this tick
	dirty   []*instanceBuffer // instances with other evidence that may have to be emitted in this tick

	current         outcome.Counts                        // outcomes of the current tick
	total           outcome.Counts                        // running sum over finished ticks; the baseline for comparing instances
	groups          [outcome.NumDimensions][]*callerGroup // recent callers, by zone and by revision
	lastUnlabeled   [outcome.NumDimensions]int64          // last tick with a caller of unknown zone or revision
	lastLabeled     int64                                 // last tick with a caller of known zone or revision
	lastOutcomeTick int64
	peers           map[peerKey]*peerGroup
	routes          map[string]*routeBuffer // by name

	lastDroppedTick struct{ self, outcomes int64 } // when a report of each kind was last dropped because that signal is disabled
}

// New returns an empty Collector whose first tick is lastTick+1. isSuspect reports whether most of a prober's
// targets are failing.
func New(lastTick int64, counters *Counters, isSuspect func(prober uint32) bool) *Collector {
	return &Collector{
		counters: counters, isSuspect: isSuspect, tick: lastTick + 1, firstTick: lastTick + 1,
		instances: map[uint32]*instanceBuffer{}, services: map[string]*service{},
	}
}

// SetInstance adds or updates an instance.
func (c *Collector) SetInstance(x Instance) {
	o := c.instances[x.NumericID]
	if o == nil {
		s := c.services[x.Service]
		if s == nil {
			s = &service{name: x.Service, peers: map[peerKey]*peerGroup{}, byKey: map[outcome.InstanceKey]*instanceBuffer{}}
			c.services[x.Service] = s
		}
		o = &instanceBuffer{service: s, numericID: x.NumericID, key: outcome.KeyOf(x.ID), lastServiceTotal: s.total}
		c.instances[x.NumericID], s.byKey[o.key] = o, o
		*o.phase() = append(*o.phase(), o)
	}
	peers := unique.Make(peerKey{revision: x.Revision, zone: x.Zone})
	if x.Gone || peers != o.peers {
		o.service.leavePeers(o)
	}
	if x.Profile != o.profile {
		o.markDirty() // it may have a self-report that did not count before
	}
	o.profile, o.service.latency, o.peers, o.gone, o.registeredAt = x.Profile, x.Latency, peers, x.Gone, x.RegisteredAt
}

// phase returns the element of service.byPhase that lists the instance.
func (b *instanceBuffer) phase() *[]*instanceBuffer {
	return &b.service.byPhase[(successBatchTicks-b.numericID%successBatchTicks)%successBatchTicks]
}

// RemoveInstance deletes an instance. Later reports about it are discarded.
func (c *Collector) RemoveInstance(numericID uint32) {
	o := c.instances[numericID]
	if o == nil {
		return
	}
	s := o.service
	s.leavePeers(o)
	*o.phase() = slices.DeleteFunc(*o.phase(), func(x *instanceBuffer) bool { return x == o })
	o.numericID = 0 // the next EndTick drops its evidence
	delete(c.instances, numericID)
	if delete(s.byKey, o.key); len(s.byKey) == 0 {
		delete(c.services, s.name)
	}
}

// markDirty makes the end of the tick consider the instance's evidence.
func (b *instanceBuffer) markDirty() {
	if !b.dirty {
		b.dirty, b.service.dirty = true, append(b.service.dirty, b)
	}
}

// Reasons for discarding a probe result or self-report.
const (
	NotAssigned      outcome.DiscardReason = "not-assigned"      // the prober is not assigned to the instance
	IdentityMismatch outcome.DiscardReason = "identity-mismatch" // a self-report about another instance
	TooOld           outcome.DiscardReason = "too-old"           // the probe result is stale
)

// DisabledSignals returns the kinds of evidence that a service sent in the last windowTicks although
// its health contract disables them. Probes never appear, because they run only if enabled.
func (c *Collector) DisabledSignals(name string, windowTicks int) (p eligibility.SignalSet) {
	s := c.services[name]
	if s == nil {
		return p
	}
	recent := func(at int64) bool { return at != 0 && c.tick-at <= int64(windowTicks) }
	return eligibility.SignalSet{Self: recent(s.lastDroppedTick.self), Outcomes: recent(s.lastDroppedTick.outcomes)}
}
