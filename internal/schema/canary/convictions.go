package canary

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Each caller's proxy holds a trial of its own, and a service may have thousands of those. This file decides when
// their convictions are too many for chance.

const (
	// standingTicks is how long a conviction stands after its last report. Its proxy repeats that every second.
	standingTicks = 5
	// countedTicks is how long it still counts afterwards, so that a proxy can confirm its own finding.
	countedTicks = 5 * 60
	// maxGroupConvictions limits the convictions that are kept for one group.
	maxGroupConvictions = 16
	// maxProxies limits their number, which relays state.
	maxProxies = 1_000_000
)

// Accusation sums up the convictions of a revision by its callers' proxies. It is zero if chance could explain them.
type Accusation struct {
	// Conviction is the latest one, with the requests that all of them count.
	Conviction routing.Conviction
	// Accusers has the sorted names of the workloads that have convicted the revision.
	Accusers []string
	// Corroborated is set if there are several, or if nobody else calls the service.
	Corroborated bool
	// Lapsed is set if no proxy reports its conviction any more.
	Lapsed bool
}

type reportedConviction struct {
	routing.Conviction
	reportedAt int // tick
}

// convictions holds one group's convictions, by ID.
type convictions map[uint64]reportedConviction

// trials is what is known about those of a service's callers.
type trials struct {
	convictions groups[convictions]
	rehearsals  groups[rehearsal]
	// reports counts the clients' reports in each of the latest ticks. Its index is the tick, modulo its length.
	reports [standingTicks]int
}

// AddReports counts clients that have reported requests to the service in this tick.
func (m *Monitor) AddReports(n int) {
	count := &m.trials.reports[m.ticks%standingTicks]
	*count = min(*count+n, maxProxies)
}

// AddConviction records a conviction by a proxy of the group.
func (m *Monitor) AddConviction(g Group, c routing.Conviction) {
	if m.trials.convictions == nil {
		m.trials.convictions = groups[convictions]{}
	}
	own := m.trials.convictions.findOrAdd(g)
	if *own == nil {
		*own = convictions{}
	}
	if _, known := (*own)[c.ID]; !known && len(*own) == maxGroupConvictions {
		delete(*own, own.stalest())
	}
	(*own)[c.ID] = reportedConviction{c, m.ticks}
}

func (f convictions) stalest() (id uint64) {
	return slices.MinFunc(slices.Collect(maps.Keys(f)), func(a, b uint64) int { return f[a].reportedAt - f[b].reportedAt })
}

// begin starts a tick.
func (t *trials) begin(tick int) {
	t.reports[tick%standingTicks] = 0
	maps.DeleteFunc(t.rehearsals, func(_ Group, r *rehearsal) bool { return tick-r.reportedAt > countedTicks })
	maps.DeleteFunc(t.convictions, func(_ Group, own *convictions) bool {
		maps.DeleteFunc(*own, func(_ uint64, f reportedConviction) bool { return tick-f.reportedAt > countedTicks })
		return len(*own) == 0
	})
}

// Accusation returns what callers' proxies hold against a revision, compared with its baseline.
func (m *Monitor) Accusation(revision, baseline string) (a Accusation) {
	var latest reportedConviction
	var count int
	var rescued, unrescued uint64
	for g, own := range m.trials.convictions {
		for _, f := range *own {
			if f.Revision != revision || f.Baseline != baseline {
				continue
			}
			count++
			rescued += f.Rescued
			unrescued += f.Unrescued
			a.Accusers = append(a.Accusers, string(g))
			if f.reportedAt >= latest.reportedAt {
				latest = f
			}
		}
	}
	if count < convictionsNeeded(slices.Max(m.trials.reports[:])) {
		return Accusation{}
	}
	slices.Sort(a.Accusers)
	a.Accusers = slices.Compact(a.Accusers)
	a.Conviction = latest.Conviction
	a.Conviction.Rescued, a.Conviction.Unrescued = rescued, unrescued
	a.Lapsed = m.ticks-latest.reportedAt > standingTicks
	a.Corroborated = len(a.Accusers) > 1 || !m.hasCaller(func(g Group) bool { return g != Relayed && g != Group(a.Accusers[0]) })
	return a
}

// convictionsNeeded returns the least number of convictions that so many proxies reach no more often for an innocent
// revision than one gateway convicts it. The chance of k among n is at most that of one to the power of k, times the
// ways to choose k of n.
func convictionsNeeded(proxies int) int {
	const rounding = 1 + 1e-9
	chance := 1.0
	for k := 1; ; k++ {
		chance *= float64(max(proxies-k+1, 1)) / float64(k) * routing.FalseCallerConvictions
		if chance <= routing.FalseConvictions*rounding {
			return k
		}
	}
}

// hasCaller reports whether a matching group has called the service in the last currentTicks.
func (m *Monitor) hasCaller(match func(Group) bool) bool {
	for _, callers := range m.past {
		for g, h := range callers {
			if match(g) && m.ticks-h.calledAt < currentTicks {
				return true
			}
		}
	}
	return false
}
