package eligibility

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// assessment summarizes an instance's probes, self-reports and request results at one moment. Peers
// are the service's other instances, and reporters are the clients that report results.
type assessment struct {
	probesStale, selfStale, outcomesStale, allStale bool

	probeFailureRate Permille
	errorRate        Permille // of requests
	excessRate       Permille // errorRate minus peerErrorRate, at least 0
	compared         bool     // whether peerErrorRate is available
	peerErrorRate    Permille // for the same reporters
	count            uint32   // request results in the last 10 to 20 seconds
	unanswered       uint32   // requests in count that got no response
	reporters        outcome.Sketch
	failingReporters outcome.Sketch // reporters with more failures here than on peers
	enoughTraffic    bool
	quorum           bool // enough reporters see failures

	accumulated     bool     // traffic is low, so the rates cover all requests since failures began
	recentErrorRate Permille // the failure rate of the last seconds, even if accumulated
	significant     bool     // the difference from the peers is not chance
	corroborated    bool     // the evidence does not depend on one workload identity
}

// assess computes the instance's failure rates and the freshness of its signals at tick now.
func (s *State) assess(c *Params, now int64) assessment {
	stale := func(last int64) bool { return last == 0 || now-last > int64(c.StaleAfter) }
	a := assessment{
		probesStale: stale(s.Probes.Last), selfStale: stale(s.Self.At), outcomesStale: stale(s.Outcomes.Last),
		probeFailureRate: share(s.Probes.Failed, s.Probes.Total),
		errorRate:        share(s.Outcomes.Failed, s.Outcomes.Results),
	}
	// If outcomes are the only signal, a lack of traffic does not make the instance stale.
	a.allStale = a.probesStale && a.selfStale && a.outcomesStale && (c.Profile.Probe || c.Profile.Self)
	// An ejected instance gets no requests, so its results must expire for it to recover. For other
	// instances the latest results remain valid.
	at := now
	if s.Verdict != Ineligible {
		at = s.Outcomes.At
	}
	a.count, a.unanswered, a.reporters, a.failingReporters = s.Outcomes.recent(at)
	a.enoughTraffic = !a.outcomesStale && a.count >= c.MinRequestVolume
	a.peerErrorRate = share(s.Outcomes.Expected, s.Outcomes.Compared)
	// Require a peer comparison for half of the results, so that a few reporters cannot set the
	// baseline for all.
	a.compared = s.Outcomes.Compared > 0 && 2*s.Outcomes.Compared >= s.Outcomes.Results
	a.quorum = a.failingReporters != 0 && 4*a.failingReporters.Count() >= a.reporters.Count()
	a.recentErrorRate = a.errorRate
	if s.Outcomes.Episode != nil {
		a.addEpisode(c, s)
	}
	a.excessRate = a.errorRate - min(a.peerErrorRate, a.errorRate)
	return a
}

// addEpisode updates a from the requests since the instance began to fail more than its peers.
func (a *assessment) addEpisode(c *Params, s *State) {
	e := s.Outcomes.Episode
	enough := s.Outcomes.Last-e.Start >= window && e.Results >= uint64(c.MinRequestVolume/lowTrafficDivisor)
	var discount uint64
	if s.HalfOpenSince != 0 {
		enough, discount = e.Failed >= halfOpenFailures, halfOpenZDiscount
	}
	a.significant = e.exceedsBaseline(e.Sample, outlierZ-discount)
	a.corroborated = e.corroborated(c, corroborationZ-discount)
	if len(e.Sources) > 0 && e.Sources[0].IsGateway() { // a gateway represents many clients
		a.quorum = true
	}
	a.accumulated = !a.outcomesStale && !a.enoughTraffic && a.count > 0 && enough
	if a.accumulated {
		a.errorRate = failureRate(e.Sample)
	}
	if a.accumulated || !a.compared {
		a.peerErrorRate, a.compared = e.baseline(e.Sample), e.PeerResults > 0
	}
}

// lowTrafficDivisor lowers the number of results needed for an ejection (MinRequestVolume) after ten
// seconds of failures, because clients that eject an instance locally send it few requests.
const lowTrafficDivisor = 5

// degraded reports whether requests fail often enough to lower the weight. It applies hysteresis to
// keep the weight stable.
func (a *assessment) degraded(c *Params, s *State) bool {
	failing := min(a.errorRate, a.recentErrorRate) >= c.DegradedThreshold && a.significant && a.corroborated
	if s.Rule == ElevatedErrors {
		// Weakening evidence keeps the weight low, but strong evidence from one workload does not.
		failing = a.errorRate >= c.RecoveryThreshold && (a.corroborated || !a.significant)
	}
	return (a.enoughTraffic || a.accumulated) && failing && a.compared && a.excessRate >= c.OutlierMargin/2 && a.quorum
}

// probesOverruled reports whether enough requests succeeded to outweigh failing probes. Those
// successes stop counting once a probe arrives more than 20 seconds after them.
func (s *State) probesOverruled() bool {
	return s.Outcomes.LastHealthy != 0 && s.Probes.Last <= s.Outcomes.LastHealthy+2*window
}

// probeRefusalsCount reports whether refused probe connections are grounds for ejection. While many
// requests succeed, the probers' network is the likely cause, so the refusals count only if a client
// was refused too or traffic stopped after a failure.
func (s *State) probeRefusalsCount() bool {
	return !s.probesOverruled() || s.Outcomes.LastRefusal != 0 && s.Outcomes.LastRefusal >= s.Probes.Refused-window || s.trafficStoppedAfterFailure()
}

// trafficStoppedAfterFailure reports whether requests ended with a failure by the time probes were
// refused, and had not resumed by a later probe. This suggests a closed port, which the error rate
// misses because the last second of traffic also contains successes.
func (s *State) trafficStoppedAfterFailure() bool {
	o, p := &s.Outcomes, &s.Probes
	return o.Last == o.LastFailure && o.LastFailure <= p.Refused+1 && p.Last >= o.LastFailure+outcomeWait
}

// failingWithoutProbes reports whether requests are failing while probe results are stale or
// unreliable. It needs fewer results than an ejection based on requests alone, but the evidence still
// must not depend on a single client workload.
func (a *assessment) failingWithoutProbes(c *Params, s *State, now int64) bool {
	probesStopped := c.outcomesCanEject() && s.Probes.Last != 0 && s.Outcomes.Last-max(s.Probes.Last, c.LeaderSince) > int64(c.StaleAfter)
	suspected := s.Probes.LastSuspect != 0 && now-s.Probes.LastSuspect <= int64(c.StaleAfter)
	failing := a.count >= minConfirmingResults && a.errorRate >= c.ErrorRateThreshold && a.excessRate >= c.OutlierMargin && a.significant
	return c.Profile.Probe && (probesStopped || suspected) && !a.outcomesStale && failing && a.corroborated && a.quorum &&
		s.Outcomes.LastFailure == s.Outcomes.Last
}

// outcomesAgree reports whether request results confirm failing probes, using lower thresholds than
// for ejection.
func (a *assessment) outcomesAgree(c *Params) bool {
	return !a.outcomesStale && a.count >= minConfirmingResults && a.errorRate >= c.DegradedThreshold && a.quorum && (!a.compared || a.excessRate >= c.OutlierMargin/2)
}

// probesAgree reports whether probes confirm failing requests, using half the ejection threshold.
func (a *assessment) probesAgree(c *Params) bool {
	return !a.probesStale && a.probeFailureRate > c.ProbeFailureThreshold/2
}

// probesFailing reports whether the probe failure rate exceeds the threshold and no prober currently
// succeeds. A single failing prober may have a network problem.
func (a *assessment) probesFailing(c *Params, s *State) bool {
	return !a.probesStale && a.probeFailureRate > c.ProbeFailureThreshold && !slices.ContainsFunc(s.Probes.Slots[:], func(x Slot) bool {
		return x.Result == Good && s.Probes.isCurrent(c, x)
	})
}

// probersDisagree reports whether one prober currently succeeds and the other fails.
func (a *assessment) probersDisagree(c *Params, s *State) bool {
	x, y := s.Probes.Slots[0], s.Probes.Slots[1]
	return !a.probesStale && s.Probes.isCurrent(c, x) && s.Probes.isCurrent(c, y) && (x.Result == Good) != (y.Result == Good)
}

// isCurrent reports whether probe result x is at most two probe intervals older than the newest.
func (p *Probes) isCurrent(c *Params, x Slot) bool {
	return x.At != 0 && p.Last-x.At <= 2*int64(c.ProbeInterval)
}

// minConfirmingResults is the number of request results needed to confirm another signal.
const minConfirmingResults = 5

// lastProbesPassed reports whether every recently active prober, and at least one, last succeeded.
func (a *assessment) lastProbesPassed(s *State) bool {
	good := false
	for _, x := range s.Probes.Slots {
		switch {
		case x.At == 0 || s.Probes.Last-x.At > 2*window:
		case x.Result != Good:
			return false
		default:
			good = true
		}
	}
	return good
}

// nextDue returns the next second at which time alone could change the instance's health verdict.
func (s *State) nextDue(c *Params, now int64) int64 {
	next := int64(math.MaxInt64)
	at := func(t int64) {
		if t > now && t < next {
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
	if s.Verdict == Ineligible {
		if s.HealthySince != 0 {
			at(s.HealthySince + int64(c.RecoveryPeriod))
		}
		at((s.Outcomes.At/window + 1) * window) // the windows rotate
		at((s.Outcomes.At/window + 2) * window)
	}
	at(s.Quarantine.Until)
	if s.HalfOpenSince != 0 {
		at(s.halfOpenIdleAt(c))
	}
	if c.Ramp > 0 && s.Verdict != Ineligible && !s.RampDone(c) {
		at(s.StepSince + c.stepSeconds())
	}
	return next
}
