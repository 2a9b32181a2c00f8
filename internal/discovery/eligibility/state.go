package eligibility

import (
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// State holds one instance's verdict and the evidence for it. For a new instance, set only
// RegisteredAt. It is stored with each change of verdict, so that a new leader can resume from it.
// All times are ticks.
type State struct {
	RegisteredAt int64
	EvaluatedAt  int64

	Verdict Verdict
	Rule    Rule     // the reason for Verdict
	Weight  Permille // routing weight, before the reduction for slow start
	Ready   bool     // set permanently when the instance first enters rotation
	Step    uint8    // index of the current slow start weight
	Saved   Decision `json:",omitzero"` // verdict to restore when a lease expiry or manual ejection ends
	Since   int64    // last change of verdict or rule

	Probes   ProbeState
	Self     SelfReportState
	Outcomes OutcomeState `json:",omitzero"`
	Latency  LatencyState `json:",omitzero"`

	Routes         []RouteState `json:",omitempty"` // sorted by name; copies of a State share it
	OthersServedAt int64        `json:",omitempty"` // when requests outside the failing routes last succeeded, or 0

	ReadyAt       int64 // when the instance first entered rotation, or 0
	HealthySince  int64 // start of the recovery period or of the wait for the first probe, or 0
	HalfOpenSince int64 // start of the recovery test with limited traffic (half-open), or 0
	StepSince     int64 // start of the current slow start step

	NeedsHalfOpen bool   `json:",omitempty"` // ejected by outcomes, and no half-open test has passed since
	HalfOpenOK    uint32 `json:",omitempty"` // successes in the latest half-open test, up to halfOpenSuccesses

	Flaps      *Flaps     `json:",omitempty"`
	Quarantine Quarantine `json:",omitzero"` // keeps the instance out of rotation after too many Flaps
}

// Decision is a verdict and the rule that produced it.
type Decision struct {
	Verdict Verdict
	Rule    Rule
}

// ProbeState aggregates an instance's probe results.
type ProbeState struct {
	Total, Failed decayedCount   // numbers of probes; older ones weigh less
	At            int64          // tick up to which the counts have been decayed
	Last          int64          // tick of the newest probe in Total
	Slots         [2]LatestProbe // latest result from each of the instance's two probers
	Refused       int64          // tick since which the port is considered closed, or 0
	LastSuspect   int64          // tick of the last failure that was ignored because its prober seems faulty
	FailingSince  int64          `json:",omitempty"` // tick since which every probe has failed, or 0
}

// LatestProbe is the most recent result from one of an instance's two probers.
type LatestProbe struct {
	At       int64 // tick of the result, or 0 if there is none
	Prober   uint32
	Result   ProbeResult
	Refusals uint8 // consecutive refused connections
	Suspect  bool  `json:",omitempty"` // it is a failure, and its prober seemed faulty
}

// SelfReportState is an instance's latest report of its own health.
type SelfReportState struct {
	Ready, Draining bool
	Worst           Permille // how degraded the worst dependency is, of those with EffectWeight
	WorstIndex      uint8    // that dependency's index in Contract.Dependencies
	Down            bool     // a required dependency is down
	At              int64    // tick of the report, or 0 if there is none
}

// unready reports whether the report says that the instance cannot serve.
func (s *SelfReportState) unready() bool { return !s.Ready || s.Draining || s.Down }

// OutcomeState aggregates an instance's request outcomes. Peers are the service's other instances.
type OutcomeState struct {
	Results, Failed decayedCount // numbers of requests; older ones weigh less
	Compared        decayedCount // requests for which the peers' failure rate is known
	Expected        decayedCount // failures among Compared that the peers' rate predicts
	At              int64        // tick up to which the counts have been decayed
	Last            int64        // tick of the last result
	LastFailure     int64        // tick of the last failure
	Refused         int64        // tick since which the port has refused several clients, or 0
	LastRefusal     int64        // tick of the last refused connection
	LastHealthy     int64        // last tick with enough traffic and few errors; a high error rate clears it

	// The arrays cover two ten-second windows: index 0 is the latest, and index 1 the one before.
	Count      [2]uint32            `json:",omitzero"` // number of requests
	Unanswered [2]uint32            `json:",omitzero"` // number of requests that got no response
	Reporters  [2]outcome.ClientSet `json:",omitzero"` // clients that reported outcomes
	Failing    [2]outcome.ClientSet `json:",omitzero"` // clients that see more failures here than on peers
	Refusing   [2]outcome.ClientSet `json:",omitzero"` // clients whose connections were refused

	Episode        *FailureRun              `json:",omitempty"` // request counts since it began to fail more than its peers, or nil
	RefusalSources outcome.FailuresByClient `json:",omitempty"` // client identities that reported failures while connections were refused

	CallerFault *LastCallerFault `json:",omitempty"` // latest failures blamed on the callers, or nil; immutable
}

// LastCallerFault records when failed requests were last blamed on the callers, not the instance.
type LastCallerFault struct {
	CallerFault
	At int64 // tick number
}

const windowSeconds = 10 // length of each window in which an instance's requests are counted

// Observe records one tick of evidence without changing the verdict. It ignores signals that the
// health contract does not enable.
func (s *State) Observe(c *Params, e Evidence, nowTick int64) {
	for _, p := range e.Probes {
		if c.Profile.Probe {
			s.Probes.observe(c, p, nowTick)
		}
	}
	if e.Self != nil && c.Profile.Self {
		s.Self.observe(c, *e.Self, nowTick)
		s.observeRouteDependencies(c, e.Self, nowTick)
	}
	if c.Profile.Outcomes {
		e.Outcomes = s.observeRoutes(c, &e, nowTick)
	}
	for _, o := range e.Outcomes {
		if c.Profile.Outcomes {
			s.Outcomes.observe(c, o, nowTick)
			if s.HalfOpenSince != 0 {
				s.HalfOpenOK += min(o.OK, halfOpenSuccesses-s.HalfOpenOK)
			}
		}
	}
	s.Latency.expire(c, nowTick)
	for i := range e.Latency {
		if c.Profile.Outcomes {
			s.observeLatency(c, &e.Latency[i], nowTick)
		}
	}
	if e.CallerFault != nil && c.Profile.Outcomes {
		s.Outcomes.CallerFault = &LastCallerFault{*e.CallerFault, nowTick}
	}
}

// observe adds a probe result that arrived at nowTick.
func (p *ProbeState) observe(c *Params, x Probe, nowTick int64) {
	slot := p.entryFor(x.Prober)
	slot.At, slot.Result, slot.Suspect = nowTick, x.Result, x.Result != Good && x.Suspect
	if x.Result == Good {
		p.FailingSince = 0
	} else if p.FailingSince == 0 {
		p.FailingSince = nowTick
	}
	if x.Result == Refused {
		slot.Refusals++
	} else {
		slot.Refusals = 0
	}
	if slot.Suspect {
		p.LastSuspect = nowTick
		return
	}
	p.Total, p.Failed = c.decay.apply(p.Total, nowTick-p.At), c.decay.apply(p.Failed, nowTick-p.At)
	p.At, p.Last = nowTick, nowTick
	n := decayedCount(min(max(x.Count, 1), windowSeconds)) * oneSample
	p.Total += n
	if x.Result != Good {
		p.Failed += n
	}
	if x.Result != Refused {
		p.Refused = 0
	} else if p.Refused == 0 && p.portClosed(c, nowTick) {
		p.Refused = nowTick
	}
}

// entryFor returns the entry for a prober's latest result. A new prober takes over the oldest entry.
func (p *ProbeState) entryFor(prober uint32) *LatestProbe {
	for i := range p.Slots {
		if p.Slots[i].At != 0 && p.Slots[i].Prober == prober {
			return &p.Slots[i]
		}
	}
	old := &p.Slots[0]
	if p.Slots[1].At < old.At {
		old = &p.Slots[1]
	}
	*old = LatestProbe{Prober: prober}
	return old
}

// portClosed reports whether the instance's port appears closed: it refused the last connection from both
// probers, or two in a row from its only prober.
func (p *ProbeState) portClosed(c *Params, nowTick int64) bool {
	active, refused, twice := 0, 0, false
	for _, s := range p.Slots {
		if s.At == 0 || nowTick-s.At > 3*int64(c.ProbeInterval) {
			continue
		}
		active++
		if s.Result == Refused {
			refused++
			twice = twice || s.Refusals >= 2
		}
	}
	return refused == 2 || active == 1 && twice
}

func (s *SelfReportState) observe(c *Params, x SelfReport, nowTick int64) {
	*s = SelfReportState{Ready: x.Ready, Draining: x.Draining, At: nowTick}
	for i, d := range c.Dependencies {
		if i >= len(x.Dependencies) {
			break
		}
		if len(d.Routes) > 0 {
			continue
		}
		degradation := min(x.Dependencies[i], 1000)
		switch d.Effect {
		case EffectUnready:
			s.Down = s.Down || degradation >= 1000
		case EffectWeight, "":
			if degradation > s.Worst {
				s.Worst, s.WorstIndex = degradation, uint8(i)
			}
		}
	}
}

// observe adds request results that arrived at nowTick.
func (o *OutcomeState) observe(c *Params, x outcome.Outcomes, nowTick int64) {
	x = clampCounts(x)
	o.rotateWindows(nowTick)
	if nowTick-o.Last > maxFailureRunGap {
		o.Episode = nil
	}
	o.Episode = o.Episode.extend(c, &x, nowTick)
	elapsed := nowTick - o.At
	for _, d := range []*decayedCount{&o.Results, &o.Failed, &o.Compared, &o.Expected} {
		*d = c.decay.apply(*d, elapsed)
	}
	if o.At = nowTick; x.OK+x.Failed > 0 { // an empty report does not refresh the signal
		o.Last = nowTick
	}
	span := int(min(max(x.Span, 1), windowSeconds))
	o.Results += c.decay.applyToBatch(decayedCount(x.OK+x.Failed)*oneSample, span)
	o.Failed += c.decay.applyToBatch(decayedCount(x.Failed)*oneSample, span)
	o.Compared += c.decay.applyToBatch(decayedCount(x.Compared)*oneSample, span)
	o.Expected += c.decay.applyToBatch(decayedCount(x.ExpectedMilliFailures)*oneSample/1000, span)
	o.Count[0] += x.OK + x.Failed
	o.Unanswered[0] += min(x.Unanswered, x.Failed)
	o.Reporters[0] |= x.Reporters
	o.Failing[0] |= x.Failing
	o.Refusing[0] |= x.Refused
	if x.Failed > 0 {
		o.LastFailure = nowTick
	}
	if x.Refused != 0 {
		if nowTick-o.LastRefusal > 2*windowSeconds {
			o.RefusalSources = nil
		}
		o.LastRefusal, o.RefusalSources = nowTick, o.RefusalSources.Merge(x.TopFailingClients)
	}
	switch {
	case ratio(o.Failed, o.Results) >= c.DegradedThreshold:
		o.LastHealthy = 0
	case o.Count[0]+o.Count[1] >= c.MinRequestVolume:
		o.LastHealthy = nowTick
	}
	switch {
	case x.OK > 0:
		o.Refused = 0
		if nowTick > o.LastRefusal+1 { // successes from before a refusal can arrive up to a second after it
			o.Refusing = [2]outcome.ClientSet{}
		}
	case o.Refused == 0 && isQuorum(o.Refusing[0]|o.Refusing[1], x.Reporters):
		o.Refused = nowTick
	}
}

// rotateWindows shifts the ten-second counters so that index 0 covers nowTick.
func (o *OutcomeState) rotateWindows(nowTick int64) {
	switch nowTick/windowSeconds - o.At/windowSeconds {
	case 0:
		return
	case 1:
		o.Count[1], o.Unanswered[1], o.Reporters[1], o.Failing[1], o.Refusing[1] = o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0], o.Refusing[0]
	default:
		o.Count[1], o.Unanswered[1], o.Reporters[1], o.Failing[1], o.Refusing[1] = 0, 0, 0, 0, 0
	}
	o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0], o.Refusing[0] = 0, 0, 0, 0, 0
}

// recentTotals sums the two latest ten-second windows as of nowTick. failingClients are the clients
// that see more failures on this instance than on others.
func (o *OutcomeState) recentTotals(nowTick int64) (requests, unanswered uint32, clients, failingClients outcome.ClientSet) {
	switch nowTick/windowSeconds - o.At/windowSeconds {
	case 0:
		return o.Count[0] + o.Count[1], o.Unanswered[0] + o.Unanswered[1], o.Reporters[0] | o.Reporters[1], o.Failing[0] | o.Failing[1]
	case 1:
		return o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0]
	}
	return 0, 0, 0, 0
}

// isQuorum reports whether at least two clients, and at least a quarter of allClients, are affected.
func isQuorum(affected, allClients outcome.ClientSet) bool {
	n := affected.Count()
	return n >= 2 && 4*n >= allClients.Count()
}

func (o *OutcomeState) reset(nowTick int64) { *o = OutcomeState{At: nowTick} }

// clampCounts limits implausible counts so that sums cannot overflow.
func clampCounts(x outcome.Outcomes) outcome.Outcomes {
	const limit = 1 << 24
	x.OK, x.Failed = min(x.OK, limit), min(x.Failed, limit)
	x.Compared = min(x.Compared, x.OK+x.Failed)
	x.ExpectedMilliFailures = min(x.ExpectedMilliFailures, uint64(x.Compared)*1000)
	if x.Failed == 0 {
		x.Failing, x.Refused = 0, 0
	}
	return x
}

// RecentConnections reports whether probers or clients recently reached the instance, and whether
// they were recently refused. Both can be true when their network paths differ.
func (s *State) RecentConnections(nowTick int64) (reached, refused bool) {
	recent := func(tick int64) bool { return tick != 0 && nowTick-tick <= 2*windowSeconds }
	p, o := &s.Probes, &s.Outcomes
	reached = recent(o.Last) && o.Last > o.LastRefusal && ratio(o.Failed, o.Results) < 500
	for _, slot := range p.Slots {
		reached = reached || recent(slot.At) && slot.Result == Good
	}
	refused = p.Refused != 0 && recent(p.Last) || o.Refused != 0 && recent(o.LastRefusal)
	return reached, refused
}

// PortClosed reports whether the instance is ejected for refusing connections, and clients do not
// contradict that. A firewall can reject the probers, and the control plane's calls to a source, at once.
func (s *State) PortClosed(nowTick int64) bool {
	recent := func(tick int64) bool { return tick != 0 && nowTick-tick <= 2*windowSeconds }
	o := &s.Outcomes
	refused := s.Rule.IsHardFailure() || s.Verdict == Ineligible && s.Probes.Refused != 0
	return refused && (recent(o.LastRefusal) || !recent(o.Last))
}
