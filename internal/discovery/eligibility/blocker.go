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

// blocker returns the first rule that prevents ejection by outcomes.
func (l *look) blocker(c *Terms) Blocker {
	enough := l.sufficient || l.accumulated
	switch {
	case min(l.failed, l.failedLately) < c.OutByOutcomes:
		return BelowThreshold
	case l.compared && l.worse < c.Worse:
		return PeersFailToo
	case l.callersSilent || !enough:
		return TooFewResults
	case !l.compared:
		return NoPeers
	case !l.significant:
		return NotSignificant
	case !l.corroborated && !l.probesAgree(c):
		return SingleWorkload
	case !l.quorum:
		return FewReporters
	case !c.callersDecide() && !l.probesAgree(c):
		return ProbesRequired
	}
	return NotBlocked
}

// minReportedRate is the failure rate below which no ejection is expected, and so none is blocked.
const minReportedRate = 50

// Blocker returns the rule that keeps the instance in rotation although its requests fail.
func (s *State) Blocker(c *Terms, now int64) Blocker {
	l := s.look(c, now)
	if !s.Verdict.in(s.Rule) || l.callersSilent || l.failed < minReportedRate {
		return NotBlocked
	}
	return l.blocker(c)
}

func (b Blocker) describe(c *Terms, l *look) string {
	var reason string
	switch b {
	case NotBlocked:
		return ""
	case BelowThreshold:
		reason = "ejection needs a sustained " + percent(c.OutByOutcomes)
	case TooFewResults:
		reason = "there are too few results so far"
	case NoPeers:
		reason = "no other instance has results to compare with"
	case PeersFailToo:
		reason = percent(l.siblings) + " fail on the other instances too"
	case NotSignificant:
		reason = "the difference from the other instances could still be chance"
	case SingleWorkload:
		reason = "one workload identity needs confirmation by a gateway, a second identity or probes"
	case FewReporters:
		reason = "fewer than a quarter of the reporters are affected"
	case ProbesRequired:
		reason = "the health contract requires failing probes too (leastByOutcomes)"
	}
	return fmt.Sprintf("not ejected (%s): %s of requests fail, but %s", b, percent(l.failed), reason)
}
