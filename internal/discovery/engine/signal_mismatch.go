package engine

import (
	"cmp"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// unexpectedSignalWarningTicks is how long a warning lasts after a service sends a health signal that
// is not enabled. It must exceed the 10 seconds between reports of healthy traffic.
const unexpectedSignalWarningTicks = 25

// SignalMismatch is a health signal that is enabled for a service but not received, or vice versa.
type SignalMismatch struct {
	Signal string // probes, self or outcomes
	Text   string // the problem and its fix
}

// Warnings for operators, keyed by the name of the health signal.
var (
	undeclaredEvidenceText = map[string]string{
		"self":     "instances send self-reports, which are ignored because they are not enabled: set profile.self to true in the health contract",
		"outcomes": "callers report request outcomes, which are ignored because they are not enabled: set profile.outcomes to true in the health contract",
	}
	missingEvidenceText = map[string]string{
		"probes": "the service expects probes, but no results were received: start a prober that can reach the service (see `fairlead cluster probers`), or set profile.probe to false in the health contract",
		"self":   "the service expects self-reports, but none were received: make the instances send them, or set profile.self to false in the health contract",
	}
)

// noOutcomesText is shown for a service with no request results, which is normal if it is idle.
const noOutcomesText = "no requests were reported: the service is idle, or its callers do not use a gateway, resolver or agent"

// signalMismatches returns the health signals that are enabled but not received, or vice versa.
// Missing request outcomes only set noOutcomes, because the service may just be idle.
func (ls *leaderState) signalMismatches(service string) (out []SignalMismatch, noOutcomes bool) {
	declared := ls.settings.baseContract(service).Profile
	for _, signal := range ls.ingest.DisabledSignals(service, unexpectedSignalWarningTicks).Without(declared).SignalNames() {
		out = append(out, SignalMismatch{signal, undeclaredEvidenceText[signal]})
	}
	seen, longEnough := ls.eval.ReceivedSignals(service)
	if !longEnough {
		return out, false
	}
	if !ls.probes.EverHadProbers() { // probers are optional where self-reports replace them
		declared = ls.settings.effectiveContract(service).Profile
	}
	for _, signal := range declared.Without(seen).SignalNames() {
		if text := missingEvidenceText[signal]; text != "" {
			out = append(out, SignalMismatch{signal, text})
		} else {
			noOutcomes = true
		}
	}
	return out, noOutcomes
}

// SignalMismatches returns the health signals, such as probes, that are enabled for a service but not
// received, or vice versa.
func (e *Engine) SignalMismatches(service string) (out []SignalMismatch) {
	e.withLeaderState(func(t *leaderState) { out, _ = t.signalMismatches(service) })
	return out
}

// signalWarnings describes how a service's enabled health signals differ from those received.
func (ls *leaderState) signalWarnings(service string) (lines []string) {
	all, noOutcomes := ls.signalMismatches(service)
	for _, m := range all {
		lines = append(lines, m.Text)
	}
	if noOutcomes {
		lines = append(lines, noOutcomesText)
	}
	return lines
}

// describeSelfReports returns display lines for each instance's self-report, keyed by instance ID.
func (ls *leaderState) describeSelfReports(service string) map[string][]string {
	out := map[string][]string{}
	declared := map[string]eligibility.Dependency{} // by name
	for _, d := range ls.settings.effectiveContract(service).Dependencies {
		declared[d.Name] = d
	}
	for _, x := range ls.reg.ByService(service) {
		r := ls.inventory.Readiness(x.ID)
		if d := r.Detail; d != "" && r.State.Unready() {
			out[x.ID] = append(out[x.ID], "not ready: "+d)
		}
		for _, d := range r.SelfReport.Dependencies {
			line := fmt.Sprintf("self-report: %s degraded by %d.%d%%", d.Name, d.Degraded/10, d.Degraded%10)
			if d.Detail != "" {
				line += fmt.Sprintf(" (%s)", d.Detail)
			}
			if c, ok := declared[d.Name]; ok {
				line += fmt.Sprintf("; configured effect: %s", cmp.Or(c.Effect, eligibility.EffectWeight))
			} else {
				line += "; ignored because the health contract does not declare it"
			}
			out[x.ID] = append(out[x.ID], line)
		}
	}
	return out
}
