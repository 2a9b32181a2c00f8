package evidence

import (
	"maps"
	"sync"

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
	Latency   eligibility.LatencyCheck // selects the samples that are emitted without batching
	// Latency is compared among the instances of one revision and zone that are not gone.
	Revision, Zone string
	Gone           bool
	RegisteredAt   int64 // tick
	// The numeric IDs of the currently and previously assigned probers.
	Probers, PreviousProbers []uint32
}

// Collector receives evidence about instances and emits it as one [Tick] per second. It is safe for
// concurrent use.
type Collector struct {
	// sealing keeps outcomes out while a tick ends, because a service's instances are compared with each
	// other. Other callers wait only for mu, which EndTick releases between services. Lock it first.
	sealing sync.Mutex

	mu            sync.Mutex
	instances     IDMap[instanceBuffer]
	services      map[string]*service                  // keyed by name; only services with instances
	refused       []*instanceBuffer                    // instances with refused connections, queued for EmitEarly
	early         []InstanceEvidence                   // evidence that EmitEarly emitted in this tick
	proberHealth  map[uint32]*eligibility.ProberHealth // by numeric prober ID
	identities    outcome.IdentityTracker
	probeInterval int // seconds
	tick          int64
	firstTick     int64
	scanID        uint64         // identifies the current scan of a client's report, to detect repeated instances
	lastTickSize  int            // number of instances with evidence in the previous tick
	scratch       []cappedCounts // reused by AddOutcomes and AddMerged
	counters      Counters
}

// Counters holds the totals since a Collector was created.
type Counters struct {
	AcceptedRows   uint64                           // rows of outcomes from clients and relays
	LabelOverflows uint64                           // times that a service had too many client zones or revisions to track
	Discarded      map[outcome.DiscardReason]uint64 // health reports
	ReceivedBytes  map[string]uint64                // by type of report
}

// instanceBuffer holds an instance's evidence until it is emitted in a [Tick].
type instanceBuffer struct {
	// Fields are ordered by how often they are used, so that a tick reads few cache lines.
	lastScanID        uint64 // detects an instance that appears twice in one client report
	service           *service
	earlyEjectionTick int64 // tick in which the instance was last ejected ahead of the regular evaluation
	selfReport        *eligibility.SelfReport
	callerFault       *eligibility.CallerFault // outcomes that were ignored because the clients are at fault
	batchStart        int64                    // first tick of batchedSuccesses, or 0
	unbatchedUntil    int64                    // successes are emitted without batching up to this tick
	acceptsOutcomes   bool                     // copy of Profile.Outcomes
	dirty             bool                     // queued for processing at the end of the tick
	refused           bool                     // refused a connection, and is queued for immediate evaluation

	// If any flag is set, the evidence is emitted in this tick. The flags save EndTick from reading
	// routine probe results and self-reports.
	probeChanged   bool // a probe failed, or is a prober's first success
	selfChanged    bool // selfReport differs from lastSelfReport
	latencyChanged bool // responses are slow, or were until recently

	outcomes         outcome.Outcomes                         // this tick's outcomes, except those in breakdown
	samples          outcome.SampleSet                        // this tick's latency samples
	samplesBuf       [4]outcome.LatencySamples                // inline storage for samples
	latency          *latencyTracker                          // nil until the first samples
	stats            outcome.Accumulator                      // request statistics not emitted yet
	breakdown        [outcome.NumDimensions]outcome.Breakdown // outcomes of failing clients, by their zone and revision
	lastServiceTotal outcome.Counts                           // the service's request totals when this instance was last called
	batchedSuccesses outcome.Outcomes                         // from earlier ticks, not emitted yet

	Instance
	recentStats        []tickStats    // oldest first
	quota              *outcome.Quota // caps outcomes from streams that share an identity; nil until needed
	probes             []eligibility.Probe
	passingProbers     []uint32 // probers whose last emitted result was a success
	lastSelfReport     eligibility.SelfReport
	lastSelfReportTick int64

	// Inline storage for probes, passingProbers and Probers. It saves three cache misses per result.
	probesBuf              [4]eligibility.Probe
	passingBuf, probersBuf [2]uint32
}

// service holds one service's request totals and buffered evidence.
type service struct {
	name            string
	instances       int
	current         outcome.Counts                        // outcomes of the current tick
	total           outcome.Counts                        // running sum over finished ticks; the baseline for comparing instances
	groups          [outcome.NumDimensions][]*callerGroup // recent callers, by zone and by revision
	lastUnlabeled   [outcome.NumDimensions]int64          // last tick with a caller of unknown zone or revision
	lastLabeled     int64                                 // last tick with a caller of known zone or revision
	lastOutcomeTick int64
	peers           map[peerKey]*peerGroup

	dirty []*instanceBuffer // instances with buffered evidence
	free  []*instanceBuffer // unused buffers

	lastDroppedTick struct{ self, outcomes int64 } // when a report of each kind was last dropped because that signal is disabled
}

// New returns an empty Collector whose first tick is lastTick+1. probeInterval is in seconds.
func New(lastTick int64, probeInterval int) *Collector {
	return &Collector{
		services: map[string]*service{}, proberHealth: map[uint32]*eligibility.ProberHealth{}, identities: outcome.IdentityTracker{}, probeInterval: probeInterval, tick: lastTick + 1, firstTick: lastTick + 1,
		counters: Counters{Discarded: map[outcome.DiscardReason]uint64{}, ReceivedBytes: map[string]uint64{}},
	}
}

// SetInstance adds or updates an instance.
func (c *Collector) SetInstance(x Instance) {
	c.mu.Lock()
	defer c.mu.Unlock()
	o := c.instances.Get(x.NumericID)
	if o == nil {
		s := c.services[x.Service]
		if s == nil {
			s = &service{name: x.Service, peers: map[peerKey]*peerGroup{}}
			c.services[x.Service] = s
		}
		s.instances++
		o = s.newBuffer()
		o.lastServiceTotal = o.service.total
		c.instances.Set(x.NumericID, o)
		o.probes, o.passingProbers, o.samples = o.probesBuf[:0], o.passingBuf[:0], o.samplesBuf[:0]
	}
	if x.Gone || x.Revision != o.Revision || x.Zone != o.Zone {
		o.service.leavePeers(o)
	}
	o.Instance, o.acceptsOutcomes = x, x.Profile.Outcomes
	o.Probers = append(o.probersBuf[:0], x.Probers...)
}

// maxBuffersPerAlloc limits how many instanceBuffers a service allocates at once.
const maxBuffersPerAlloc = 64

// newBuffer returns an empty evidence buffer for one of the service's instances.
func (s *service) newBuffer() *instanceBuffer {
	if len(s.free) == 0 {
		// A service's instances are processed together, which is faster if they are adjacent in memory.
		block := make([]instanceBuffer, min(s.instances, maxBuffersPerAlloc))
		for i := range block {
			s.free = append(s.free, &block[i])
		}
	}
	o := s.free[0]
	s.free, *o = s.free[1:], instanceBuffer{service: s}
	return o
}

// RemoveInstance deletes an instance. Later reports about it are discarded.
func (c *Collector) RemoveInstance(numericID uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if o := c.instances.Get(numericID); o != nil {
		o.service.leavePeers(o)
		o.NumericID = 0 // the next EndTick drops its evidence and frees the buffer
		c.markDirty(o)
		c.instances.Set(numericID, nil)
		if o.service.instances--; o.service.instances == 0 {
			delete(c.services, o.service.name)
		}
	}
}

// markDirty queues an instance's buffer for processing at the end of the tick.
func (c *Collector) markDirty(o *instanceBuffer) {
	if !o.dirty {
		o.dirty = true
		o.service.dirty = append(o.service.dirty, o)
	}
}

// Reasons for discarding a probe result or self-report.
const (
	NotAssigned      outcome.DiscardReason = "not-assigned"      // the prober is not assigned to the instance
	IdentityMismatch outcome.DiscardReason = "identity-mismatch" // a self-report about another instance
	TooOld           outcome.DiscardReason = "too-old"           // the probe result is stale
)

// Counters returns a copy of the current totals.
func (c *Collector) Counters() Counters {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := c.counters
	out.Discarded, out.ReceivedBytes = maps.Clone(out.Discarded), maps.Clone(out.ReceivedBytes)
	return out
}

// CountDiscarded counts n health reports that were rejected before they reached the Collector.
func (c *Collector) CountDiscarded(reason outcome.DiscardReason, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counters.Discarded[reason] += uint64(max(n, 0))
}

// AddReceivedBytes adds to the total size of the health reports of one type.
func (c *Collector) AddReceivedBytes(reportType string, bytes uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counters.ReceivedBytes[reportType] += bytes
}

// DisabledSignals returns the kinds of evidence that a service sent in the last windowTicks although
// its health contract disables them. Probes never appear, because they run only if enabled.
func (c *Collector) DisabledSignals(name string, windowTicks int) (p eligibility.SignalSet) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.services[name]
	if s == nil {
		return p
	}
	recent := func(at int64) bool { return at != 0 && c.tick-at <= int64(windowTicks) }
	return eligibility.SignalSet{Self: recent(s.lastDroppedTick.self), Outcomes: recent(s.lastDroppedTick.outcomes)}
}
