package evidence

import (
	"sync"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// cleanRun is how many seconds of clean running are sealed as one row.
const cleanRun = 10

// Instance is what the ingest knows of one: which service it belongs to, and
// who may look at it.
type Instance struct {
	Handle  uint32
	ID      string
	Service string
	Profile eligibility.Profile
	// Probers that are assigned to it, by handle, and those that were until
	// the assignment before.
	Probers, Before []uint32
}

// Ingest takes evidence in. All its methods may be called by several at once.
type Ingest struct {
	mu        sync.Mutex
	instances ByHandle[open]      // the open row of each instance
	services  map[string]*service // :: name → service, while it has instances
	refused   []*open             // rows with a refusal in them that [Ingest.SealEarly] did not look at
	early     []TickRow           // rows of this second that are sealed already
	watches   map[uint32]*eligibility.Watch
	speakers  outcome.Identities
	interval  int // seconds between one prober's looks
	tick      int64
	first     int64   // tick
	batches   uint64  // of outcomes, two passes each
	lastRows  int     // number of rows in the previous tick
	found     []found // of the batch in hand; kept to be used again
	crowded   uint64
	discarded map[outcome.Reason]uint64
	bytes     map[string]uint64 // :: class → bytes as they came
}

// open is an instance's row of the second that is not sealed yet, and the clean
// running before it.
type open struct {
	// Fields are ordered by how often they are used, so that a tick reads few cache lines.
	pass    uint64 // over a batch of outcomes that named it last
	service *service
	early   int64 // the last tick that was sealed early: what comes then is of the next
	self    *eligibility.Self
	out     *eligibility.Charged // what is left out of row, as it is sealed
	cleanAt int64                // the tick from which clean running is held back; 0 is none
	closes  int64                // up to this tick seconds are told as they are: a caller was refused, and others were not
	heard   bool                 // its profile has outcomes
	dirty   bool
	refused bool // it is among those with a refusal

	// Either flag seals the row in this tick. They are set on arrival so that Seal need not read
	// routine probe results and self-reports.
	probeChanged bool // a probe failed, or is a prober's first success
	selfChanged  bool // self differs from selfTold

	row     outcome.Outcomes                      // of this second, but for parts
	stats   outcome.Accumulator                   // since the last sealed row
	parts   [outcome.Dimensions]outcome.Breakdown // of those most of whose results failed: each all that they saw
	counted outcome.Counts                        // the service's total when this instance last had results
	clean   outcome.Outcomes                      // of the clean seconds before it

	Instance
	recent   []sealedStats  // oldest first
	voices   *outcome.Quota // nil until an identity of several streams calls it
	probes   []eligibility.Probe
	well     []uint32 // probers whose last look that was sealed was good
	selfTold eligibility.Self
	selfAt   int64

	// Initial storage for probes, well and Probers, which saves three cache misses per probe result.
	probesBuf           [4]eligibility.Probe
	wellBuf, probersBuf [2]uint32
}

// service numbers the services, so that a reporter's sums need no strings.
type service struct {
	name      string
	instances int
	now       outcome.Counts               // of the second that is not sealed yet, by all reporters
	total     outcome.Counts               // all sealed results
	groups    [outcome.Dimensions][]*group // of its callers, in the last seconds
	unnamed   [outcome.Dimensions]int64    // when one of no name called last
	called    int64                        // the last tick in which callers are told apart
	last      int64                        // the last tick in which anybody called it

	dirty []*open // instances with unsealed evidence
	free  []*open // unused entries

	undeclared struct{ self, outcomes int64 } // the last tick in which each came, and the profile did not name it
}

// New makes an ingest whose next tick is the one after last.
func New(last int64, probeInterval int) *Ingest {
	return &Ingest{
		services: map[string]*service{}, watches: map[uint32]*eligibility.Watch{}, speakers: outcome.Identities{}, interval: probeInterval, tick: last + 1, first: last + 1,
		discarded: map[outcome.Reason]uint64{}, bytes: map[string]uint64{},
	}
}

// Know enters an instance, or what is new about it.
func (in *Ingest) Know(x Instance) {
	in.mu.Lock()
	defer in.mu.Unlock()
	o := in.instances.Get(x.Handle)
	if o == nil {
		o = in.service(x.Service).allocate()
		o.counted = o.service.total
		in.instances.Set(x.Handle, o)
		o.probes, o.well = o.probesBuf[:0], o.wellBuf[:0]
	}
	o.Instance, o.heard = x, x.Profile.Outcomes
	o.Probers = append(o.probersBuf[:0], x.Probers...)
}

// service of the name, with one more instance.
func (in *Ingest) service(name string) *service {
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
func (s *service) allocate() *open {
	if len(s.free) == 0 {
		block := make([]open, min(s.instances, maxBlock))
		for i := range block {
			s.free = append(s.free, &block[i])
		}
	}
	o := s.free[0]
	s.free, *o = s.free[1:], open{service: s}
	return o
}

// Forget drops an instance. What is said about it from then on is discarded.
func (in *Ingest) Forget(handle uint32) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if o := in.instances.Get(handle); o != nil {
		o.Handle = 0 // the next Seal drops its evidence and frees the entry
		in.touch(o)
		in.instances.Set(handle, nil)
		if o.service.instances--; o.service.instances == 0 {
			delete(in.services, o.service.name)
		}
	}
}

func (in *Ingest) touch(o *open) {
	if !o.dirty {
		o.dirty = true
		o.service.dirty = append(o.service.dirty, o)
	}
}
