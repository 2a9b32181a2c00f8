package eligibility

import "cmp"

// Params holds a service's health thresholds and the other inputs that all its instances share.
type Params struct {
	Contract
	// ProberName returns a prober's display name. If nil, its numeric ID is shown.
	ProberName func(prober uint32) string
	// LeaderSince is the tick at which the current leader started to receive evidence. Reporters need
	// time to reconnect after it.
	LeaderSince int64
	// LastTraffic is the last tick with request results for any instance of the service.
	LastTraffic int64

	decay decayFactor
	steps []Permille // slow start weights; at least two, and the last is 1000
}

// NewParams returns the parameters for evaluating instances' health. The contract must be valid.
func NewParams(c Contract) *Params {
	return &Params{Contract: c, decay: decayForHalfLife(c.HalfLife), steps: c.SlowStartSteps()}
}

const clientReactionSeconds = 2 // how long a busy instance's clients take to notice and report that its port closed

// Change is a transition of an instance's verdict, rule or weight.
type Change struct {
	From, To           Verdict
	FromRule, Rule     Rule
	Quarantined        bool // this change started a quarantine
	Routes             bool // the withdrawn routes changed
	FromWeight, Weight Permille
}

// Advance records one tick of evidence, then returns the results of [State.Evaluate].
func (s *State) Advance(c *Params, e Evidence, f ForcedEjection, nowTick int64) (ch Change, changed bool, nextTick int64) {
	s.Observe(c, e, nowTick)
	return s.Evaluate(c, f, nowTick)
}

// Evaluate updates the instance's verdict from the recorded evidence, and returns any change. It must
// be called again at nextTick, even if no evidence arrives.
func (s *State) Evaluate(c *Params, f ForcedEjection, nowTick int64) (ch Change, changed bool, nextTick int64) {
	s.EvaluatedAt = nowTick
	ch = Change{From: s.Verdict, FromRule: s.Rule, FromWeight: s.Weight}
	if s.Rule.isForcedEjection() && !f.applies() {
		s.restoreSavedVerdict(nowTick)
	}
	a := s.assess(c, nowTick)
	ch.To, ch.Rule, ch.Weight = s.decide(c, f, &a, nowTick)
	s.NeedsHalfOpen = s.NeedsHalfOpen || ch.Rule == FailingRequests || ch.Rule == PersistentlySlow
	if ch.Rule == PersistentlySlow && ch.FromRule != PersistentlySlow {
		s.Latency.recordEjection(c, nowTick)
	}
	wasIn, isIn := ch.From.inRotation(ch.FromRule), ch.To.inRotation(ch.Rule)
	if wasIn != isIn && CountsAsFlap(ch.FromRule, ch.Rule) && s.recordFlap(nowTick) {
		s.Quarantine.start(nowTick)
		s.Flaps = nil
		ch.To, ch.Rule, ch.Weight, ch.Quarantined = Ineligible, Quarantined, 0, true
		isIn = false
	}
	if wasIn != isIn {
		s.onRotationChange(isIn, nowTick)
	}
	moved := ch.To != ch.From || ch.Rule != ch.FromRule
	if moved {
		s.Since = nowTick
	}
	changed = moved || ch.Weight != ch.FromWeight
	s.Verdict, s.Rule, s.Weight = ch.To, ch.Rule, ch.Weight
	if ch.Routes = s.evaluateRoutes(c, nowTick); ch.Routes {
		s.Since, changed = nowTick, true
	}
	if s.advanceSlowStart(c, &a, nowTick) {
		changed = true
	}
	if changed { // one change can lead to another at the next tick
		return ch, true, nowTick + 1
	}
	return ch, false, s.nextEvaluationTick(c, nowTick)
}

// HasNoEvidence reports whether nothing has been reported about the instance yet.
func (s *State) HasNoEvidence() bool { return !s.Ready && s.lastSampleAt() == 0 }

// lastSampleAt returns the tick of the latest probe, self-report or request result.
func (s *State) lastSampleAt() int64 {
	return max(s.Probes.Last, s.Self.At, s.Outcomes.Last, s.Outcomes.Refused)
}

// onRotationChange restarts recovery and slow start when the instance enters or leaves rotation.
func (s *State) onRotationChange(inRotation bool, nowTick int64) {
	s.HealthySince = 0
	s.Step, s.StepSince = 0, nowTick
	if inRotation {
		if !s.Ready {
			s.Ready, s.ReadyAt = true, nowTick
		}
		s.Latency.Run = nil
	} else {
		s.HalfOpenSince = 0
	}
}

// restoreSavedVerdict returns to the verdict from before an exit, lease expiry or manual ejection.
func (s *State) restoreSavedVerdict(nowTick int64) {
	s.Verdict, s.Rule, s.HealthySince = s.Saved.Verdict, s.Saved.Rule, 0
	if s.Verdict.inRotation(s.Rule) {
		s.Weight = 1000
	}
	s.Outcomes.dropOld(nowTick)
}

// dropOld discards request results from before the ejection, which no longer reflect the
// instance's health.
func (o *OutcomeState) dropOld(nowTick int64) {
	if o.Last < nowTick {
		o.reset(nowTick)
	}
}

// forceEject returns the verdict, rule and weight for an exit, lease expiry or manual ejection. It
// keeps the previous verdict in s.Saved.
func (s *State) forceEject(rule Rule) (Verdict, Rule, Permille) {
	switch {
	case s.Rule.isForcedEjection():
	case s.Rule == HalfOpen: // an interrupted half-open test must be repeated
		s.Saved = Decision{Ineligible, FailingRequests}
	default:
		s.Saved = Decision{s.Verdict, s.Rule}
	}
	return Ineligible, rule, 0
}

// decide returns the instance's health verdict, the first rule that matched, and its routing weight.
func (s *State) decide(c *Params, f ForcedEjection, a *assessment, nowTick int64) (Verdict, Rule, Permille) {
	switch {
	case f.Exited:
		return s.forceEject(Exited)
	case f.LeaseExpired:
		return s.forceEject(LeaseExpired)
	case f.Distrusted:
		return s.forceEject(AddressUnconfirmed)
	case f.OperatorEjected:
		return s.forceEject(OperatorEjected)
	case s.Rule != Starting && s.lastSampleAt() < c.LeaderSince && nowTick-c.LeaderSince <= int64(c.StaleAfter):
		return s.Verdict, s.Rule, s.Weight // keep the stored verdict until the new leader has evidence
	case c.FollowReadiness && s.Self.At != 0 && s.Self.unready(): // however old the report is
		return Ineligible, Standby, 0
	case c.FollowReadiness && !a.selfStale && (s.Rule == Standby || s.Rule.IsStarting() || s.Rule.isSelfReported()):
		s.forgetFailures(nowTick)
		*a = s.assess(c, nowTick)
		return s.decideInRotation(c, a, nowTick)
	}
	retracted := a.ejectedBySuspectProbers(c, s)
	if retracted {
		s.Probes.Total, s.Probes.Failed, s.Probes.Refused = 0, 0, 0
		*a = s.assess(c, nowTick)
	}
	rule, eject := a.ejectionRule(c, s, nowTick)
	switch {
	case s.Rule.IsStarting():
		return s.decideStarting(c, f, a, eject, nowTick)
	case eject && !s.Quarantine.active(nowTick):
		s.HealthySince = 0
		return Ineligible, rule, 0
	case eject:
		s.HealthySince = 0
		return Ineligible, Quarantined, 0
	case s.Verdict == Ineligible && !retracted:
		return s.decideRecovery(c, a, nowTick)
	}
	return s.decideInRotation(c, a, nowTick)
}

// forgetFailures discards the evidence from before a standby became ready. A standby may refuse probes
// and requests on purpose.
func (s *State) forgetFailures(nowTick int64) {
	s.Probes, s.Latency, s.Flaps, s.Quarantine = ProbeState{}, LatencyState{}, nil, Quarantine{}
	s.NeedsHalfOpen, s.Routes = false, nil
	s.Outcomes.reset(nowTick)
}

// ejectionRule returns the first rule by which probes, self-reports or requests eject the instance.
func (a *assessment) ejectionRule(c *Params, s *State, nowTick int64) (Rule, bool) {
	switch {
	case s.Probes.Refused != 0 && !a.probesStale && s.probeRefusalsJustifyEjection():
		return ProbeConnectionRefused, true
	case s.Outcomes.Refused != 0 && nowTick-s.Outcomes.Refused <= int64(c.StaleAfter):
		return ClientConnectionRefused, true
	case !a.selfStale && s.Self.Draining:
		return SelfReportedDraining, true
	case !a.selfStale && !s.Self.Ready:
		return SelfReportedUnready, true
	case !a.selfStale && s.Self.Down:
		return DependencyDown, true
	case a.ejectionBlocker(c) == NotBlocked:
		return FailingRequests, true
	case a.probesFailing(c, s) && (!s.probesOverruled() || a.staticUnreachable(c, s)) && (c.probesCanEject() || a.outcomesConfirmFailure(c)):
		return FailingProbes, true
	case a.failingWithoutProbes(c, s, nowTick):
		return FailingWithoutProbes, true
	case a.allStale && c.FailWhenStale && nowTick-s.RegisteredAt > int64(c.StaleAfter):
		return FailWhenStale, true
	case a.latency.staysSlow(c, s, nowTick):
		return PersistentlySlow, true
	}
	return 0, false
}

// firstProbeWait is how many seconds an instance that its source calls ready waits for a probe to pass.
// It is short, because the instance that it replaces may be gone already.
const firstProbeWait = 3

// decideStarting returns the verdict, rule and weight of an instance that has never been ready. failing
// is true if its evidence would eject an instance in rotation.
func (s *State) decideStarting(c *Params, f ForcedEjection, a *assessment, failing bool, nowTick int64) (Verdict, Rule, Permille) {
	sourceReady := f.Listening
	if c.Profile.Self {
		sourceReady = !a.selfStale && !s.Self.unready()
	}
	if s.HealthySince = cmp.Or(s.HealthySince, nowTick); !sourceReady {
		s.HealthySince = 0
	}
	overdue := s.probeOverdue(nowTick)
	// An instance that restarted during an outage of the control plane already serves, and has no predecessor either.
	serves := s.Probes.At == 0 && !a.outcomesStale && s.Outcomes.Last > s.Outcomes.LastFailure
	waited := overdue && (c.replacedAtOnce() || serves) || !c.replacedAtOnce() && nowTick-s.RegisteredAt > int64(c.StaleAfter)
	var passed bool
	switch {
	case failing:
	case !c.Profile.Probe: // if outcomes are the only signal, they need traffic
		passed = !c.Profile.Self || !a.selfStale
	case !a.probesStale:
		passed = a.lastProbesPassed(s)
	default: // rely on the self-report or the declaration if no reliable prober has ever had a result
		passed = s.Probes.At == 0 && waited && (!a.selfStale || c.Static)
	}
	switch {
	case passed:
		if s.Rule == NoProbePassed { // as after any other ejection, expired failures must not count again
			s.Outcomes.dropOld(nowTick)
			*a = s.assess(c, nowTick)
		}
		return s.decideInRotation(c, a, nowTick)
	case s.Rule == NoProbePassed, c.Profile.Probe && overdue && (waited || s.Probes.At != 0):
		// The check may be what is wrong, so the fraction guard must know about the instance.
		return Ineligible, NoProbePassed, 0
	}
	return Unknown, Starting, 0
}

// replacedAtOnce reports whether an instance's predecessor can be removed before the instance has a verdict.
func (c *Contract) replacedAtOnce() bool { return c.Orchestrated || c.Static }

// probeOverdue reports whether a starting instance has been ready for firstProbeWait, according to its source.
func (s *State) probeOverdue(nowTick int64) bool {
	return s.HealthySince != 0 && nowTick-s.HealthySince >= firstProbeWait
}

// decideRecovery returns the verdict, rule and weight of an ejected instance that has stopped
// failing. It stays ejected until it has appeared healthy for the whole recovery period.
func (s *State) decideRecovery(c *Params, a *assessment, nowTick int64) (Verdict, Rule, Permille) {
	if !a.appearsHealthy(c, s) {
		s.HealthySince = 0
		return s.stayEjected(nowTick)
	}
	if s.HealthySince == 0 {
		s.HealthySince = nowTick
	}
	if nowTick-s.HealthySince < s.recoveryPeriod(c) || s.Quarantine.active(nowTick) {
		return s.stayEjected(nowTick)
	}
	if c.Profile.Outcomes && (s.NeedsHalfOpen || s.ejectedByOutcomes()) {
		s.HalfOpenSince, s.HalfOpenOK = nowTick, 0
		s.Outcomes.reset(nowTick)
		return Degraded, HalfOpen, 1000
	}
	s.Outcomes.dropOld(nowTick)
	a.latency = slowness{} // it predates the ejection
	return s.decideInRotation(c, a, nowTick)
}

// stayEjected returns the verdict, rule and zero weight of an instance that has not recovered yet.
func (s *State) stayEjected(nowTick int64) (Verdict, Rule, Permille) {
	if s.Quarantine.active(nowTick) {
		return Ineligible, Quarantined, 0
	}
	return Ineligible, s.Rule, 0
}

// ejectedByOutcomes reports whether failed client requests may have caused the instance's ejection.
func (s *State) ejectedByOutcomes() bool {
	switch s.Rule {
	case FailingRequests, ClientConnectionRefused, FailingWithoutProbes, Quarantined: // a quarantine's cause is not recorded
		return true
	}
	return false
}

// appearsHealthy reports whether fresh evidence shows that an ejected instance is healthy again.
func (a *assessment) appearsHealthy(c *Params, s *State) bool {
	switch {
	case c.Profile.Probe && !a.probesStale:
		return a.probeFailureRate < c.RecoveryThreshold && a.lastProbesPassed(s)
	case c.Profile.Probe && !a.mayRecoverWithoutProbes(c, s):
		return false
	case c.Profile.Self:
		return !a.selfStale && s.Self.Ready
	}
	return true // outcomes are the only signal; the half-open test will test them
}

// mayRecoverWithoutProbes reports whether another signal can reverse an ejection. A self-report can reverse its own, and the
// half-open test one that requests caused. Any other needs successful requests, which the fraction guard may let it have.
func (a *assessment) mayRecoverWithoutProbes(c *Params, s *State) bool {
	return s.Rule.isSelfReported() || c.Profile.Outcomes && (s.ejectedByOutcomes() || a.servesSinceEjection(s))
}

// servesSinceEjection reports whether an ejected instance gets requests, and the latest have succeeded.
func (a *assessment) servesSinceEjection(s *State) bool {
	return !a.outcomesStale && s.Outcomes.Last > max(s.Since, s.Outcomes.LastFailure)
}

// decideInRotation returns the verdict, rule and weight of an instance that is not ejected.
func (s *State) decideInRotation(c *Params, a *assessment, nowTick int64) (Verdict, Rule, Permille) {
	if s.HalfOpenSince != 0 {
		if !a.halfOpenPassed(c, s, nowTick) {
			return Degraded, HalfOpen, 1000
		}
		s.HalfOpenSince, s.NeedsHalfOpen, s.StepSince = 0, false, nowTick
	}
	dependencyWeight := Permille(1000)
	if !a.selfStale {
		dependencyWeight = max(1000-s.Self.Worst, minWeight)
	}
	switch {
	case a.allStale:
		return Unknown, NoRecentEvidence, 1000
	case a.shouldLowerWeight(c, s):
		return Degraded, ElevatedErrors, min(max(roundWeight(1000-a.errorRate), c.MinWeightOnErrors), dependencyWeight)
	case a.latency.isSlow(s):
		return Degraded, Slow, min(max(slowWeight, c.MinWeightOnErrors), roundWeight(dependencyWeight))
	case a.probesFailing(c, s) && !s.probesOverruled(): // the contract does not let probes eject alone
		return Degraded, FailingProbesOnly, min(max(roundWeight(1000-a.probeFailureRate), c.MinWeightOnProbeFailure), dependencyWeight)
	case dependencyWeight < 1000:
		return Degraded, DependencyDegraded, roundWeight(dependencyWeight)
	case c.Profile.Probe && a.probesStale && a.selfStale && s.Outcomes.failing(c):
		return Unknown, UnconfirmedFailures, 1000
	case a.probesFailing(c, s), s.Probes.Refused != 0 && !a.probesStale:
		return Eligible, ProbesOverruled, 1000
	case a.probersDisagree(c, s):
		return Eligible, ProbersDisagree, 1000
	}
	return Eligible, Serving, 1000
}

// minWeight is the lowest routing weight of a degraded instance, in thousandths.
const minWeight = 100

// roundWeight rounds to the nearest 10%, so that the weight does not change on every tick.
func roundWeight(w Permille) Permille { return max((w+50)/100*100, minWeight) }

// An instance that was ejected for failing or slow requests must pass a half-open test, in which it
// receives limited traffic to show that it has recovered.
const (
	// halfOpenSuccesses is the number of successful requests needed to pass.
	halfOpenSuccesses = 10
	// halfOpenFailures is the smallest number of failed requests that ejects the instance again.
	halfOpenFailures = 3
	// halfOpenZDiscount lowers the z-scores needed to eject again, as the instance has failed before.
	halfOpenZDiscount = 2
	// halfOpenIdle is the number of seconds without results after which a service counts as idle.
	halfOpenIdle = 60
)

// halfOpenPassed reports whether an ejected instance has passed its recovery test: it served enough
// requests without failing more or responding more slowly than its peers, or the service has no traffic
// to test it with.
func (a *assessment) halfOpenPassed(c *Params, s *State, nowTick int64) bool {
	// A slow run blocks recovery only if most of it is slow: with mixed request costs, it may never end.
	return s.HalfOpenOK >= halfOpenSuccesses && s.Outcomes.Episode == nil && !a.latency.mostlySlow || nowTick >= s.halfOpenIdleDeadline(c)
}

// halfOpenIdleDeadline returns the tick at which a recovering instance is assumed to be healthy if
// the service gets no more requests to test it with.
func (s *State) halfOpenIdleDeadline(c *Params) int64 {
	return max(s.HalfOpenSince, s.Outcomes.Last, c.LastTraffic, c.LeaderSince) + s.Outcomes.halfOpenIdleTimeout()
}

// halfOpenIdleTimeout returns how many seconds a recovering instance waits for test traffic before it
// is assumed to be healthy. The timeout is longer if its recent requests failed.
func (o *OutcomeState) halfOpenIdleTimeout() int64 {
	if o.Episode != nil {
		return maxFailureRunGap
	}
	return halfOpenIdle
}

// HasRecentEvidence reports whether any signal is fresh at nowTick.
func (s *State) HasRecentEvidence(c *Contract, nowTick int64) bool {
	last := s.lastSampleAt()
	return last != 0 && nowTick-last <= int64(c.StaleAfter)
}

// InRotation reports whether the verdict lets the instance receive traffic.
func (s *State) InRotation() bool { return s.Verdict.inRotation(s.Rule) }

// Replacement returns the state that replaces s if a replay of the evidence led to rebuilt. ok is
// false if the verdict and rule stay the same.
//
// An ejected instance has had no traffic that a replay could assess. It therefore returns as it would
// after a recovery: with slow start and, if requests may have ejected it, a half-open test.
func (s *State) Replacement(c *Params, rebuilt State, nowTick int64) (next State, ok bool) {
	next = rebuilt
	switch {
	case !rebuilt.InRotation():
	case s.Rule == HalfOpen:
		return *s, false
	case s.InRotation():
		next.Step, next.StepSince = s.Step, s.StepSince
	default:
		next.onRotationChange(true, nowTick)
		if c.Profile.Outcomes && (s.NeedsHalfOpen || s.ejectedByOutcomes()) {
			next.Verdict, next.Rule, next.Weight = Degraded, HalfOpen, 1000
			next.HalfOpenSince, next.HalfOpenOK, next.NeedsHalfOpen = nowTick, 0, true
			next.Outcomes.reset(nowTick)
		}
	}
	next.ReadyAt = s.ReadyAt
	next.RegisteredAt, next.Ready, next.Since, next.EvaluatedAt = s.RegisteredAt, s.Ready, nowTick, nowTick
	return next, next.Verdict != s.Verdict || next.Rule != s.Rule
}
