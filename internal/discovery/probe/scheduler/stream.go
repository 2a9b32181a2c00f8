package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// ProberStream is the leader's side of a prober's stream. It closes when the term ends or the prober
// opens another stream.
type ProberStream struct {
	sc   *Scheduler
	m    *proberMember
	wake chan struct{}
	done chan struct{}

	// The fields below are guarded by Config.Lock.
	closed   bool
	sentFull bool                   // the initial assignment was sent
	sent     map[uint32]ProbeTarget // by instance handle
	probeNow []uint32               // handles to probe immediately
	last     uint64                 // number of the last batch

	pending map[uint32]bool // handles of targets that may differ from sent
}

// ProbeTarget is a target as sent to a prober.
type ProbeTarget struct {
	Handle     uint32
	ID         string
	Address    string
	Check      eligibility.ProbeCheck
	Interval   time.Duration
	SoleProber bool // no other prober has this target
}

// ProberUpdate holds the changes to send to a prober.
type ProberUpdate struct {
	// Assignment is true if the prober's targets must be sent; otherwise only ProbeNow matters. Full is
	// true if Targets lists all of them rather than the changes.
	Assignment, Full bool
	Epoch            view.Epoch
	Version          uint64
	Targets          []ProbeTarget
	Dropped          []uint32
	ProbeNow         []uint32 // numeric IDs of instances to probe immediately
}

// ProbeResult is one result reported by a prober.
type ProbeResult struct {
	Instance uint32 // numeric ID
	Result   eligibility.Result
	Age      time.Duration
	Bytes    int    // approximate network usage
	Detail   string // for display
}

// Connect opens a prober's stream and closes its previous one. It returns nil after Close.
func (sc *Scheduler) Connect(name, zone string) *ProberStream {
	if sc.closed {
		return nil
	}
	s := &ProberStream{sc: sc, wake: make(chan struct{}, 1), done: make(chan struct{}), sent: map[uint32]ProbeTarget{}}
	first := !sc.available
	delete(sc.pendingDeletes, name)
	m := sc.members[name]
	if m == nil {
		m = &proberMember{ProberRecord: ProberRecord{Name: name}}
		sc.members[name] = m
		sc.cfg.Log.Info("prober joined", "prober", name, "zone", zone)
	}
	if m.stream != nil {
		m.stream.closeLocked()
	}
	if m.Zone != zone {
		m.Zone, m.stored = zone, false
	}
	s.m, m.stream = m, s
	s.pending = map[uint32]bool{}
	for _, id := range m.Targets {
		if x := sc.targets[id]; x != nil {
			s.pending[x.handle] = true
		}
	}
	s.markSeen()
	if m.Handle == 0 || !m.stored || m.unreachable {
		m.unreachable, m.expired = false, false
		sc.invalidate()
	}
	if sc.updateAvailable(); first {
		sc.cfg.OnAvailability()
	}
	s.wakeUp()
	return s
}

// Close closes all streams and rejects new ones.
func (sc *Scheduler) Close() {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.closed = true
	for _, m := range sc.members {
		if m.stream != nil {
			m.stream.closeLocked()
		}
	}
}

func (s *ProberStream) closeLocked() {
	if s.closed {
		return
	}
	s.closed = true
	if s.m.stream == s {
		s.m.stream = nil
	}
	close(s.done)
}

// Close closes the stream. It is idempotent.
func (s *ProberStream) Close() {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	s.closeLocked()
}

// Done returns a channel that is closed when the stream closes.
func (s *ProberStream) Done() <-chan struct{} { return s.done }

// Wake returns a channel that signals when NextUpdate may have changes.
func (s *ProberStream) Wake() <-chan struct{} { return s.wake }

func (s *ProberStream) wakeUp() { notify.Signal(s.wake) }

// Heartbeat records that the prober is reachable.
func (s *ProberStream) Heartbeat() {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	if !s.closed {
		s.markSeen()
	}
}

func (s *ProberStream) markSeen() {
	s.m.lastSeen = time.Now()
	s.m.deadline = s.m.lastSeen.Add(UnreachableAfter)
}

// NextUpdate returns the changes since the previous call.
func (s *ProberStream) NextUpdate() (n ProberUpdate) {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	if s.closed {
		return n
	}
	for _, handle := range slices.Sorted(maps.Keys(s.pending)) {
		x := s.sc.byHandle.Get(handle)
		if x == nil || !x.assignedTo(s.m.Handle) {
			if _, sent := s.sent[handle]; sent {
				delete(s.sent, handle)
				n.Dropped = append(n.Dropped, handle)
			}
			continue
		}
		target := ProbeTarget{Handle: x.handle, ID: x.id, Address: x.address, Check: x.Check, Interval: x.Interval, SoleProber: len(x.Probers) == 1}
		if s.sent[x.handle] != target {
			s.sent[x.handle] = target
			n.Targets = append(n.Targets, target)
		}
	}
	s.pending = map[uint32]bool{}
	n.Full, s.sentFull = !s.sentFull, true
	n.Assignment = n.Full || len(n.Targets) > 0 || len(n.Dropped) > 0
	n.Epoch, n.Version = s.sc.cfg.Epoch(), s.m.Version
	n.ProbeNow, s.probeNow = s.probeNow, nil
	return n
}

// Submit ingests a batch of probe results. It returns false if the stream is closed.
func (s *ProberStream) Submit(sequence uint64, results []ProbeResult) bool {
	sc := s.sc
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if s.closed {
		return false
	}
	s.markSeen()
	if sequence <= s.last {
		sc.cfg.Ingest.Discard(outcome.Repeated, len(results))
		return true
	}
	s.last = sequence
	bytes := uint64(0)
	batch := make([]evidence.ProbeResult, len(results))
	for i, r := range results {
		batch[i] = evidence.ProbeResult{Instance: r.Instance, Result: r.Result, Age: r.Age}
		bytes += uint64(max(r.Bytes, 0))
	}
	sc.cfg.Ingest.RecordBytes(WireClass, bytes)
	if s.m.Handle == 0 { // the prober has never had an assignment
		sc.cfg.Ingest.Discard(evidence.NotAssigned, len(results))
		return true
	}
	sc.cfg.Ingest.AddProbes(s.m.Handle, batch)
	if slices.ContainsFunc(results, func(r ProbeResult) bool { return r.Result == eligibility.Refused }) {
		sc.cfg.OnRefused()
	}
	s.m.lastProbe = sc.cfg.Now()
	for _, r := range results {
		if x := sc.byHandle.Get(r.Instance); x != nil && !x.routine(r) && x.assignedTo(s.m.Handle) {
			if r.Result != eligibility.Good {
				sc.cfg.OnFailure(r.Instance, time.Now().Add(-max(r.Age, 0)))
			}
			sc.recordResult(x, s.m, r)
		}
	}
	return true
}

// routine reports whether r is a plain success for a target with no saved results. Such a result need
// not be saved for display.
func (x *Target) routine(r ProbeResult) bool {
	return r.Result == eligibility.Good && r.Detail == "" && len(x.Results) == 0
}

// maxDetailBytes limits the retained length of ProbeResult.Detail.
const maxDetailBytes = 200

// recordResult saves a result for display. On a newly refused connection it asks the target's other
// probers to probe immediately, to distinguish a closed port from a network fault.
func (sc *Scheduler) recordResult(x *Target, m *proberMember, r ProbeResult) {
	i := slices.IndexFunc(x.Results, func(s LastResult) bool { return s.Prober == m.Handle })
	if i < 0 {
		x.Results = append(slices.DeleteFunc(x.Results, func(s LastResult) bool { return !slices.Contains(x.Probers, s.Prober) }), LastResult{Prober: m.Handle})
		i = len(x.Results) - 1
	}
	x.Results[i].Result, x.Results[i].Detail = r.Result, strings.ToValidUTF8(r.Detail[:min(len(r.Detail), maxDetailBytes)], "")
	wasRefused := slices.Contains(x.refused, m.Handle)
	switch refused := r.Result == eligibility.Refused; {
	case wasRefused && !refused:
		x.refused = slices.DeleteFunc(x.refused, func(h uint32) bool { return h == m.Handle })
	case refused && !wasRefused:
		x.refused = append(x.refused, m.Handle)
		for _, h := range x.Probers {
			other := sc.handles[h]
			if h != m.Handle && !slices.Contains(x.refused, h) && other != nil && other.stream != nil {
				other.stream.probeNow = append(other.stream.probeNow, x.handle)
				other.stream.wakeUp()
			}
		}
	}
}

// Describe returns a line for operators that names the probers of an instance.
func (sc *Scheduler) Describe(id string) string {
	x := sc.targets[id]
	switch {
	case x == nil || x.stopped:
		return "not probed: the instance is not listening yet, or is stopping"
	case len(x.Probers) == 0 && sc.allUnreachable:
		return "not probed: no prober is reachable"
	case len(x.Probers) == 0:
		return "not probed: assignment is pending, or all probers are at capacity"
	}
	var probers []string
	for _, h := range x.Probers {
		if m := sc.handles[h]; m != nil {
			probers = append(probers, m.Name+sc.describeProber(x, m))
		}
	}
	slices.Sort(probers)
	check := strings.TrimSpace(x.Check.Kind + " " + x.Check.Path)
	return fmt.Sprintf("probed by %s; every %s using %s", strings.Join(probers, ", "), x.Interval, check)
}

// describeProber returns parenthesized notes on one of a target's probers, or "".
func (sc *Scheduler) describeProber(x *Target, m *proberMember) string {
	var notes []string
	switch {
	case x.crossZone:
		notes = append(notes, "from zone "+m.Zone)
	case len(x.Probers) == 1:
		notes = append(notes, "sole prober")
	}
	if m.unreachable {
		notes = append(notes, fmt.Sprintf("unreachable for %s", time.Since(m.lastSeen).Round(time.Second)))
	}
	if !m.suspectSince.IsZero() {
		notes = append(notes, "suspect")
	}
	for _, s := range x.Results {
		if s.Prober == m.Handle && s.Detail != "" {
			notes = append(notes, fmt.Sprintf("%s: %s", s.Result, s.Detail))
		}
	}
	if len(notes) == 0 {
		return ""
	}
	return " (" + strings.Join(notes, ", ") + ")"
}

// WireClass is the metric label for the network bytes that probes use.
const WireClass = "probes"
