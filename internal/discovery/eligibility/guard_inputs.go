package eligibility

// Standing is what the fraction guard needs to know about an instance besides its verdict.
type Standing struct {
	// Unproven is set if its source called it ready, but it has never passed a probe.
	Unproven bool
	// AwaitsProbe is set while its source calls it ready, and no probe has confirmed or refuted that.
	AwaitsProbe bool
	// Standby is set if the service follows readiness, and the instance is not ready.
	Standby bool
	// Unconfirmed is set if its verdict is unknown, or if it should be probed but passes no probe.
	Unconfirmed bool

	// The remaining fields are unset for an eligible instance.

	// SignalsAgainst counts the signals that say that it fails, of probes, readiness and requests.
	SignalsAgainst uint8
	// ProbesFail is set if it was probed recently, and passed no prober's latest probe.
	ProbesFail bool
	// RequestsFail is set if its latest requests failed, however long ago. An instance that gets
	// little traffic must not look better for it.
	RequestsFail bool
	// RequestsSucceed is set if it has served requests recently, with few errors.
	RequestsSucceed bool
}

// Standing summarizes the evidence as of the last evaluation.
func (s *State) Standing(c *Params) (st Standing) {
	probesPass, probesFail := s.Probes.latest(c, s.EvaluatedAt)
	st.Unconfirmed = s.Verdict == Unknown || c.Profile.Probe && !probesPass
	if s.Verdict == Eligible {
		return st
	}
	rule := s.Rule
	if rule.isForcedEjection() {
		rule = s.Saved.Rule
	}
	st.Unproven, st.Standby = rule == NoProbePassed, rule == Standby
	st.AwaitsProbe = s.Rule == Starting && s.HealthySince != 0 && (c.replacedAtOnce() || s.probeOverdue(s.EvaluatedAt))
	o := &s.Outcomes
	st.ProbesFail, st.RequestsFail = probesFail, o.failing(c) || s.Rule == Slow || s.Rule == PersistentlySlow
	st.RequestsSucceed = !st.RequestsFail && c.isFresh(o.Last, s.EvaluatedAt) && ratio(o.Failed, o.Results) < c.RecoveryThreshold
	for _, against := range [...]bool{probesFail, s.Rule == LeaseExpired || s.Self.recentlyUnready(c, s.EvaluatedAt), st.RequestsFail} {
		if against {
			st.SignalsAgainst++
		}
	}
	return st
}

// FailsCheck reports whether the instance's latest probes have failed, whatever its verdict.
func (s *State) FailsCheck(c *Params) bool {
	_, fail := s.Probes.latest(c, s.EvaluatedAt)
	return fail
}

// latest reports whether a prober's latest probe passed, or else whether one failed. It includes
// suspect probers.
func (p *ProbeState) latest(c *Params, nowTick int64) (pass, fail bool) {
	for i := range p.Slots {
		if x := &p.Slots[i]; c.Profile.Probe && c.isFresh(x.At, nowTick) {
			pass, fail = pass || x.Result == Good, true
		}
	}
	return pass, fail && !pass
}

// FailsWithoutProbers reports whether recent self-reports or requests show that the instance fails.
func (s *State) FailsWithoutProbers(c *Params) bool {
	return s.Self.recentlyUnready(c, s.EvaluatedAt) || c.isFresh(s.Outcomes.Last, s.EvaluatedAt) && s.Outcomes.failing(c)
}

// ServesDespiteProbes reports whether the instance still serves requests, although all of its probes fail. Successes
// from before the failures can be reported late, and then wait for the next probe.
func (s *State) ServesDespiteProbes(c *Params, nowTick int64) bool {
	o, since := &s.Outcomes, s.Probes.FailingSince
	return since != 0 && o.Last > since+clientReactionSeconds+int64(c.ProbeInterval) && c.isFresh(o.Last, nowTick) &&
		!o.failing(c) && (o.Last > o.LastFailure || o.Last == o.LastHealthy)
}

// OnTrial reports whether the instance was ejected for its requests, and gets some to show that it has recovered.
func (s *State) OnTrial() bool { return s.Rule == HalfOpen && s.NeedsHalfOpen }

// FailingAndNotRecovered reports whether the instance was ejected because its requests fail, and has yet to pass a trial.
func (s *State) FailingAndNotRecovered() bool {
	return s.Rule == FailingRequests || s.OnTrial() && !s.SlowAndNotRecovered()
}

// FailuresUnconfirmed reports whether the instance's health is unknown because requests fail, rather than for lack of evidence.
func (s *State) FailuresUnconfirmed(c *Params, nowTick int64) bool {
	return s.InRotation() && s.Outcomes.failing(c) && c.isFresh(s.Outcomes.Last, nowTick) && s.HealthUnknown(c, nowTick)
}

// HealthUnknown reports whether evidence is missing to say if the instance can serve. That is so if it has no recent
// evidence, if too few clients report its failures, or if its first probe is overdue. A starting instance that a new
// leader has yet to check counts too, because it may have served since before the election.
func (s *State) HealthUnknown(c *Params, nowTick int64) bool {
	switch {
	case !s.InRotation():
		unchecked := c.isFresh(c.LeaderSince, nowTick) && !s.Self.recentlyUnready(c, nowTick)
		return s.Rule == Starting && s.Probes.At == 0 && (unchecked || s.probeOverdue(nowTick))
	case s.Verdict == Unknown:
		return true
	case !c.Profile.Probe && !c.Profile.Self, c.Static && !c.isFresh(s.Probes.Last, nowTick):
		return !c.isFresh(s.Outcomes.Last, nowTick) || s.Outcomes.failing(c)
	}
	return s.Outcomes.failing(c) && s.EjectionBlocker(c, nowTick) == SingleClient
}

func (s *SelfReportState) recentlyUnready(c *Params, nowTick int64) bool {
	return c.isFresh(s.At, nowTick) && s.unready()
}

func (o *OutcomeState) failing(c *Params) bool {
	return o.Refused != 0 || o.Failed != 0 && ratio(o.Failed, o.Results) >= c.ErrorRateThreshold
}

// isFresh reports whether a sample from the given tick, or 0 for none, still counts at nowTick.
func (p *Params) isFresh(tick, nowTick int64) bool {
	return tick != 0 && nowTick-tick <= int64(p.StaleAfter)
}

// Freshness describes how recent an instance's health signals are.
type Freshness struct {
	// Fresh lists the enabled health signals that have recent samples.
	Fresh SignalSet
	// Age is the age of the newest sample in seconds, or negative if there is none.
	Age int64
}

// Freshness returns how recent the instance's health signals are. It does not affect the verdict.
func (s *State) Freshness(c *Params, nowTick int64) Freshness {
	a, p := s.assess(c, nowTick), c.Profile
	last := int64(0)
	for _, x := range []struct {
		declared bool
		at       int64
	}{{p.Probe, s.Probes.Last}, {p.Self, s.Self.At}, {p.Outcomes, s.Outcomes.Last}} {
		if x.declared {
			last = max(last, x.at)
		}
	}
	out := Freshness{Fresh: SignalSet{Probe: p.Probe && !a.probesStale, Self: p.Self && !a.selfStale, Outcomes: p.Outcomes && !a.outcomesStale}, Age: -1}
	if last != 0 {
		out.Age = max(nowTick-last, 0)
	}
	return out
}

// ReceivedSignals returns the kinds of evidence that have ever arrived for the instance.
func (s *State) ReceivedSignals() SignalSet {
	return SignalSet{Probe: s.Probes.Last != 0 || s.Probes.LastSuspect != 0, Self: s.Self.At != 0, Outcomes: s.Outcomes.Last != 0}
}

// With returns the health signals that are in either set.
func (s SignalSet) With(other SignalSet) SignalSet {
	return SignalSet{Probe: s.Probe || other.Probe, Self: s.Self || other.Self, Outcomes: s.Outcomes || other.Outcomes}
}

// Without returns the health signals in s that are not in excluded.
func (s SignalSet) Without(excluded SignalSet) SignalSet {
	return SignalSet{Probe: s.Probe && !excluded.Probe, Self: s.Self && !excluded.Self, Outcomes: s.Outcomes && !excluded.Outcomes}
}

// SignalNames lists the kinds of evidence that s enables: any of "probes", "self" and "outcomes".
func (s SignalSet) SignalNames() (out []string) {
	for _, x := range []struct {
		has  bool
		name string
	}{{s.Probe, "probes"}, {s.Self, "self"}, {s.Outcomes, "outcomes"}} {
		if x.has {
			out = append(out, x.name)
		}
	}
	return out
}
