package canary

// RehearsalState says how far the proxies of a service's callers have got with trying a new revision.
type RehearsalState uint8

const (
	RehearsalsOver    RehearsalState = iota // or the service has no caller
	RehearsalsAwaited                       // a recent caller has not reported one, and may have no proxy that rehearses
	RehearsalsRunning
)

// runningTicks is how long a rehearsal counts as running after its last report. Its proxy repeats that every second.
const runningTicks = 3

// rehearsal is what the proxies of one group have last reported.
type rehearsal struct {
	revision                 string
	reportedAt, runningUntil int // ticks
}

// AddRehearsal records the report of one of the group's proxies.
func (m *Monitor) AddRehearsal(g Group, revision string, finished bool) {
	if m.trials.rehearsals == nil {
		m.trials.rehearsals = groups[rehearsal]{}
	}
	r := m.trials.rehearsals.findOrAdd(g)
	if r.revision != revision {
		*r = rehearsal{revision: revision}
	}
	r.reportedAt = m.ticks
	if !finished {
		r.runningUntil = m.ticks + runningTicks
	}
}

// Rehearsals returns the state of the callers' rehearsals of a revision.
func (m *Monitor) Rehearsals(revision string) RehearsalState {
	reported := map[Group]bool{}
	for g, r := range m.trials.rehearsals {
		reported[g] = r.revision == revision
		if reported[g] && m.ticks < r.runningUntil {
			return RehearsalsRunning
		}
	}
	if m.hasCaller(func(g Group) bool { return g.isWorkload() && !reported[g] }) {
		return RehearsalsAwaited
	}
	return RehearsalsOver
}
