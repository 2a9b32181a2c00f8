package eligibility

import "fmt"

// Blocker is a rule that keeps an instance with failing requests from being ejected.
type Blocker string

// Blockers, in the order in which they are checked. Each is a metric label.
const (
	NotBlocked     Blocker = ""
	BelowThreshold Blocker = "below-threshold"
	PeersFailToo   Blocker = "peers-fail-too"
	TooFewResults  Blocker = "too-few-results"
	NoPeers        Blocker = "no-peers"
	NotSignificant Blocker = "not-significant"
	SingleWorkload Blocker = "single-workload"
	FewReporters   Blocker = "few-reporters"
	ProbesRequired Blocker = "probes-required"
)

// blocker returns the first rule that keeps failed requests from ejecting the instance.
func (a *assessment) blocker(c *Params) Blocker {
	enough := a.enoughTraffic || a.accumulated
	switch {
	case min(a.errorRate, a.recentErrorRate) < c.ErrorRateThreshold:
		return BelowThreshold
	case a.compared && a.excessRate < c.OutlierMargin:
		return PeersFailToo
	case a.outcomesStale || !enough:
		return TooFewResults
	case !a.compared:
		return NoPeers
	case !a.significant:
		return NotSignificant
	case !a.corroborated && !a.probesAgree(c):
		return SingleWorkload
	case !a.quorum:
		return FewReporters
	case !c.outcomesCanEject() && !a.probesAgree(c):
		return ProbesRequired
	}
	return NotBlocked
}

// minReportedRate is the failure rate, in thousandths, below which State.Blocker reports nothing.
const minReportedRate = 50

// Blocker returns the rule that keeps the instance in rotation although its requests fail.
func (s *State) Blocker(c *Params, now int64) Blocker {
	a := s.assess(c, now)
	if !s.Verdict.inRotation(s.Rule) || a.outcomesStale || a.errorRate < minReportedRate {
		return NotBlocked
	}
	return a.blocker(c)
}

func (b Blocker) describe(c *Params, a *assessment) string {
	var reason string
	switch b {
	case NotBlocked:
		return ""
	case BelowThreshold:
		reason = "ejection needs a sustained " + percent(c.ErrorRateThreshold)
	case TooFewResults:
		reason = "there are too few results so far"
	case NoPeers:
		reason = "no other instance has results to compare with"
	case PeersFailToo:
		reason = percent(a.peerErrorRate) + " fail on the other instances too"
	case NotSignificant:
		reason = "the difference from the other instances could still be chance"
	case SingleWorkload:
		reason = "only one client identity reports this; a gateway, a second identity or probes must confirm it"
	case FewReporters:
		reason = "fewer than a quarter of the clients are affected"
	case ProbesRequired:
		reason = "the health contract requires failing probes too (minWeightOnErrors)"
	}
	return fmt.Sprintf("not ejected (%s): %s of requests fail, but %s", b, percent(a.errorRate), reason)
}
