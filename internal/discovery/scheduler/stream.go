package scheduler

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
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

	// The fields below are guarded by Scheduler.mu.
	closed       bool
	sentFull     bool     // the initial assignment was sent
	probeNow     []uint32 // numeric IDs of instances to probe immediately
	lastSequence uint64   // of the last batch of results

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
	sc.lock()
	defer sc.mu.Unlock()
	if sc.closed {
		return nil
	}
	s := &ProberStream{sc: sc, wake: make(chan struct{}, 1), done: make(chan struct{})}
	delete(sc.pendingDeletes, name)
	m := sc.probers[name]
	if m == nil {
		m = newProber(ProberRecord{Name: name})
		sc.probers[name] = m
		sc.cfg.Log.Info("prober joined", "prober", name, "zone", zone)
	}
	if m.stream != nil {
		m.stream.closeLocked()
	}
	if m.Zone != zone {
		m.Zone, m.stored = zone, false
	}
	s.prober, m.stream, m.left = m, s, false
	s.pending = maps.Clone(m.targets)
	s.markSeen()
	if m.NumericID == 0 || !m.stored || m.unreachable {
		m.stored = m.stored && !m.Expired
		m.unreachable, m.Expired = false, false
		sc.scheduleFullPlan()
	}
	sc.updateAvailability()
	s.wakeUp()
	return s
}

// Close closes all streams and rejects new ones.
func (sc *Scheduler) Close() {
	sc.lock()
	defer sc.mu.Unlock()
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
	s.sc.lock()
	defer s.sc.mu.Unlock()
	s.closeLocked()
}

// Done returns a channel that is closed when the stream closes.
func (s *ProberStream) Done() <-chan struct{} { return s.done }

// Wake returns a channel that signals when NextUpdate may have changes.
func (s *ProberStream) Wake() <-chan struct{} { return s.wake }

func (s *ProberStream) wakeUp() { notify.Signal(s.wake) }

// Heartbeat records that the prober is reachable.
func (s *ProberStream) Heartbeat() {
	s.sc.lock()
	defer s.sc.mu.Unlock()
	if !s.closed {
		s.markSeen()
	}
}

// Leave records that the prober is stopping on purpose. Unless it returns before it would be unreachable, or is
// the last one, it is then removed without an alert.
func (s *ProberStream) Leave() {
	s.sc.lock()
	defer s.sc.mu.Unlock()
	if !s.closed {
		s.prober.left = true
	}
}

func (s *ProberStream) markSeen() {
	s.prober.lastSeen = time.Now()
	s.prober.deadline = s.prober.lastSeen.Add(UnreachableAfter)
}

// NextUpdate returns the changes to the prober's targets since the previous call.
func (s *ProberStream) NextUpdate() (n ProberUpdate) {
	s.sc.lock()
	defer s.sc.mu.Unlock()
	if s.closed {
		return n
	}
	for _, numericID := range slices.Sorted(maps.Keys(s.pending)) {
		if x := s.sc.targets[numericID]; x != nil && x.assignedTo(s.prober.NumericID) {
			n.Targets = append(n.Targets, ProbeTarget{
				NumericID: numericID, ID: x.id, Address: x.address, Check: x.Check, Interval: x.Interval, SoleProber: len(x.Probers()) == 1,
			})
		} else if s.sentFull {
			n.RemovedTargets = append(n.RemovedTargets, numericID)
		}
	}
	s.pending = map[uint32]bool{}
	n.Full, s.sentFull = !s.sentFull, true
	n.TargetsChanged = n.Full || len(n.Targets) > 0 || len(n.RemovedTargets) > 0
	n.Epoch, n.AssignmentVersion = s.sc.cfg.Epoch(), s.sc.version
	n.ProbeNow, s.probeNow = s.probeNow, nil
	return n
}

// ProbeResult is a prober's report of one probe.
type ProbeResult struct {
	Instance uint32 // numeric ID
	Result   eligibility.ProbeResult
	Age      time.Duration // on arrival
	Answered bool          // the instance responded with a failing status, which casts no doubt on the prober
	Bytes    int           // approximate network usage
	Detail   string        // for display
}

// Receiver takes the results about some targets. It must not wait, or call the Scheduler.
type Receiver interface{ AddProbe(evidence.ProbeReport) }

type delivery struct {
	to     Receiver
	report evidence.ProbeReport
}

const (
	maxProbeAge = 10 * time.Second
	// maxResultsPerTick limits what one prober can make the leader buffer. It allows for a stalled stream's backlog.
	maxResultsPerTick = 10 * MaxTargets
)

// Submit passes a batch of probe results to the targets' receivers. It discards those for instances outside the
// prober's current and previous assignments, and returns false if the stream is closed.
func (s *ProberStream) Submit(sequence uint64, results []ProbeResult) bool {
	sc, m := s.sc, s.prober
	sc.lock()
	defer sc.mu.Unlock()
	if s.closed {
		return false
	}
	s.markSeen()
	if sequence <= s.lastSequence {
		sc.cfg.Discarded.Add(outcome.Repeated, len(results))
		return true
	}
	s.lastSequence = sequence
	if m.results += len(results); m.results > maxResultsPerTick {
		sc.cfg.Discarded.Add(outcome.TooMany, len(results))
		return true
	}
	if slices.ContainsFunc(results, func(r ProbeResult) bool { return r.Result == eligibility.Good || r.Answered }) {
		m.newlySilent = 0
	}
	deliveries := sc.deliveries[:0]
	for result, x := range prefetch.Each(results, func(r *ProbeResult) *Target { return sc.targets[r.Instance] }) {
		r := *result
		sc.probeBytes.Add(uint64(max(r.Bytes, 0)))
		if reason := sc.check(x, m.NumericID, r); reason != "" {
			sc.cfg.Discarded.Add(reason, 1)
			continue
		}
		checked := evidence.ProbeReport{Instance: r.Instance, Prober: m.NumericID, Result: r.Result}
		if r.Result != eligibility.Good {
			checked.FailedAt, checked.Suspect = time.Now().Add(-r.Age), !r.Answered && m.hasLost(x)
		}
		m.health.Observe(r.Instance, x.service, x.outcomeOf(r), sc.lastTick+1)
		if deliveries = append(deliveries, delivery{x.receiver, checked}); !x.isRoutineSuccess(r) && x.assignedTo(m.NumericID) {
			sc.recordResult(x, m, r)
		}
	}
	m.judge(sc.lastTick + 1) // first, so that simultaneous failures are judged together
	for _, d := range deliveries {
		d.to.AddProbe(d.report)
	}
	sc.deliveries = deliveries
	if len(results) > 0 && m.NumericID != 0 {
		m.lastProbe = sc.cfg.Now()
	}
	return true
}

// check returns the reason to discard a prober's result about t, which may be nil, or "".
func (sc *Scheduler) check(t *Target, prober uint32, r ProbeResult) outcome.DiscardReason {
	switch {
	case t == nil:
		return outcome.UnknownInstance
	case !slices.Contains(t.Probers(), prober) && !sc.wasAssigned(t, prober):
		return evidence.NotAssigned
	case r.Result > eligibility.Refused || r.Age < 0:
		return outcome.OutOfRange
	case r.Age > maxProbeAge:
		return evidence.TooOld
	}
	return ""
}

// wasAssigned reports whether a prober has been replaced so recently that its results about t still count.
func (sc *Scheduler) wasAssigned(t *Target, prober uint32) bool {
	h := sc.handovers[t]
	return slices.Contains(h.probers.list(), prober)
}

// outcomeOf returns what a result about t says about its prober.
func (t *Target) outcomeOf(r ProbeResult) eligibility.TargetOutcome {
	switch {
	case r.Result == eligibility.Good || r.Answered:
		return eligibility.TargetReached
	case t.condition.KnownDown:
		return eligibility.TargetDown
	}
	return eligibility.TargetUnreachable
}

// ProbeBytes returns the approximate network usage of all probes so far.
func (sc *Scheduler) ProbeBytes() uint64 { return sc.probeBytes.Load() }

// ProbeNow asks the probers of an instance to probe it at once.
func (sc *Scheduler) ProbeNow(numericID uint32) {
	sc.lock()
	defer sc.mu.Unlock()
	if x := sc.targets[numericID]; x != nil {
		for _, id := range x.Probers() {
			sc.probersByNumericID[id].requestProbe(numericID)
		}
	}
}

// requestProbe asks a prober, which may be nil or disconnected, to probe a target at once.
func (m *registeredProber) requestProbe(numericID uint32) {
	if m != nil && m.stream != nil {
		m.stream.probeNow = append(m.stream.probeNow, numericID)
		m.stream.wakeUp()
	}
}

// isRoutineSuccess reports whether r is not worth saving for display: it is a success without
// details, and there is no saved result to replace.
func (t *Target) isRoutineSuccess(r ProbeResult) bool {
	return r.Result == eligibility.Good && r.Detail == "" && t.latest == nil
}

// maxDetailBytes limits the retained length of ProbeResult.Detail.
const maxDetailBytes = 200

// recordResult saves a result for display. On a newly refused connection it asks the target's other
// probers to probe immediately, to distinguish a closed port from a network fault.
func (sc *Scheduler) recordResult(x *Target, m *registeredProber, r ProbeResult) {
	if x.latest == nil {
		x.latest = &latestResults{}
	}
	latest := x.latest
	i := slices.IndexFunc(latest.results, func(s LastResult) bool { return s.Prober == m.NumericID })
	if i < 0 {
		unassigned := func(s LastResult) bool { return !slices.Contains(x.Probers(), s.Prober) }
		latest.results = append(slices.DeleteFunc(latest.results, unassigned), LastResult{Prober: m.NumericID})
		i = len(latest.results) - 1
	}
	latest.results[i].Result, latest.results[i].Detail = r.Result, strings.ToValidUTF8(r.Detail[:min(len(r.Detail), maxDetailBytes)], "")
	m.followUp(x, &latest.results[i], r)
	wasRefused := slices.Contains(latest.refusedProbers, m.NumericID)
	switch refused := r.Result == eligibility.Refused; {
	case wasRefused && !refused:
		latest.refusedProbers = slices.DeleteFunc(latest.refusedProbers, func(h uint32) bool { return h == m.NumericID })
	case refused && !wasRefused:
		latest.refusedProbers = append(latest.refusedProbers, m.NumericID)
		for _, h := range x.Probers() {
			if !slices.Contains(latest.refusedProbers, h) {
				sc.probersByNumericID[h].requestProbe(x.numericID)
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
func (m *registeredProber) followUp(x *Target, last *LastResult, r ProbeResult) {
	if r.Result == eligibility.Good || r.Result == eligibility.Refused || r.Answered {
		last.unanswered = 0
		return
	}
	if last.unanswered++; last.unanswered == 1 && !x.condition.KnownDown {
		m.newlySilent++
	}
	if x.static && last.unanswered <= maxFollowUps && m.newlySilent <= maxNewlySilent {
		m.requestProbe(x.numericID)
	}
}

// Describe returns a line for operators that names the probers of an instance.
func (sc *Scheduler) Describe(numericID uint32) string {
	sc.lock()
	defer sc.mu.Unlock()
	x := sc.targets[numericID]
	switch {
	case x == nil || x.stopped:
		return "not probed: the instance is not listening yet, or is stopping"
	case len(x.Probers()) == 0 && sc.noProberReachable:
		return "not probed: no prober is reachable"
	case len(x.Probers()) == 0:
		return "not probed: assignment is pending, or all probers are at capacity"
	}
	var probers []string
	for _, h := range x.Probers() {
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
func (sc *Scheduler) FailingCheck(numericID uint32) string {
	sc.lock()
	defer sc.mu.Unlock()
	x := sc.targets[numericID]
	if x == nil || x.stopped {
		return ""
	}
	for _, r := range x.Results() {
		if r.Result != eligibility.Good && slices.Contains(x.Probers(), r.Prober) {
			return fmt.Sprintf("%s (%s)", x.describeCheck(), cmp.Or(r.Detail, r.Result.String()))
		}
	}
	return ""
}

// ProbersCutOff reports whether an instance has probers, and none of them reaches any of its targets.
func (sc *Scheduler) ProbersCutOff(numericID uint32) bool {
	sc.lock()
	defer sc.mu.Unlock()
	x := sc.targets[numericID]
	return x != nil && len(x.Probers()) > 0 && !slices.ContainsFunc(x.Probers(), func(id uint32) bool {
		m := sc.probersByNumericID[id]
		return m == nil || m.cutOffSince.IsZero()
	})
}

// describeProber returns parenthesized notes on one of a target's probers, or "".
func (sc *Scheduler) describeProber(x *Target, m *registeredProber) string {
	var notes []string
	switch {
	case x.crossZone:
		notes = append(notes, "from zone "+m.Zone)
	case len(x.Probers()) == 1:
		notes = append(notes, "sole prober")
	}
	if m.unreachable {
		notes = append(notes, fmt.Sprintf("unreachable for %s", time.Since(m.lastSeen).Round(time.Second)))
	}
	if !m.suspectSince.IsZero() {
		notes = append(notes, "suspect")
	}
	for _, s := range x.Results() {
		if s.Prober == m.NumericID && s.Detail != "" {
			notes = append(notes, fmt.Sprintf("%s: %s", s.Result, s.Detail))
		}
	}
	if len(notes) == 0 {
		return ""
	}
	return " (" + strings.Join(notes, ", ") + ")"
}
