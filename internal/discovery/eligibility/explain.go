package eligibility

import (
	"cmp"
	"fmt"
	"strings"
	"time"
)

// Explanation describes a verdict to an operator.
type Explanation struct {
	Reason    string          // the rule's description, with numbers
	Signals   []string        // one line each for probes, self-reports, outcomes and any slow responses
	Next      string          // what would change the verdict
	Blocker   EjectionBlocker // why the instance is not ejected despite failing requests; may be empty
	SlowStart string          // slow start progress as text; may be empty
	Summary   EvidenceSummary
}

// EvidenceSummary holds the numbers behind a verdict. PeerErrors is the other instances' error rate.
type EvidenceSummary struct {
	// Seconds since the last sample of each signal, or -1 if there is none.
	ProbeAge, SelfAge, OutcomeAge     int64
	ProbeFailures, Errors, PeerErrors Permille
	SelfReady                         bool
	Requests                          uint64
	Reporters, FailingReporters       int
	// The median latency here and on the other instances. They are set while most requests are slow.
	Latency, PeerLatency time.Duration `json:",omitempty"`
	LatencySamples       uint32        `json:",omitempty"`
}

func (s *State) summarizeEvidence(a *assessment, nowTick int64) EvidenceSummary {
	age := func(at int64) int64 {
		if at == 0 {
			return -1
		}
		return nowTick - at
	}
	out := EvidenceSummary{
		ProbeAge: age(s.Probes.Last), SelfAge: age(s.Self.At), OutcomeAge: age(s.Outcomes.Last),
		ProbeFailures: a.probeFailureRate, Errors: a.errorRate, PeerErrors: a.peerErrorRate, SelfReady: s.Self.Ready,
		Requests: uint64(a.recentRequests), Reporters: a.reporters.Count(), FailingReporters: a.failingReporters.Count(),
	}
	if l := &a.latency; l.mostlySlow {
		out.Latency, out.PeerLatency, out.LatencySamples = l.median, l.peerMedian, l.samples
	}
	if a.usesFailureRun {
		out.Requests = s.Outcomes.Episode.Results
	}
	return out
}

// Explain returns the explanation of the current verdict at nowTick.
func (s *State) Explain(c *Params, nowTick int64) Explanation {
	nowTick = max(nowTick, s.EvaluatedAt) // an early ejection is dated at the tick in progress
	a := s.assess(c, nowTick)
	reason, blocker := s.describeRule(c, &a, nowTick), s.EjectionBlocker(c, nowTick)
	switch {
	case blocker != NotBlocked && s.Rule == Serving:
		reason = blocker.describe(c, &a)
	case blocker != NotBlocked:
		reason += "; " + blocker.describe(c, &a)
	}
	switch {
	case s.Rule == ClientConnectionRefused:
		reason += s.Outcomes.RefusalSources.Attribution()
	case blocker != NotBlocked || s.ejectedByOutcomes() || s.Rule == FailingProbes:
		if s.Outcomes.Episode != nil {
			reason += s.Outcomes.Episode.Sources.Attribution()
		}
	}
	if routes := strings.Join(s.describeRoutes(c, nowTick), "; "); routes != "" && s.Rule == Serving && blocker == NotBlocked {
		reason = routes + "; serves other requests"
	} else if routes != "" {
		reason += "; " + routes
	}
	summary := s.summarizeEvidence(&a, nowTick)
	out := Explanation{
		Reason: reason, Blocker: blocker, Summary: summary,
		Signals: []string{
			s.Probes.describe(c, &a, nowTick), s.Self.describe(c, &a, nowTick),
			s.Outcomes.describe(c, &a, summary.Requests, nowTick),
		},
	}
	if line := s.describeLatency(&a.latency); line != "" {
		out.Signals = append(out.Signals, line)
	}
	out.Next = s.describeNextChange(c, &out, nowTick)
	return out
}

// describeRule returns the reason for the current verdict as text, with the relevant numbers.
func (s *State) describeRule(c *Params, a *assessment, nowTick int64) string {
	switch s.Rule {
	case FailingRequests, ElevatedErrors:
		return fmt.Sprintf("%s (%s here, %s elsewhere)", s.Rule.Description(), formatPercent(a.errorRate), formatPercent(a.peerErrorRate))
	case FailingProbes, ProbesOverruled, FailingProbesOnly:
		return fmt.Sprintf("%s (%s of probes failed, threshold %s)", s.Rule.Description(),
			formatPercent(a.probeFailureRate), formatPercent(c.ProbeFailureThreshold))
	case Slow, PersistentlySlow:
		if a.latency.mostlySlow {
			return "slow: " + s.Latency.Run.describe(&a.latency)
		}
	case Quarantined:
		return fmt.Sprintf("%s (more than %d changes in %d minutes); quarantine ends in %d s", s.Rule.Description(),
			flapLimit-1, FlapWindow/60, max(s.Quarantine.Until-nowTick, 0))
	case DependencyDegraded:
		if i := int(s.Self.WorstIndex); i < len(c.Dependencies) {
			return fmt.Sprintf("weight reduced because the instance reports dependency %s as %s degraded", c.Dependencies[i].Name, formatPercent(s.Self.Worst))
		}
	case ProbeConnectionRefused, ProbersDisagree:
		return s.Rule.Description() + ": " + s.Probes.describeLatest(c, nowTick)
	}
	return s.Rule.Description()
}

// describeLatest lists each prober's latest result.
func (p *ProbeState) describeLatest(c *Params, nowTick int64) (line string) {
	for _, x := range p.Slots {
		if x.At == 0 {
			continue
		}
		if line != "" {
			line += "; "
		}
		result := x.Result.String()
		if x.Result == Good {
			result = "passed"
		}
		line += fmt.Sprintf("last probe from %s %s %d s ago", c.proberName(x.Prober), result, nowTick-x.At)
	}
	return line
}

func (p *ProbeState) describe(c *Params, a *assessment, nowTick int64) string {
	switch {
	case !c.Profile.Probe:
		return "probes: disabled in the health contract"
	case p.Last == 0 && p.LastSuspect == 0:
		return "probes: none yet"
	case p.LastSuspect == nowTick || p.LastSuspect > p.Last:
		return "probes: failing, but so are most of this prober's targets; waiting for confirmation by another prober or by requests"
	case a.probesStale:
		return fmt.Sprintf("probes: no results for %d s", nowTick-p.Last)
	}
	return fmt.Sprintf("probes: %s failed; %s", formatPercent(a.probeFailureRate), p.describeLatest(c, nowTick))
}

func (p *Params) proberName(prober uint32) string {
	if p.ProberName != nil {
		if name := p.ProberName(prober); name != "" {
			return name
		}
	}
	return fmt.Sprintf("prober %d", prober)
}

// HasEnoughTraffic reports whether the instance serves enough requests to judge it without probes.
func (s *State) HasEnoughTraffic(c *Params, nowTick int64) bool {
	if !c.Profile.Outcomes {
		return false
	}
	a := s.assess(c, nowTick)
	return a.enoughTraffic
}

func (s *SelfReportState) describe(c *Params, a *assessment, nowTick int64) string {
	switch {
	case !c.Profile.Self:
		return "self-report: disabled in the health contract"
	case s.At == 0:
		return "self-report: none yet"
	case a.selfStale:
		return fmt.Sprintf("self-report: none for %d s", nowTick-s.At)
	case s.Draining:
		return "self-report: draining"
	case !s.Ready:
		return "readiness: not ready (from the readiness check or the instance's own report)"
	case s.Worst > 0 && int(s.WorstIndex) < len(c.Dependencies):
		return fmt.Sprintf("self-report: ready; dependency %s is %s degraded", c.Dependencies[s.WorstIndex].Name, formatPercent(s.Worst))
	}
	return "self-report: ready"
}

func (o *OutcomeState) describe(c *Params, a *assessment, requests uint64, nowTick int64) string {
	switch {
	case !c.Profile.Outcomes:
		return "requests: disabled in the health contract"
	case o.Last == 0:
		return "requests: none reported yet" + o.describeCallerFault(nowTick)
	case a.outcomesStale:
		return fmt.Sprintf("requests: no results for %d s", nowTick-o.Last) + o.describeCallerFault(nowTick)
	}
	line := fmt.Sprintf("requests: %s of about %d requests failed", formatPercent(a.errorRate), requests)
	switch requests {
	case 0:
		return fmt.Sprintf("requests: none recently; %s of earlier requests failed", formatPercent(a.errorRate)) +
			o.describeCallerFault(nowTick)
	case 1:
		line = fmt.Sprintf("requests: 1 recent request, error rate %s", formatPercent(a.errorRate))
	}
	if a.hasPeerRate {
		line += fmt.Sprintf(" (%s on the other instances)", formatPercent(a.peerErrorRate))
	} else {
		line += " (no other instance to compare with)"
	}
	line += fmt.Sprintf("; %d of %d clients see more failures on this instance", a.failingReporters.Count(), a.reporters.Count())
	if n := a.unanswered; n > 0 {
		line += fmt.Sprintf("; %d requests were abandoned because this instance sent no data for seconds while others responded", n)
	}
	if a.hasPeerRate && a.enoughTraffic && a.errorRate >= c.ErrorRateThreshold && a.excessRate < c.OutlierMargin {
		line += "; the other instances fail at a similar rate: check the release, shared dependencies and clients"
	}
	if !a.enoughTraffic && !a.usesFailureRun {
		line += fmt.Sprintf("; too few requests to assess health (%d needed)", c.MinRequestVolume)
	}
	return line + o.describeCallerFault(nowTick)
}

// describeCallerFault returns a note on recent failures that were blamed on the callers, or "".
func (o *OutcomeState) describeCallerFault(nowTick int64) string {
	x := o.CallerFault
	if x == nil || nowTick-x.At > windowSeconds {
		return ""
	}
	return fmt.Sprintf("; ignoring callers in %s, which fail on all instances while other callers succeed "+
		"(%d of their last %d requests to this instance failed)",
		x.Name(), x.Failed, x.Results)
}

// Name returns the display name of the callers, such as "zone a".
func (f CallerFault) Name() string {
	if f.Revision {
		return "revision " + f.Caller
	}
	return "zone " + f.Caller
}

// describeNextChange returns what would change the verdict or weight, as text for an operator. During
// slow start, it also copies the progress to out.SlowStart.
func (s *State) describeNextChange(c *Params, out *Explanation, nowTick int64) string {
	switch {
	case s.Rule == Exited:
		return "does not return to rotation: a restarted process registers as a new instance"
	case s.Rule == LeaseExpired:
		return "returns when its lease is renewed" + s.Saved.describeReturnCondition() +
			"; is deregistered if its port refuses connections"
	case s.Rule == AddressUnconfirmed:
		return "returns when its source lists it again" + s.Saved.describeReturnCondition() + "; run `fairlead get sources`"
	case s.Rule == OperatorEjected:
		return "returns when the operator's override expires or is removed" + s.Saved.describeReturnCondition()
	case s.Rule == Standby:
		return "enters rotation as soon as it is ready"
	case s.Rule.IsStarting():
		return "enters rotation after its first successful health check; enabled signals: " + strings.Join(c.Profile.SignalNames(), ", ")
	case s.Rule == PersistentlySlow:
		return fmt.Sprintf("receives limited traffic in %d s, to test whether it is still slow",
			max(cmp.Or(s.HealthySince, nowTick)+s.recoveryPeriod(c)-nowTick, 0))
	case s.Rule == Slow && c.outcomesCanEject():
		return fmt.Sprintf("returns to full weight after %d s of requests at normal latency, or is ejected if it stays slow for %d s",
			SlowRunRecovery, slowEjectionDelay)
	case s.Rule == Slow:
		return fmt.Sprintf("returns to full weight after %d s of requests at normal latency; minWeightOnErrors prevents its ejection", SlowRunRecovery)
	case s.Verdict == Ineligible && s.HealthySince == 0:
		return fmt.Sprintf("returns to rotation after %d s without failures", c.RecoveryPeriod)
	case s.Verdict == Ineligible:
		return fmt.Sprintf("returns to rotation after another %d s without failures", max(s.HealthySince+int64(c.RecoveryPeriod), s.Quarantine.Until)-nowTick)
	case s.Rule == HalfOpen:
		return fmt.Sprintf("recovers after %d successful requests (%d so far) without failing more than its peers, "+
			"or %d s without requests to the service", halfOpenSuccesses, s.HalfOpenOK, s.Outcomes.halfOpenIdleTimeout())
	case s.Verdict == Unknown:
		return "is reevaluated on the next probe, self-report or request result"
	case !s.SlowStartDone(c):
		out.SlowStart = fmt.Sprintf("at %s of full weight, step %d of %d", formatPercent(s.SlowStartWeight(c)), s.Step+1, len(c.steps))
		return "slow start: " + out.SlowStart
	}
	line := fmt.Sprintf("is ejected if over %s of probes fail, or if %s of requests fail and that is %g percentage points above the other instances",
		formatPercent(c.ProbeFailureThreshold), formatPercent(c.ErrorRateThreshold), float64(c.OutlierMargin)/10)
	if !c.probesCanEject() || !c.outcomesCanEject() {
		line += "; the health contract requires failing " + map[bool]string{true: "requests", false: "probes"}[c.outcomesCanEject()] + " for any ejection"
	}
	return line
}

// describeReturnCondition returns what an instance with this verdict must do to enter rotation, as a
// clause such as " and it passes its first health check". It returns "" for a healthy instance.
func (d Decision) describeReturnCondition() string {
	switch {
	case d.Rule.IsStarting():
		return " and it passes its first health check"
	case d.Rule == Standby:
		return " and it is ready"
	case d.Verdict == Ineligible:
		return fmt.Sprintf(" and it recovers from its earlier ejection (%s: %s)", d.Rule, d.Rule.Description())
	}
	return ""
}

func formatPercent(p Permille) string {
	return fmt.Sprintf("%g%%", float64(p)/10)
}
