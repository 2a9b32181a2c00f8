package evidence

import (
	"maps"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// successBatchTicks is how many failure-free seconds are combined into one record of evidence.
const successBatchTicks = 10

// Instance describes an instance for which evidence is accepted.
type Instance struct {
	Handle  uint32
	ID      string
	Service string
	Profile eligibility.Profile
	// The numeric IDs of the currently and previously assigned probers.
	Probers, PreviousProbers []uint32
}

// Ingest collects health reports and groups them into one-second Ticks. It is safe for concurrent
// use.
type Ingest struct {
	mu             sync.Mutex
	instances      HandleMap[entry]
	services       map[string]*service // keyed by name; only services with instances
	refused        []*entry            // entries with refusals that SealEarly has not checked
	early          []TickRow           // rows of this tick sealed by SealEarly
	proberHealth   map[uint32]*eligibility.ProberHealth
	identities     outcome.Identities
	interval       int // probe interval in seconds
	tick           int64
	first          int64         // first tick
	batches        uint64        // pass counter; two passes per outcome batch
	lastRows       int           // number of rows in the previous tick
	resolved       []resolvedRow // scratch space for the current batch
	labelOverflows uint64
	discarded      map[outcome.Reason]uint64
	bytes          map[string]uint64 // bytes received, by signal
}

// entry buffers an instance's health evidence until it is written (sealed) into a one-second Tick.
type entry struct {
	// Fields are ordered by how often they are used, so that a tick reads few cache lines.
	pass           uint64 // last pass over a batch that included the instance
	service        *service
	early          int64 // last tick sealed early; later evidence goes to the next tick
	self           *eligibility.SelfReport
	callerFault    *eligibility.CallerFault // results excluded from row
	batchStart     int64                    // first tick of the batched successes, or 0
	unbatchedUntil int64                    // last tick without batching, after a mix of refusals and successes
	hasOutcomes    bool                     // copy of Profile.Outcomes
	dirty          bool
	refused        bool // listed in Ingest.refused

	// Either flag seals the row in this tick. They are set on arrival so that Seal need not read
	// routine probe results and self-reports.
	probeChanged bool // a probe failed, or is a prober's first success
	selfChanged  bool // self differs from sealedSelf

	row       outcome.Outcomes                      // this tick, excluding parts
	stats     outcome.Accumulator                   // since the last sealed row
	parts     [outcome.Dimensions]outcome.Breakdown // results of failing clients, by their zone and revision
	counted   outcome.Counts                        // the service's total when this instance last had results
	successes outcome.Outcomes                      // batched from earlier ticks

	Instance
	recent     []sealedStats  // oldest first
	quota      *outcome.Quota // nil until needed for an identity with several streams
	probes     []eligibility.Probe
	passing    []uint32 // probers whose last sealed result was a success
	sealedSelf eligibility.SelfReport
	selfAt     int64

	// Initial storage for probes, passing and Probers, which saves three cache misses per probe result.
	probesBuf              [4]eligibility.Probe
	passingBuf, probersBuf [2]uint32
}

// service holds one service's request totals and buffered health evidence. A tick is one second.
type service struct {
	name          string
	instances     int
	current       outcome.Counts                     // all results of the current tick
	total         outcome.Counts                     // all results of finished ticks
	groups        [outcome.Dimensions][]*callerGroup // recently active callers
	lastUnlabeled [outcome.Dimensions]int64          // last tick with a caller of unknown zone or revision
	lastLabeled   int64                              // last tick with a caller that stated one
	last          int64                              // last tick with any results

	dirty []*entry // instances with buffered evidence
	free  []*entry // unused entries

	undeclared struct{ self, outcomes int64 } // last tick at which a disabled signal arrived
}

// New returns an Ingest that numbers its one-second Ticks from last+1. probeInterval is in seconds.
func New(last int64, probeInterval int) *Ingest {
	return &Ingest{
		services: map[string]*service{}, proberHealth: map[uint32]*eligibility.ProberHealth{}, identities: outcome.Identities{}, interval: probeInterval, tick: last + 1, first: last + 1,
		discarded: map[outcome.Reason]uint64{}, bytes: map[string]uint64{},
	}
}

// SetInstance adds or updates an instance.
func (in *Ingest) SetInstance(x Instance) {
	in.mu.Lock()
	defer in.mu.Unlock()
	o := in.instances.Get(x.Handle)
	if o == nil {
		o = in.retainService(x.Service).allocate()
		o.counted = o.service.total
		in.instances.Set(x.Handle, o)
		o.probes, o.passing = o.probesBuf[:0], o.passingBuf[:0]
	}
	o.Instance, o.hasOutcomes = x, x.Profile.Outcomes
	o.Probers = append(o.probersBuf[:0], x.Probers...)
}

// retainService returns the named service, creating it if needed, and increments its instance count.
func (in *Ingest) retainService(name string) *service {
	s := in.services[name]
	if s == nil {
		s = &service{name: name}
		in.services[name] = s
	}
	s.instances++
	return s
}

// maxBlock limits the number of entries that a service allocates at once.
const maxBlock = 64

// allocate returns an empty entry. Entries are allocated in blocks because a service's instances
// are reported and sealed together, which is faster when they are adjacent in memory.
func (s *service) allocate() *entry {
	if len(s.free) == 0 {
		block := make([]entry, min(s.instances, maxBlock))
		for i := range block {
			s.free = append(s.free, &block[i])
		}
	}
	o := s.free[0]
	s.free, *o = s.free[1:], entry{service: s}
	return o
}

// RemoveInstance deletes an instance. Later reports about it are discarded.
func (in *Ingest) RemoveInstance(handle uint32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if o := in.instances.Get(handle); o != nil {
		o.Handle = 0 // the next Seal drops its evidence and frees the entry
		in.markDirty(o)
		in.instances.Set(handle, nil)
		if o.service.instances--; o.service.instances == 0 {
			delete(in.services, o.service.name)
		}
	}
}

// markDirty queues an instance's buffered evidence for the next Seal.
func (in *Ingest) markDirty(o *entry) {
	if !o.dirty {
		o.dirty = true
		o.service.dirty = append(o.service.dirty, o)
	}
}

// Reasons for discarding a probe result or self-report.
const (
	NotAssigned      outcome.Reason = "not-assigned"      // the prober is not assigned to the instance
	IdentityMismatch outcome.Reason = "identity-mismatch" // a self-report about another instance
	TooOld           outcome.Reason = "too-old"           // the probe result is stale
)

// Discarded returns the number of discarded health reports by reason.
func (in *Ingest) Discarded() map[outcome.Reason]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.discarded)
}

// Discard counts n health reports that the caller rejected instead of passing them to the Ingest.
func (in *Ingest) Discard(reason outcome.Reason, n int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.discarded[reason] += uint64(max(n, 0))
}

// Bytes returns the totals passed to [Ingest.RecordBytes], by signal.
func (in *Ingest) Bytes() map[string]uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return maps.Clone(in.bytes)
}

// RecordBytes adds to the number of bytes received for a signal.
func (in *Ingest) RecordBytes(signal string, bytes uint64) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.bytes[signal] += bytes
}

// Undeclared returns the health signals that a service sent recently although its contract does not
// enable them. ticks is how many seconds to look back. Probes never appear: they run only if enabled.
func (in *Ingest) Undeclared(name string, ticks int) (p eligibility.Profile) {
	in.mu.Lock()
	defer in.mu.Unlock()
	s := in.services[name]
	if s == nil {
		return p
	}
	recent := func(at int64) bool { return at != 0 && in.tick-at <= int64(ticks) }
	return eligibility.Profile{Self: recent(s.undeclared.self), Outcomes: recent(s.undeclared.outcomes)}
}
