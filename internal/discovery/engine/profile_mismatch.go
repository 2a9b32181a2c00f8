package engine

import (
	"cmp"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// recentEvidenceTicks is how long a warning lasts after a service sends a health signal that its
// contract does not enable. It must exceed the 10 ticks between reports of healthy traffic.
const recentEvidenceTicks = 25

// ProfileMismatch is a health signal that a service declares but does not send, or sends but does not
// declare.
type ProfileMismatch struct {
	Class string // probes, self or outcomes
	Text  string // the problem and its fix
}

// Mismatch descriptions, keyed by evidence class.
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
const noOutcomesText = "outcomes: none received; the service is idle, or its callers do not use a gateway, resolver or agent"

// profileMismatches returns the health signals that a service declares but does not send, or vice
// versa. noOutcomes is true if it declares request outcomes and none were ever received.
func (t *term) profileMismatches(name string) (out []ProfileMismatch, noOutcomes bool) {
	declared := t.settings.declared(name).Profile
	for _, class := range t.ingest.Undeclared(name, recentEvidenceTicks).Without(declared).Signals() {
		out = append(out, ProfileMismatch{class, undeclaredEvidenceText[class]})
	}
	seen, longEnough := t.eval.ReceivedSignals(name)
	if !longEnough {
		return out, false
	}
	for _, class := range declared.Without(seen).Signals() {
		if text := missingEvidenceText[class]; text != "" {
			out = append(out, ProfileMismatch{class, text})
		} else {
			noOutcomes = true
		}
	}
	return out, noOutcomes
}

// CapabilityMismatches returns the signals that a service declares but does not send, or vice versa.
func (e *Engine) CapabilityMismatches(name string) (out []ProfileMismatch) {
	e.withTerm(func(t *term) { out, _ = t.profileMismatches(name) })
	return out
}

// profileFindings describes how a service's declared health signals differ from those received.
func (t *term) profileFindings(name string) (lines []string) {
	all, noOutcomes := t.profileMismatches(name)
	for _, m := range all {
		lines = append(lines, m.Text)
	}
	if noOutcomes {
		lines = append(lines, noOutcomesText)
	}
	return lines
}

// describeSelfReports returns display lines for each instance's self-report, keyed by instance ID.
func (t *term) describeSelfReports(name string) map[string][]string {
	out := map[string][]string{}
	declared := map[string]eligibility.Dependency{} // by name
	for _, d := range t.settings.effective(name).Dependencies {
		declared[d.Name] = d
	}
	for _, x := range t.reg.ByService(name) {
		r := t.inventory.Readiness(x.ID)
		if d := r.Detail; d != "" && r.State == fleet.InstanceStarting {
			out[x.ID] = append(out[x.ID], "self: host reports: "+d)
		}
		for _, d := range r.SelfReport.Dependencies {
			line := fmt.Sprintf("self: %s degraded by %d.%d%%", d.Name, d.Degraded/10, d.Degraded%10)
			if d.Detail != "" {
				line += fmt.Sprintf(" (%s)", d.Detail)
			}
			if c, ok := declared[d.Name]; ok {
				line += fmt.Sprintf("; effect %s", cmp.Or(c.Effect, eligibility.Weight))
			} else {
				line += "; ignored because the health contract does not declare it"
			}
			out[x.ID] = append(out[x.ID], line)
		}
	}
	return out
}
