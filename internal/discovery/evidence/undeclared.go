package evidence

import "github.com/fairlead-platform/fairlead/internal/discovery/eligibility"

// Undeclared are the classes that came of a service in the last ticks, and that its
// profile does not name. Probes are none of them: nobody is told to look at what is
// not to be probed.
func (in *Ingest) Undeclared(name string, ticks int) (p eligibility.Profile) {
	in.mu.Lock()
	defer in.mu.Unlock()
	s := in.services[name]
	if s == nil {
		return p
	}
	lately := func(at int64) bool { return at != 0 && in.tick-at <= int64(ticks) }
	return eligibility.Profile{Self: lately(s.undeclared.self), Outcomes: lately(s.undeclared.outcomes)}
}
