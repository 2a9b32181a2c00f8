package engine

import (
	"cmp"
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// lately is for how many ticks evidence that a profile does not name is spoken of:
// clean running is told once in ten.
const lately = 25

// Misfit is a class of evidence by which a service's capability profile does not
// fit what comes.
type Misfit struct {
	Class string // probes, self or outcomes
	Text  string // what is found, and what to do
}

// What is found :: class → words
var (
	surplus = map[string]string{
		"self":     "the instances report on themselves, and the service's profile does not name that, so it counts for nothing: set profile.self to true in its health contract",
		"outcomes": "callers report what becomes of their calls, and the service's profile does not name that, so it counts for nothing: set profile.outcomes to true in its health contract",
	}
	missing = map[string]string{
		"probes": "the service's profile names probes, and none ever came: start a prober in reach of it (`fairlead cluster probers` lists those there are), or set profile.probe to false in its health contract",
		"self":   "the service's profile names what its instances say of themselves, and they never said anything: have them report, or set profile.self to false in its health contract",
	}
)

// uncalled is no misfit: a service that nobody calls looks the same.
const uncalled = "outcomes: nobody calls the service, or who does reports nothing (gateways, resolvers and agents do)"

// misfits of a service, and whether no outcome ever came that could have.
func (t *term) misfits(name string) (out []Misfit, quiet bool) {
	declared := t.settings.declared(name).Profile
	for _, class := range t.ingest.Undeclared(name, lately).Without(declared).Classes() {
		out = append(out, Misfit{class, surplus[class]})
	}
	ever, long := t.eval.Ever(name)
	if !long {
		return out, false
	}
	for _, class := range declared.Without(ever).Classes() {
		if text := missing[class]; text != "" {
			out = append(out, Misfit{class, text})
		} else {
			quiet = true
		}
	}
	return out, quiet
}

// Misfits of a service's capability profile.
func (p *Plane) Misfits(name string) (out []Misfit) {
	p.locked(func(t *term) { out, _ = t.misfits(name) })
	return out
}

// findings are the same in lines for each instance.
func (t *term) findings(name string) (lines []string) {
	all, quiet := t.misfits(name)
	for _, m := range all {
		lines = append(lines, m.Text)
	}
	if quiet {
		lines = append(lines, uncalled)
	}
	return lines
}

// said is what a service's instances say of their dependencies, for people:
// :: instance → lines.
func (t *term) said(name string) map[string][]string {
	out := map[string][]string{}
	declared := map[string]eligibility.Dependency{} // :: name → as the contract has it
	for _, d := range t.settings.effective(name).Dependencies {
		declared[d.Name] = d
	}
	for _, x := range t.reg.Of(name) {
		r := t.inventory.Readiness(x.ID)
		if d := r.Detail; d != "" && r.State == workload.InstanceStarting {
			out[x.ID] = append(out[x.ID], "self: its host says: "+d)
		}
		for _, d := range r.SelfReport.Dependencies {
			line := fmt.Sprintf("self: %s degraded by %d.%d%%", d.Name, d.Degraded/10, d.Degraded%10)
			if d.Detail != "" {
				line += fmt.Sprintf(" (%s)", d.Detail)
			}
			if c, is := declared[d.Name]; is {
				line += fmt.Sprintf("; authority %s", cmp.Or(c.Authority, eligibility.Weight))
			} else {
				line += "; not declared in the contract, so it counts for nothing"
			}
			out[x.ID] = append(out[x.ID], line)
		}
	}
	return out
}
