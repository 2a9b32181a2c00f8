package eligibility

import (
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// State holds one instance's health verdict and the evidence for it. For a new instance, set only
// RegisteredAt. It is plain data, stored with each change of verdict so that evaluation can resume
// from it. All times are in seconds.
type State struct {
	RegisteredAt int64
	EvaluatedAt  int64

	Verdict Verdict
	Rule    Rule
	Weight  Permille // before the reduction for slow start
	Ready   bool     // has been in rotation at least once; never reset
	Step    uint8    // current slow start step
	Saved   Decision // restored when a lease expiry or operator override ends
	Since   int64    // last change of verdict or rule

	Probes   Probes
	Self     SelfState
	Outcomes OutcomeState

	HealthySince  int64 // start of the recovery period, or 0
	HalfOpenSince int64 // start of the recovery test with limited traffic (half-open), or 0
	StepSince     int64 // start of the current ramp step

	NeedsHalfOpen bool   `json:",omitempty"` // ejected by outcomes, and no half-open test has passed since
	HalfOpenOK    uint32 `json:",omitempty"` // successes in the latest half-open test, up to halfOpenSuccesses

	Flaps      [flapLimit]int64 // latest evidence-based rotation changes, oldest first
	Quarantine Quarantine
}

// Decision is a verdict and the rule that produced it.
type Decision struct {
	Verdict Verdict
	Rule    Rule
}

// Probes aggregates an instance's probe results. Times are ticks (seconds).
type Probes struct {
	Total, Failed sum // counts as of At, in which older probes weigh less
	At            int64
	Last          int64 // tick of the last counted result
	Slots         [2]Slot
	Refused       int64 // tick since which the port is considered closed, or 0
	LastSuspect   int64 // tick of the last failure from a prober whose targets mostly fail
}

// Slot is the latest result from one of an instance's two probers.
type Slot struct {
	Prober   uint32
	Result   Result
	At       int64 // 0 if the slot is unused
	Refusals uint8 // consecutive
}

// SelfState is the workload's latest self-report.
type SelfState struct {
	Ready, Draining bool
	Worst           Permille // highest degradation of a dependency that affects the weight
	WorstIndex      uint8    // that dependency's index in the contract
	Down            bool     // a dependency that affects readiness is down
	At              int64    // 0 if there has been no report
}

// OutcomeState aggregates an instance's request results. Times are ticks (seconds).
type OutcomeState struct {
	Results, Failed sum // counts as of At, in which older requests weigh less
	Compared        sum // results for which the peers' failure rate is known
	Expected        sum // failures among Compared that the peers' rate predicts
	At              int64
	Last            int64 // tick of the last result
	LastFailure     int64 // tick of the last failure
	Refused         int64 // tick since which several clients are refused, or 0
	LastRefusal     int64 // tick of the last refused connection
	LastHealthy     int64 // last tick with enough traffic and a low error rate; 0 if none, or if failing since

	// Index 0 covers the ten-second window that contains At, and index 1 the window before.
	Count, Unanswered            [2]uint32
	Reporters, Failing, Refusing [2]outcome.Sketch

	Episode        *Episode        `json:",omitempty"` // nil unless the instance fails more than its peers
	RefusalSources outcome.Sources `json:",omitempty"` // clients that failed during the latest refusals

	CallerFault *LastCallerFault `json:",omitempty"` // immutable; nil if results were never excluded
}

// LastCallerFault records when failed requests were last blamed on the callers, not the instance.
type LastCallerFault struct {
	CallerFault
	At int64
}

const window = 10 // seconds covered by one bucket of request counts

// observe records one second of health evidence without changing the verdict. It ignores signals that
// the health contract does not enable; package evidence reports those.
func (s *State) observe(c *Params, e Evidence, now int64) {
	for _, p := range e.Probes {
		if c.Profile.Probe {
			s.Probes.observe(c, p, now)
		}
	}
	if e.Self != nil && c.Profile.Self {
		s.Self.observe(c, *e.Self, now)
	}
	for _, o := range e.Outcomes {
		if c.Profile.Outcomes {
			s.Outcomes.observe(c, o, now)
			if s.HalfOpenSince != 0 {
				s.HalfOpenOK += min(o.OK, halfOpenSuccesses-s.HalfOpenOK)
			}
		}
	}
	if e.CallerFault != nil && c.Profile.Outcomes {
		s.Outcomes.CallerFault = &LastCallerFault{*e.CallerFault, now}
	}
}

// observe adds a probe result that arrived at tick now.
func (p *Probes) observe(c *Params, x Probe, now int64) {
	slot := p.slot(x.Prober)
	slot.At, slot.Result = now, x.Result
	if x.Result == Refused {
		slot.Refusals++
	} else {
		slot.Refusals = 0
	}
	if x.Result != Good && x.Suspect {
		p.LastSuspect = now
		return
	}
	p.Total, p.Failed = c.decay.after(p.Total, now-p.At), c.decay.after(p.Failed, now-p.At)
	p.At, p.Last = now, now
	n := sum(min(max(x.Count, 1), window)) * one
	p.Total += n
	if x.Result != Good {
		p.Failed += n
	}
	if x.Result != Refused {
		p.Refused = 0
	} else if p.Refused == 0 && p.closed(c, now) {
		p.Refused = now
	}
}

// slot returns where a prober's latest result is kept. A new prober replaces the older of the two.
func (p *Probes) slot(prober uint32) *Slot {
	for i := range p.Slots {
		if p.Slots[i].At != 0 && p.Slots[i].Prober == prober {
			return &p.Slots[i]
		}
	}
	old := &p.Slots[0]
	if p.Slots[1].At < old.At {
		old = &p.Slots[1]
	}
	*old = Slot{Prober: prober}
	return old
}

// closed reports whether the instance's port appears closed: it refused the last connection from both
// probers, or two in a row from its only prober.
func (p *Probes) closed(c *Params, now int64) bool {
	active, refused, twice := 0, 0, false
	for _, s := range p.Slots {
		if s.At == 0 || now-s.At > 3*int64(c.ProbeInterval) {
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

func (s *SelfState) observe(c *Params, x SelfReport, now int64) {
	*s = SelfState{Ready: x.Ready, Draining: x.Draining, At: now}
	for i, d := range c.Dependencies {
		if i >= len(x.Dependencies) {
			break
		}
		degradation := min(x.Dependencies[i], 1000)
		switch d.Effect {
		case Unready:
			s.Down = s.Down || degradation >= 1000
		case Weight, "":
			if degradation > s.Worst {
				s.Worst, s.WorstIndex = degradation, uint8(i)
			}
		}
	}
}

// observe adds request results that arrived at tick now.
func (o *OutcomeState) observe(c *Params, x outcome.Outcomes, now int64) {
	x = clampCounts(x)
	o.rotate(now)
	if now-o.Last > maxEpisodeGap {
		o.Episode = nil
	}
	o.Episode = o.Episode.extend(c, &x, now)
	elapsed := now - o.At
	for _, d := range []*sum{&o.Results, &o.Failed, &o.Compared, &o.Expected} {
		*d = c.decay.after(*d, elapsed)
	}
	if o.At = now; x.OK+x.Failed > 0 { // an empty row does not refresh the signal
		o.Last = now
	}
	span := int(min(max(x.Span, 1), window))
	o.Results += c.decay.spread(sum(x.OK+x.Failed)*one, span)
	o.Failed += c.decay.spread(sum(x.Failed)*one, span)
	o.Compared += c.decay.spread(sum(x.Compared)*one, span)
	o.Expected += c.decay.spread(sum(x.Expected)*one/1000, span)
	o.Count[0] += x.OK + x.Failed
	o.Unanswered[0] += min(x.Unanswered, x.Failed)
	o.Reporters[0] |= x.Reporters
	o.Failing[0] |= x.Failing
	o.Refusing[0] |= x.Refused
	if x.Failed > 0 {
		o.LastFailure = now
	}
	if x.Refused != 0 {
		if now-o.LastRefusal > 2*window {
			o.RefusalSources = nil
		}
		o.LastRefusal, o.RefusalSources = now, o.RefusalSources.Merge(x.Sources)
	}
	switch {
	case share(o.Failed, o.Results) >= c.DegradedThreshold:
		o.LastHealthy = 0
	case o.Count[0]+o.Count[1] >= c.MinRequestVolume:
		o.LastHealthy = now
	}
	switch {
	case x.OK > 0:
		o.Refused = 0
		if now > o.LastRefusal+1 { // successes from before a refusal can arrive up to a second after it
			o.Refusing = [2]outcome.Sketch{}
		}
	case o.Refused == 0 && isQuorum(o.Refusing[0]|o.Refusing[1], x.Reporters):
		o.Refused = now
	}
}

// rotate shifts the ten-second counters so that index 0 covers tick now.
func (o *OutcomeState) rotate(now int64) {
	switch now/window - o.At/window {
	case 0:
		return
	case 1:
		o.Count[1], o.Unanswered[1], o.Reporters[1], o.Failing[1], o.Refusing[1] = o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0], o.Refusing[0]
	default:
		o.Count[1], o.Unanswered[1], o.Reporters[1], o.Failing[1], o.Refusing[1] = 0, 0, 0, 0, 0
	}
	o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0], o.Refusing[0] = 0, 0, 0, 0, 0
}

// recent covers the ten-second window that contains at, and the one before. It returns the numbers of
// all and of unanswered requests, the clients that reported, and those that saw excess failures.
func (o *OutcomeState) recent(at int64) (count, unanswered uint32, reporters, failing outcome.Sketch) {
	switch at/window - o.At/window {
	case 0:
		return o.Count[0] + o.Count[1], o.Unanswered[0] + o.Unanswered[1], o.Reporters[0] | o.Reporters[1], o.Failing[0] | o.Failing[1]
	case 1:
		return o.Count[0], o.Unanswered[0], o.Reporters[0], o.Failing[0]
	}
	return 0, 0, 0, 0
}

// isQuorum reports whether the clients in some number at least two, and a quarter of those in all.
func isQuorum(some, all outcome.Sketch) bool {
	n := some.Count()
	return n >= 2 && 4*n >= all.Count()
}

func (o *OutcomeState) reset(now int64) { *o = OutcomeState{At: now} }

// clampCounts limits implausible counts so that sums cannot overflow.
func clampCounts(x outcome.Outcomes) outcome.Outcomes {
	const limit = 1 << 24
	x.OK, x.Failed = min(x.OK, limit), min(x.Failed, limit)
	x.Compared = min(x.Compared, x.OK+x.Failed)
	x.Expected = min(x.Expected, uint64(x.Compared)*1000)
	if x.Failed == 0 {
		x.Failing, x.Refused = 0, 0
	}
	return x
}

// PortEvidence reports whether probers or clients recently reached the instance, and whether they
// were recently refused. Both can be true when their network paths differ.
func (s *State) PortEvidence(now int64) (answers, refuses bool) {
	recent := func(tick int64) bool { return tick != 0 && now-tick <= 2*window }
	p, o := &s.Probes, &s.Outcomes
	answers = recent(o.Last) && o.Last > o.LastRefusal && share(o.Failed, o.Results) < 500
	for _, slot := range p.Slots {
		answers = answers || recent(slot.At) && slot.Result == Good
	}
	refuses = p.Refused != 0 && recent(p.Last) || o.Refused != 0 && recent(o.LastRefusal)
	return answers, refuses
}
