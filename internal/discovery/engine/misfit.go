package engine

import "github.com/fairlead-platform/fairlead/internal/discovery/eligibility"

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

// profile is what a service's contract declares that its runtime can supply.
func (t *term) profile(name string) eligibility.Profile {
	if t.external(name) {
		return eligibility.Profile{Outcomes: true}
	}
	if c, declared := t.contracts[name]; declared {
		return c.Profile
	}
	return DefaultContract().Profile
}

// misfits of a service, and whether no outcome ever came that could have.
func (t *term) misfits(name string) (out []Misfit, quiet bool) {
	declared := t.profile(name)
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
func (p *Plane) Misfits(name string) []Misfit {
	t := p.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	out, _ := t.misfits(name)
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
