package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

// ProberStream is the leader's side of a connection to a prober. It closes when leadership ends or
// the prober reconnects.
type ProberStream struct {
	sc     *Scheduler
	prober *registeredProber
	wake   chan struct{}
	done   chan struct{}

	// The fields below are guarded by Config.Lock.
	closed       bool
	sentFull     bool                   // the initial assignment was sent
	sent         map[uint32]ProbeTarget // by numeric instance ID
	probeNow     []uint32               // numeric IDs of instances to probe immediately
	lastSequence uint64                 // of the last batch of results

	pending map[uint32]bool // the keys are the numeric IDs of instances that may need an update
}

// ProbeTarget tells a prober how to probe one instance.
type ProbeTarget struct {
	NumericID  uint32
	ID         string
	Address    string
	Check      *fleet.NetworkCheck // immutable
	Interval   time.Duration
	SoleProber bool // no other prober has this target
}

// ProberUpdate holds the changes to send to a prober.
type ProberUpdate struct {
	// TargetsChanged is false if only ProbeNow needs to be sent. Full is true if Targets is the
	// complete list, and false if it holds only new and modified targets.
	TargetsChanged, Full bool
	Epoch                view.Epoch
	AssignmentVersion    uint64
	Targets              []ProbeTarget
	RemovedTargets       []uint32 // numeric IDs of instances to stop probing
	ProbeNow             []uint32 // numeric IDs of instances to probe immediately
}

// Connect opens a prober's stream and closes its previous one. It returns nil after Close.
func (sc *Scheduler) Connect(name, zone string) *ProberStream {
	if sc.closed {
		return nil
	}
	s := &ProberStream{sc: sc, wake: make(chan struct{}, 1), done: make(chan struct{}), sent: map[uint32]ProbeTarget{}}
	first := !sc.HasProbers()
	delete(sc.pendingDeletes, name)
	m := sc.probers[name]
	if m == nil {
		m = &registeredProber{ProberRecord: ProberRecord{Name: name}, targets: map[uint32]bool{}}
		sc.probers[name] = m
		sc.cfg.Log.Info("prober joined", "prober", name, "zone", zone)
	}
	if m.stream != nil {
		m.stream.closeLocked()
	}
	if m.Zone != zone {
		m.Zone, m.stored = zone, false
	}
	s.prober, m.stream = m, s
	s.pending = maps.Clone(m.targets)
	s.markSeen()
	if m.NumericID == 0 || !m.stored || m.unreachable {
		m.stored = m.stored && !m.Expired
		m.unreachable, m.Expired = false, false
		sc.scheduleFullPlan()
	}
	if first {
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
	for _, m := range sc.probers {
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
	if s.prober.stream == s {
		s.prober.stream = nil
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
	s.prober.lastSeen = time.Now()
	s.prober.deadline = s.prober.lastSeen.Add(UnreachableAfter)
}

// NextUpdate returns the changes to the prober's targets since the previous call.
func (s *ProberStream) NextUpdate() (n ProberUpdate) {
	s.sc.cfg.Lock.Lock()
	defer s.sc.cfg.Lock.Unlock()
	if s.closed {
		return n
	}
	for _, numericID := range slices.Sorted(maps.Keys(s.pending)) {
		x := s.sc.targetsByNumericID.Get(numericID)
		if x == nil || !x.assignedTo(s.prober.NumericID) {
			if _, sent := s.sent[numericID]; sent {
				delete(s.sent, numericID)
				n.RemovedTargets = append(n.RemovedTargets, numericID)
			}
			continue
		}
		target := ProbeTarget{NumericID: x.numericID, ID: x.id, Address: x.address, Check: x.Check, Interval: x.Interval, SoleProber: len(x.Probers) == 1}
		if s.sent[x.numericID] != target {
			s.sent[x.numericID] = target
			n.Targets = append(n.Targets, target)
		}
	}
	s.pending = map[uint32]bool{}
	n.Full, s.sentFull = !s.sentFull, true
	n.TargetsChanged = n.Full || len(n.Targets) > 0 || len(n.RemovedTargets) > 0
	n.Epoch, n.AssignmentVersion = s.sc.cfg.Epoch(), s.sc.version
	n.ProbeNow, s.probeNow = s.probeNow, nil
	return n
}

// Submit ingests a batch of probe results, and sets their KnownDown. It returns false if the stream is closed.
func (s *ProberStream) Submit(sequence uint64, results []evidence.ProbeResult) bool {
	sc := s.sc
	sc.cfg.Lock.Lock()
	defer sc.cfg.Lock.Unlock()
	if s.closed {
		return false
	}
	s.markSeen()
	if sequence <= s.lastSequence {
		sc.cfg.Ingest.CountDiscarded(outcome.Repeated, len(results))
		return true
	}
	s.lastSequence = sequence
	bytes := uint64(0)
	for i, r := range results {
		results[i].KnownDown = r.Result != eligibility.Good && sc.cfg.Eval.FailsWithoutProbers(r.Instance)
		bytes += uint64(max(r.Bytes, 0))
	}
	sc.cfg.Ingest.AddReceivedBytes(BytesMetricLabel, bytes)
	if s.prober.NumericID == 0 { // the prober has never had an assignment
		sc.cfg.Ingest.CountDiscarded(evidence.NotAssigned, len(results))
		return true
	}
	sc.cfg.Ingest.AddProbes(s.prober.NumericID, results)
	if slices.ContainsFunc(results, func(r evidence.ProbeResult) bool { return r.Result == eligibility.Refused }) {
		sc.cfg.OnRefused()
	}
	s.prober.lastProbe = sc.cfg.Now()
	if slices.ContainsFunc(results, func(r evidence.ProbeResult) bool { return r.Result == eligibility.Good || r.Answered }) {
		s.prober.newlySilent = 0
	}
	for _, r := range results {
		if x := sc.targetsByNumericID.Get(r.Instance); x != nil && !x.isRoutineSuccess(r) && x.assignedTo(s.prober.NumericID) {
			if r.Result != eligibility.Good {
				sc.cfg.OnFailure(r.Instance, time.Now().Add(-max(r.Age, 0)))
			}
			sc.recordResult(x, s.prober, r)
		}
	}
	return true
}

// isRoutineSuccess reports whether r is not worth saving for display: it is a success without
// details, and there is no saved result to replace.
func (t *Target) isRoutineSuccess(r evidence.ProbeResult) bool {
	return r.Result == eligibility.Good && r.Detail == "" && len(t.Results) == 0
}

// maxDetailBytes limits the retained length of ProbeResult.Detail.
const maxDetailBytes = 200

// recordResult saves a result for display. On a newly refused connection it asks the target's other
// probers to probe immediately, to distinguish a closed port from a network fault.
func (sc *Scheduler) recordResult(x *Target, m *registeredProber, r evidence.ProbeResult) {
	i := slices.IndexFunc(x.Results, func(s LastResult) bool { return s.Prober == m.NumericID })
	if i < 0 {
		x.Results = append(slices.DeleteFunc(x.Results, func(s LastResult) bool { return !slices.Contains(x.Probers, s.Prober) }), LastResult{Prober: m.NumericID})
		i = len(x.Results) - 1
	}
	x.Results[i].Result, x.Results[i].Detail = r.Result, strings.ToValidUTF8(r.Detail[:min(len(r.Detail), maxDetailBytes)], "")
	m.followUp(x, &x.Results[i], r)
	wasRefused := slices.Contains(x.refusedProbers, m.NumericID)
	switch refused := r.Result == eligibility.Refused; {
	case wasRefused && !refused:
		x.refusedProbers = slices.DeleteFunc(x.refusedProbers, func(h uint32) bool { return h == m.NumericID })
	case refused && !wasRefused:
		x.refusedProbers = append(x.refusedProbers, m.NumericID)
		for _, h := range x.Probers {
			other := sc.probersByNumericID[h]
			if h != m.NumericID && !slices.Contains(x.refusedProbers, h) && other != nil && other.stream != nil {
				other.stream.probeNow = append(other.stream.probeNow, x.numericID)
				other.stream.wakeUp()
			}
		}
	}
}

// Limits on the probes that followUp asks for.
const (
	maxFollowUps   = 3
	maxNewlySilent = 2
)

// followUp has a prober repeat an unanswered probe of a static instance at once. No source reports the loss of
// such a machine, and scheduled probes alone would take over 10 s to eject it. A prober that gets no answers at
// all keeps its schedule, so that it is suspected before it ejects many instances.
func (m *registeredProber) followUp(x *Target, last *LastResult, r evidence.ProbeResult) {
	if r.Result == eligibility.Good || r.Result == eligibility.Refused || r.Answered {
		last.unanswered = 0
		return
	}
	if last.unanswered++; last.unanswered == 1 && !r.KnownDown {
		m.newlySilent++
	}
	if x.static && last.unanswered <= maxFollowUps && m.newlySilent <= maxNewlySilent {
		m.stream.probeNow = append(m.stream.probeNow, x.numericID)
		m.stream.wakeUp()
	}
}

// Describe returns a line for operators that names the probers of an instance.
func (sc *Scheduler) Describe(id string) string {
	x := sc.targets[id]
	switch {
	case x == nil || x.stopped:
		return "not probed: the instance is not listening yet, or is stopping"
	case len(x.Probers) == 0 && sc.noProberReachable:
		return "not probed: no prober is reachable"
	case len(x.Probers) == 0:
		return "not probed: assignment is pending, or all probers are at capacity"
	}
	var probers []string
	for _, h := range x.Probers {
		if m := sc.probersByNumericID[h]; m != nil {
			probers = append(probers, m.Name+sc.describeProber(x, m))
		}
	}
	slices.Sort(probers)
	return fmt.Sprintf("probed by %s; every %s using %s", strings.Join(probers, ", "), x.Interval, x.describeCheck())
}

func (t *Target) describeCheck() string {
	check := strings.TrimSpace(string(t.Check.Type) + " " + t.Check.Path + t.Check.GRPCService)
	if t.Check.TLS {
		check += " over TLS"
	}
	return check
}

// FailingCheck names an instance's check and how it failed, such as "tcp (timed out)". It returns ""
// unless the latest probe of one of its probers failed.
func (sc *Scheduler) FailingCheck(id string) string {
	x := sc.targets[id]
	if x == nil || x.stopped {
		return ""
	}
	for _, r := range x.Results {
		if r.Result != eligibility.Good && slices.Contains(x.Probers, r.Prober) {
			return fmt.Sprintf("%s (%s)", x.describeCheck(), cmp.Or(r.Detail, r.Result.String()))
		}
	}
	return ""
}

// describeProber returns parenthesized notes on one of a target's probers, or "".
func (sc *Scheduler) describeProber(x *Target, m *registeredProber) string {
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
		if s.Prober == m.NumericID && s.Detail != "" {
			notes = append(notes, fmt.Sprintf("%s: %s", s.Result, s.Detail))
		}
	}
	if len(notes) == 0 {
		return ""
	}
	return " (" + strings.Join(notes, ", ") + ")"
}

// BytesMetricLabel is the metric label for the network bytes that probes use.
const BytesMetricLabel = "probes"
