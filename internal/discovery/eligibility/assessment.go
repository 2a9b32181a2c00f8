package eligibility

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// assessment summarizes an instance's evidence at one tick. Peers are the service's other instances.
// Reporters are the clients that report request outcomes.
type assessment struct {
	probesStale, selfStale, outcomesStale, allStale bool

	probeFailureRate Permille
	errorRate        Permille // of requests
	excessRate       Permille // errorRate minus peerErrorRate, at least 0
	hasPeerRate      bool     // whether peerErrorRate is known
	peerErrorRate    Permille // error rate that this instance's reporters see on its peers
	recentRequests   uint32   // in the last 10 to 20 seconds
	unanswered       uint32   // recent requests that got no response
	reporters        outcome.ClientSet
	failingReporters outcome.ClientSet // reporters with more failures here than on peers
	enoughTraffic    bool
	quorum           bool // a gateway or a quarter of the reporters see failures

	usesFailureRun  bool     // errorRate covers all requests since failures began, as traffic is low
	recentErrorRate Permille // error rate of the last few seconds only
	significant     bool     // the difference from the peers is not chance
	corroborated    bool     // the failures are not all from one client identity

	latency slowness
}

// assess computes the instance's failure rates and the freshness of its signals at nowTick.
func (s *State) assess(c *Params, nowTick int64) assessment {
	stale := func(last int64) bool { return last == 0 || nowTick-last > int64(c.StaleAfter) }
	a := assessment{
		probesStale: stale(s.Probes.Last), selfStale: stale(s.Self.At), outcomesStale: stale(s.Outcomes.Last),
		probeFailureRate: ratio(s.Probes.Failed, s.Probes.Total),
		errorRate:        ratio(s.Outcomes.Failed, s.Outcomes.Results),
		latency:          s.Latency.Run.assess(c),
	}
	// If outcomes are the only signal, a lack of traffic does not make the instance stale.
	a.allStale = a.probesStale && a.selfStale && a.outcomesStale && (c.Profile.Probe || c.Profile.Self)
	// An ejected instance gets no requests, so its results must expire for it to recover. For other
	// instances the latest results remain valid.
	at := nowTick
	if s.Verdict != Ineligible {
		at = s.Outcomes.At
	}
	a.recentRequests, a.unanswered, a.reporters, a.failingReporters = s.Outcomes.recentTotals(at)
	a.enoughTraffic = !a.outcomesStale && a.recentRequests >= c.MinRequestVolume
	a.peerErrorRate = ratio(s.Outcomes.Expected, s.Outcomes.Compared)
	// Require a peer comparison for half of the results, so that a few reporters cannot set the
	// baseline for all.
	a.hasPeerRate = s.Outcomes.Compared > 0 && 2*s.Outcomes.Compared >= s.Outcomes.Results
	a.quorum = a.failingReporters != 0 && 4*a.failingReporters.Count() >= a.reporters.Count()
	a.recentErrorRate = a.errorRate
	if s.Outcomes.Episode != nil {
		a.compareWithPeers(c, s)
		a.boundDamping(c, &s.Outcomes)
	}
	a.excessRate = a.errorRate - min(a.peerErrorRate, a.errorRate)
	return a
}

// compareWithPeers records in a whether the instance fails significantly more than the service's
// other instances. It counts all requests since the failures began.
func (a *assessment) compareWithPeers(c *Params, s *State) {
	e := s.Outcomes.Episode
	enough := s.Outcomes.Last-e.Start >= windowSeconds && e.Results >= uint64(c.MinRequestVolume/lowTrafficDivisor)
	var discount uint64
	if s.HalfOpenSince != 0 {
		enough, discount = e.Failed >= halfOpenFailures, halfOpenZDiscount
	}
	a.significant = e.exceedsBaseline(e.Sample, outlierZScore-discount)
	a.corroborated = e.corroborated(c, corroborationZScore-discount)
	if len(e.Sources) > 0 && e.Sources[0].IsGateway() { // a gateway represents many clients
		a.quorum = true
	}
	a.usesFailureRun = !a.outcomesStale && !a.enoughTraffic && a.recentRequests > 0 && enough
	if a.usesFailureRun {
		a.errorRate = failureRate(e.Sample)
	}
	if a.usesFailureRun || !a.hasPeerRate {
		a.peerErrorRate, a.hasPeerRate = e.baseline(e.Sample), e.PeerResults > 0
	}
}

// boundDamping replaces the average failure rates with those of a conclusive streak, if the average lags behind it.
func (a *assessment) boundDamping(c *Params, o *OutcomeState) {
	streak := o.Episode.Streak
	lags := a.recentErrorRate < c.ErrorRateThreshold
	if lags && c.outcomesCanEject() && streak.isConclusive(c, o.Last) {
		a.errorRate = failureRate(streak.Sample)
		a.recentErrorRate, a.peerErrorRate = a.errorRate, o.Episode.baseline(streak.Sample)
	}
}

// lowTrafficDivisor divides Contract.MinRequestVolume once an instance has failed for ten seconds.
// Clients avoid a failing instance, so it might never get enough requests to be ejected.
const lowTrafficDivisor = 5

// shouldLowerWeight reports whether requests fail often enough to lower the weight. It applies hysteresis to
// keep the weight stable.
func (a *assessment) shouldLowerWeight(c *Params, s *State) bool {
	failing := min(a.errorRate, a.recentErrorRate) >= c.DegradedThreshold && a.significant && a.corroborated
	if s.Rule == ElevatedErrors {
		// Weakening evidence keeps the weight low, but strong evidence from one workload does not.
		failing = a.errorRate >= c.RecoveryThreshold && (a.corroborated || !a.significant)
	}
	return (a.enoughTraffic || a.usesFailureRun) && failing && a.hasPeerRate && a.excessRate >= c.OutlierMargin/2 && a.quorum
}

// probesOverruled reports whether enough requests succeeded to outweigh failing probes. Those
// successes stop counting once a probe arrives more than 20 seconds after them.
func (s *State) probesOverruled() bool {
	return s.Outcomes.LastHealthy != 0 && s.Probes.Last <= s.Outcomes.LastHealthy+2*windowSeconds
}

// staticUnreachable reports whether neither probes nor some recent requests got an answer from a static
// instance. No source reports the loss of its machine, so that must not wait for earlier successes to expire.
func (a *assessment) staticUnreachable(c *Params, s *State) bool {
	return c.Static && a.unanswered > 0 && s.Outcomes.Last == s.Outcomes.LastFailure &&
		slices.ContainsFunc(s.Probes.Slots[:], func(x LatestProbe) bool { return x.Result == TimedOut && s.Probes.isCurrent(c, x) })
}

// probeRefusalsJustifyEjection reports whether refused probe connections should eject the instance.
// While client requests succeed, the probers' network is the likelier cause.
func (s *State) probeRefusalsJustifyEjection() bool {
	return !s.probesOverruled() || s.Outcomes.LastRefusal != 0 && s.Outcomes.LastRefusal >= s.Probes.Refused-windowSeconds || s.trafficStoppedAfterFailure()
}

// trafficStoppedAfterFailure reports whether clients seem to have given up on the instance, which
// suggests a closed port. Their last requests failed, and none followed once probes were refused.
func (s *State) trafficStoppedAfterFailure() bool {
	o, p := &s.Outcomes, &s.Probes
	// The error rate misses this case, because the last second of traffic also contains successes.
	return o.Last == o.LastFailure && o.LastFailure <= p.Refused+1 && p.Last >= o.LastFailure+clientReactionSeconds
}

// failingWithoutProbes reports whether requests are failing while probe results are stale or
// unreliable. It needs only a few requests, but one client identity alone is not enough.
func (a *assessment) failingWithoutProbes(c *Params, s *State, nowTick int64) bool {
	probesStopped := c.outcomesCanEject() && s.Probes.Last != 0 && s.Outcomes.Last-max(s.Probes.Last, c.LeaderSince) > int64(c.StaleAfter)
	suspected := s.Probes.LastSuspect != 0 && nowTick-s.Probes.LastSuspect <= int64(c.StaleAfter)
	failing := a.recentRequests >= minConfirmingRequests && a.errorRate >= c.ErrorRateThreshold && a.excessRate >= c.OutlierMargin && a.significant
	return c.Profile.Probe && (probesStopped || suspected) && !a.outcomesStale && failing && a.corroborated && a.quorum &&
		s.Outcomes.LastFailure == s.Outcomes.Last
}

// outcomesConfirmFailure reports whether enough requests fail to confirm the failing probes.
func (a *assessment) outcomesConfirmFailure(c *Params) bool {
	return !a.outcomesStale && a.recentRequests >= minConfirmingRequests && a.errorRate >= c.DegradedThreshold &&
		a.quorum && (!a.hasPeerRate || a.excessRate >= c.OutlierMargin/2)
}

// probesConfirmFailure reports whether the probe failure rate is over half of ProbeFailureThreshold.
func (a *assessment) probesConfirmFailure(c *Params) bool {
	return !a.probesStale && a.probeFailureRate > c.ProbeFailureThreshold/2
}

// probesFailing reports whether the probe failure rate exceeds the threshold and no prober currently
// succeeds. A single failing prober may have a network problem.
func (a *assessment) probesFailing(c *Params, s *State) bool {
	return !a.probesStale && a.probeFailureRate > c.ProbeFailureThreshold && !slices.ContainsFunc(s.Probes.Slots[:], func(x LatestProbe) bool {
		return x.Result == Good && s.Probes.isCurrent(c, x)
	})
}

// probersDisagree reports whether one prober currently succeeds and the other fails.
func (a *assessment) probersDisagree(c *Params, s *State) bool {
	x, y := s.Probes.Slots[0], s.Probes.Slots[1]
	return !a.probesStale && s.Probes.isCurrent(c, x) && s.Probes.isCurrent(c, y) && (x.Result == Good) != (y.Result == Good)
}

// isCurrent reports whether probe is at most two probe intervals older than the newest result.
func (p *ProbeState) isCurrent(c *Params, probe LatestProbe) bool {
	return probe.At != 0 && p.Last-probe.At <= 2*int64(c.ProbeInterval)
}

// ejectedBySuspectProbers reports whether only probes ejected the instance, from probers that have since become
// suspect, and another signal speaks for it. Readiness does so only for a recent ejection: an older one
// predates the probers' fault.
func (a *assessment) ejectedBySuspectProbers(c *Params, s *State) bool {
	p := &s.Probes
	byProbes, suspectSince := s.Rule == FailingProbes || s.Rule == ProbeConnectionRefused, p.LastSuspect >= s.Since
	if !byProbes || !suspectSince || s.ejectionConfirmed(c) {
		return false
	}
	ready, recent := !a.selfStale && !s.Self.unready(), p.LastSuspect-s.Since <= 2*windowSeconds
	return a.servesSinceEjection(s) || ready && recent
}

// ejectionConfirmed reports whether requests, or a prober that is not suspect, agree with the instance's ejection.
func (s *State) ejectionConfirmed(c *Params) bool {
	p, o := &s.Probes, &s.Outcomes
	refusedRequests := o.LastRefusal != 0 && o.LastRefusal >= s.Since-windowSeconds
	if s.NeedsHalfOpen || o.failing(c) || refusedRequests {
		return true
	}
	return slices.ContainsFunc(p.Slots[:], func(x LatestProbe) bool { return x.Result != Good && !x.Suspect && p.isCurrent(c, x) })
}

// minConfirmingRequests is how many recent requests are needed to confirm a suspected failure.
const minConfirmingRequests = 5

// lastProbesPassed reports whether there are active probers and the latest probe of each succeeded.
// A suspect prober cannot keep an instance out of rotation.
func (a *assessment) lastProbesPassed(s *State) bool {
	good := false
	for _, x := range s.Probes.Slots {
		switch {
		case x.At == 0 || x.Suspect || s.Probes.Last-x.At > 2*windowSeconds:
		case x.Result != Good:
			return false
		default:
			good = true
		}
	}
	return good
}

// nextEvaluationTick returns the next tick at which the verdict could change without new evidence.
func (s *State) nextEvaluationTick(c *Params, nowTick int64) int64 {
	next := int64(math.MaxInt64)
	at := func(t int64) {
		if t > nowTick && t < next {
			next = t
		}
	}
	stale := int64(c.StaleAfter) + 1
	for _, last := range []int64{s.Probes.Last, s.Self.At, s.Outcomes.Last, s.Outcomes.Refused, s.Probes.LastSuspect} {
		if last != 0 {
			at(last + stale)
		}
	}
	at(s.RegisteredAt + stale)
	if s.lastSampleAt() < c.LeaderSince {
		at(c.LeaderSince + stale)
	}
	if s.Rule == Starting && s.HealthySince != 0 {
		at(s.HealthySince + firstProbeWait)
	}
	if s.Verdict == Ineligible {
		if s.HealthySince != 0 {
			at(s.HealthySince + s.recoveryPeriod(c))
		}
		at((s.Outcomes.At/windowSeconds + 1) * windowSeconds) // the windows rotate
		at((s.Outcomes.At/windowSeconds + 2) * windowSeconds)
	}
	at(s.Quarantine.Until)
	for i := range s.Routes {
		r := &s.Routes[i]
		at(r.FailedAt + stale)
		at(c.afterReconnection(r.Until))
		at(c.afterReconnection(r.DependencyUntil))
		at(max(r.Last, r.ReturnedAt) + maxFailureRunGap + 1)
	}
	if s.Latency.Run != nil {
		at(s.Latency.Run.Last + maxFailureRunGap + 1)
	}
	if s.Rule == Slow {
		at(s.Since + slowEjectionDelay)
	}
	if s.HalfOpenSince != 0 {
		at(s.halfOpenIdleDeadline(c))
	}
	if c.Ramp > 0 && s.Verdict != Ineligible && !s.SlowStartDone(c) {
		at(s.StepSince + c.stepSeconds())
	}
	return next
}
