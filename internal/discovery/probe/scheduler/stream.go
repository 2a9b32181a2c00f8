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

// ProberStream is one prober's stream to this control. It ends with the term, or
// when another stream of the same prober takes its place.
type ProberStream struct {
	sc   *Scheduler
	m    *proberMember
	wake chan struct{} // holds one: there may be news
	done chan struct{}

	// The rest is guarded by Config.Lock.
	ended bool
	begun bool                   // its first assignment was given
	sent  map[uint32]ProbeTarget // :: handle → as the prober has it
	now   []uint32               // to be looked at at once
	last  uint64                 // number of the last batch

	pending map[uint32]bool // handles of targets that may differ from sent
}

// ProbeTarget is what a prober is told of one target.
type ProbeTarget struct {
	Handle   uint32
	ID       string
	Address  string
	Check    eligibility.ProbeCheck
	Interval time.Duration
	Alone    bool // nobody else looks at it
}

// ProbeNews is what is new for a prober.
type ProbeNews struct {
	// Assignment says that the fields up to Dropped are to be told; Full that
	// nothing else is assigned.
	Assignment, Full bool
	Epoch            view.Epoch
	Version          uint64
	Targets          []ProbeTarget
	Dropped          []uint32
	Now              []uint32 // to be looked at at once
}

// ProbeLook is one look of a prober.
type ProbeLook struct {
	Instance uint32 // handle
	Result   eligibility.Result
	Age      time.Duration
	Bytes    int    // on the wire, about
	Detail   string // for people
}

// Connect opens the stream of a prober and ends its previous one. It returns nil after Close.
func (sc *Scheduler) Connect(name, zone string) *ProberStream {
	if sc.closed {
		return nil
	}
	s := &ProberStream{sc: sc, wake: make(chan struct{}, 1), done: make(chan struct{}), sent: map[uint32]ProbeTarget{}}
	first := !sc.any
	delete(sc.forgetting, name)
	m := sc.members[name]
	if m == nil {
		m = &proberMember{ProberRecord: ProberRecord{Name: name}}
		sc.members[name] = m
		sc.cfg.Log.Info("a prober has joined", "prober", name, "zone", zone)
	}
	if m.stream != nil {
		m.stream.end()
	}
	if m.Zone != zone {
		m.Zone, m.kept = zone, false
	}
	s.m, m.stream = m, s
	s.pending = map[uint32]bool{}
	for _, id := range m.Targets {
		if x := sc.targets[id]; x != nil {
			s.pending[x.handle] = true
		}
	}
	s.heard()
	if m.Handle == 0 || !m.kept || m.gone {
		m.gone, m.lost = false, false
		sc.change()
	}
	if sc.count(); first {
		sc.cfg.OnAvailability()
	}
	s.wakeUp()
	return s
}

// Close ends all streams and refuses new ones.
func (sc *Scheduler) Close() {
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	sc.closed = true
	for _, m := range sc.members {
		if m.stream != nil {
			m.stream.end()
		}
	}
}

func (s *ProberStream) end() {
	if s.ended {
		return
	}
	s.ended = true
	if s.m.stream == s {
		s.m.stream = nil
	}
	close(s.done)
}

// Close ends all streams and refuses new ones.
func (s *ProberStream) Close() {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	s.end()
}

// Done is closed when the stream is to end.
func (s *ProberStream) Done() <-chan struct{} { return s.done }

// Wake holds one when there may be news.
func (s *ProberStream) Wake() <-chan struct{} { return s.wake }

func (s *ProberStream) wakeUp() { notify.Signal(s.wake) }

// Beat notes that the prober was heard.
func (s *ProberStream) Beat() {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	if !s.ended {
		s.heard()
	}
}

func (s *ProberStream) heard() {
	s.m.heard = time.Now()
	s.m.until = s.m.heard.Add(UnreachableAfter)
}

// News is what is to be told since it was asked last.
func (s *ProberStream) News() (n ProbeNews) {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	if s.ended {
		return n
	}
	for _, handle := range slices.Sorted(maps.Keys(s.pending)) {
		x := s.sc.byHandle.Get(handle)
		if x == nil || !x.by(s.m.Handle) {
			if _, sent := s.sent[handle]; sent {
				delete(s.sent, handle)
				n.Dropped = append(n.Dropped, handle)
			}
			continue
		}
		told := ProbeTarget{Handle: x.handle, ID: x.id, Address: x.address, Check: x.Check, Interval: x.Interval, Alone: len(x.Probers) == 1}
		if s.sent[x.handle] != told {
			s.sent[x.handle] = told
			n.Targets = append(n.Targets, told)
		}
	}
	s.pending = map[uint32]bool{}
	n.Full, s.begun = !s.begun, true
	n.Assignment = n.Full || len(n.Targets) > 0 || len(n.Dropped) > 0
	n.Epoch, n.Version = s.sc.cfg.Epoch(), s.m.Version
	n.Now, s.now = s.now, nil
	return n
}

// Take takes a batch of looks in. False says that the stream has ended.
func (s *ProberStream) Take(number uint64, looks []ProbeLook) bool {
	sc := s.sc
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if s.ended {
		return false
	}
	s.heard()
	if number <= s.last {
		sc.cfg.Ingest.Discard(outcome.Repeated, len(looks))
		return true
	}
	s.last = number
	bytes := uint64(0)
	batch := make([]evidence.Look, len(looks))
	for i, l := range looks {
		batch[i] = evidence.Look{Instance: l.Instance, Result: l.Result, Age: l.Age}
		bytes += uint64(max(l.Bytes, 0))
	}
	sc.cfg.Ingest.Weighed(WireClass, bytes)
	if s.m.Handle == 0 { // nothing was ever assigned to it
		sc.cfg.Ingest.Discard(evidence.NotAssigned, len(looks))
		return true
	}
	sc.cfg.Ingest.Probes(s.m.Handle, batch)
	if slices.ContainsFunc(looks, func(l ProbeLook) bool { return l.Result == eligibility.Refused }) {
		sc.cfg.OnRefused()
	}
	s.m.looked = sc.cfg.Now()
	for _, l := range looks {
		if x := sc.byHandle.Get(l.Instance); x != nil && !x.routine(l) && x.by(s.m.Handle) {
			if l.Result != eligibility.Good {
				sc.cfg.OnFailure(l.Instance, time.Now().Add(-max(l.Age, 0)))
			}
			sc.saw(x, s.m, l)
		}
	}
	return true
}

// routine reports whether a probe result is a plain success with no earlier result to replace.
func (x *Target) routine(l ProbeLook) bool {
	return l.Result == eligibility.Good && l.Detail == "" && len(x.Results) == 0
}

// mostDetail is how long a prober's word for people may be, in bytes.
const mostDetail = 200

// saw notes a look for people. At a first refusal the others look at once:
// whether they are refused as well decides between a closed port and a closed
// way to it.
func (sc *Scheduler) saw(x *Target, m *proberMember, l ProbeLook) {
	i := slices.IndexFunc(x.Results, func(s LastResult) bool { return s.Prober == m.Handle })
	if i < 0 {
		x.Results = append(slices.DeleteFunc(x.Results, func(s LastResult) bool { return !slices.Contains(x.Probers, s.Prober) }), LastResult{Prober: m.Handle})
		i = len(x.Results) - 1
	}
	x.Results[i].Result, x.Results[i].Detail = l.Result, strings.ToValidUTF8(l.Detail[:min(len(l.Detail), mostDetail)], "")
	was := slices.Contains(x.refused, m.Handle)
	switch is := l.Result == eligibility.Refused; {
	case was && !is:
		x.refused = slices.DeleteFunc(x.refused, func(h uint32) bool { return h == m.Handle })
	case is && !was:
		x.refused = append(x.refused, m.Handle)
		for _, h := range x.Probers {
			other := sc.handles[h]
			if h != m.Handle && !slices.Contains(x.refused, h) && other != nil && other.stream != nil {
				other.stream.now = append(other.stream.now, x.handle)
				other.stream.wakeUp()
			}
		}
	}
}

// Describe returns a line for operators that names the probers of an instance.
func (sc *Scheduler) Describe(id string) string {
	x := sc.targets[id]
	switch {
	case x == nil || x.over:
		return "probed by nobody: it is looked at from when it first listens until it is asked to stop"
	case len(x.Probers) == 0:
		return "probed by nobody: " + sc.nobody()
	}
	var by []string
	for _, h := range x.Probers {
		if m := sc.handles[h]; m != nil {
			by = append(by, m.Name+sc.shown(x, m))
		}
	}
	slices.Sort(by)
	how := strings.TrimSpace(x.Check.Kind + " " + x.Check.Path)
	return fmt.Sprintf("probed by %s; each %s by %s", strings.Join(by, ", "), x.Interval, how)
}

func (sc *Scheduler) nobody() string {
	if sc.blind {
		return "no prober is heard"
	}
	return "no prober has room for it, or it was not assigned yet"
}

// shown is what is to be known of a prober beside what it looks at.
func (sc *Scheduler) shown(x *Target, m *proberMember) (text string) {
	switch {
	case x.borrowed:
		text = fmt.Sprintf(" (borrowed from zone %s", m.Zone)
	case len(x.Probers) == 1:
		text = " (alone"
	}
	add := func(what string) {
		if text == "" {
			text = " (" + what
		} else {
			text += ", " + what
		}
	}
	if m.gone {
		add(fmt.Sprintf("silent for %s", time.Since(m.heard).Round(time.Second)))
	}
	if !m.suspect.IsZero() {
		add("suspect")
	}
	for _, s := range x.Results {
		if s.Prober == m.Handle && s.Detail != "" {
			add(fmt.Sprintf("%s: %s", s.Result, s.Detail))
		}
	}
	if text != "" {
		text += ")"
	}
	return text
}

// WireClass is the class under which the ingest counts the bytes of probes.
const WireClass = "probes"
