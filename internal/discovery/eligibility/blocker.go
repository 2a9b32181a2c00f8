package eligibility

import "fmt"

// EjectionBlocker is the reason why an instance is not ejected although its requests fail.
type EjectionBlocker string

// Reasons for not ejecting an instance whose requests fail, in the order checked. Each is a metric
// label.
const (
	NotBlocked         EjectionBlocker = ""
	BelowThreshold     EjectionBlocker = "below-threshold"
	PeersFailToo       EjectionBlocker = "peers-fail-too"
	TooFewResults      EjectionBlocker = "too-few-results"
	NoPeers            EjectionBlocker = "no-peers"        // no other instance to compare with
	NotSignificant     EjectionBlocker = "not-significant" // the extra failures could be chance
	SingleClient       EjectionBlocker = "single-workload" // only one client identity reports failures
	FewClientsAffected EjectionBlocker = "few-reporters"   // under a quarter of the clients see failures
	ProbesRequired     EjectionBlocker = "probes-required" // the health contract requires failing probes too
)

// ejectionBlocker returns the first reason not to eject the instance for failed requests, if any.
func (a *assessment) ejectionBlocker(c *Params) EjectionBlocker {
	enough := a.enoughTraffic || a.usesFailureRun
	switch {
	case min(a.errorRate, a.recentErrorRate) < c.ErrorRateThreshold:
		return BelowThreshold
	case a.hasPeerRate && a.excessRate < c.OutlierMargin:
		return PeersFailToo
	case a.outcomesStale || !enough:
		return TooFewResults
	case !a.hasPeerRate:
		return NoPeers
	case !a.significant:
		return NotSignificant
	case !a.corroborated && !a.probesConfirmFailure(c):
		return SingleClient
	case !a.quorum:
		return FewClientsAffected
	case !c.outcomesCanEject() && !a.probesConfirmFailure(c):
		return ProbesRequired
	}
	return NotBlocked
}

// minNotableErrorRate is the lowest error rate, in thousandths, at which operators are shown why an
// instance was not ejected.
const minNotableErrorRate = 50

// EjectionBlocker returns the reason why the instance is not ejected although its requests fail.
func (s *State) EjectionBlocker(c *Params, nowTick int64) EjectionBlocker {
	a := s.assess(c, nowTick)
	if !s.Verdict.inRotation(s.Rule) || a.outcomesStale || a.errorRate < minNotableErrorRate {
		return NotBlocked
	}
	return a.ejectionBlocker(c)
}

// describe explains to an operator why an instance with failing requests was not ejected.
func (b EjectionBlocker) describe(c *Params, a *assessment) string {
	var reason string
	switch b {
	case NotBlocked:
		return ""
	case BelowThreshold:
		reason = "ejection requires " + formatPercent(c.ErrorRateThreshold) + " (errorRateThreshold), both on average and in the last few seconds"
		if a.errorRate >= c.ErrorRateThreshold {
			return fmt.Sprintf("not ejected (%s): %s of requests failed earlier, but %s in the last few seconds",
				b, formatPercent(a.errorRate), formatPercent(a.recentErrorRate))
		}
	case TooFewResults:
		reason = "there are too few recent requests to be sure"
	case NoPeers:
		reason = "no other instance has recent requests to compare with"
	case PeersFailToo:
		reason = formatPercent(a.peerErrorRate) + " fail on the other instances too"
	case NotSignificant:
		reason = "the difference from the other instances could still be chance"
	case SingleClient:
		reason = "only one client identity reports enough failures; a gateway, a second identity or probes must confirm it"
	case FewClientsAffected:
		reason = "fewer than a quarter of the clients are affected"
	case ProbesRequired:
		reason = "the health contract requires failing probes too (minWeightOnErrors)"
	}
	return fmt.Sprintf("not ejected (%s): %s of requests fail, but %s", b, formatPercent(a.errorRate), reason)
}
