package evidence

import "github.com/fairlead-platform/fairlead/internal/discovery/eligibility"

// Undeclared returns the signals received for a service within the given number of ticks that are not
// in its profile. This never includes probes, which run only if declared.
func (in *Ingest) Undeclared(name string, ticks int) (p eligibility.Profile) {
	in.mu.Lock()
	defer in.mu.Unlock()
	s := in.services[name]
	if s == nil {
		return p
	}
	recent := func(at int64) bool { return at != 0 && in.tick-at <= int64(ticks) }
	return eligibility.Profile{Self: recent(s.undeclared.self), Outcomes: recent(s.undeclared.outcomes)}
}
