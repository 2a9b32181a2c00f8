package canary

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

const (
	// maxIdleTicks is how long a comparison or watch lasts when its result is not requested.
	maxIdleTicks = 5 * 60
	// Every agingTicks, a history that is growing and has over agingRequests is halved. It therefore covers
	// the last minutes in which the revision had traffic.
	agingTicks, agingRequests = 60, 1000
	// maxIdleAgings is how many times agingTicks the history of an idle revision is kept.
	maxIdleAgings = 30
	// maxIdleRevisions limits the idle revisions with a history, so that memory does not depend on the rate of deploys.
	maxIdleRevisions = 32
)

// history holds one group's recent requests to one revision.
type history struct {
	sample
	idle     int // agings since the last request
	calledAt int // the tick of the last request
}

// Monitor analyzes the revisions of one service. Without a rollout, it only sums recent requests. The zero
// value is ready to use. It is not safe for concurrent use.
type Monitor struct {
	// HTTP is set if the service answers with HTTP statuses, which some clients do not report in full.
	HTTP bool

	past   map[string]groups[history] // by revision
	ticks  int
	recent recent
	trials trials

	// The history that was used last. Consecutive rows of a report usually share it.
	last         *history
	lastRevision string
	lastGroup    Group

	comparison *comparison
	comparedAt int               // the tick of the last request for its result
	watches    map[string]*watch // by revision

	routes     map[string]*Monitor // by name
	strictness float64             // raises the thresholds of a route's monitor
}

// Add records a group's requests to a revision.
func (m *Monitor) Add(revision string, g Group, c Counts) {
	m.AddBreakdown(revision, g, c)
	if c.Route == "" {
		m.recent.add(c)
	} else {
		m = m.routes[c.Route]
	}
	if m != nil && m.watches[revision] != nil {
		m.watches[revision].total.add(c)
	}
}

// AddBreakdown is like Add, for requests that are also added as part of [Relayed].
func (m *Monitor) AddBreakdown(revision string, g Group, c Counts) {
	if c.empty() {
		return
	}
	if c.Route != "" {
		if m = m.route(c.Route); m == nil {
			return
		}
	}
	h := m.historyOf(revision, g)
	h.add(c)
	h.idle, h.calledAt = 0, m.ticks
	if m.comparison != nil && g != Relayed {
		m.addToComparison(revision, g, c)
	}
	if w := m.watches[revision]; w != nil {
		watched := w.groups.findOrAdd(g)
		watched.calledAt, watched.strictness = m.ticks, m.strictness
		watched.window.add(c)
		watched.silence.addRevision(c)
	}
}

func (m *Monitor) historyOf(revision string, g Group) *history {
	if m.last != nil && revision == m.lastRevision && g == m.lastGroup {
		return m.last
	}
	if m.past == nil {
		m.past = map[string]groups[history]{}
	}
	if m.past[revision] == nil {
		m.past[revision] = groups[history]{}
	}
	m.last, m.lastRevision, m.lastGroup = m.past[revision].findOrAdd(g), revision, g
	return m.last
}

// addToComparison holds the requests of a service with routes, and of each route, until they are pooled.
func (m *Monitor) addToComparison(revision string, g Group, c Counts) {
	if len(m.routes) > 0 || c.Route != "" {
		m.comparison.hold(revision, g, c)
	}
	if len(m.routes) == 0 {
		m.comparison.add(revision, g, c)
	}
}

// Active reports whether a comparison or watch is running.
func (m *Monitor) Active() bool { return m.comparison != nil || len(m.watches) > 0 }

// Tick ends a second and evaluates its requests. Of slow, only Disabled and the floor apply.
func (m *Monitor) Tick(slow view.SlowThreshold) {
	m.ticks++
	m.recent.tick()
	m.trials.begin(m.ticks)
	if m.ticks-m.comparedAt > maxIdleTicks {
		m.comparison = nil
	}
	maps.DeleteFunc(m.watches, func(_ string, w *watch) bool { return m.ticks-w.askedAt > maxIdleTicks })
	for _, r := range m.routes {
		r.HTTP = m.HTTP
		r.Tick(slow)
	}
	if m.comparison != nil {
		if len(m.routes) > 0 {
			m.comparison.pool(m.routes)
		}
		m.comparison.tick(firstSlowBucket(slow), m.HTTP)
	}
	for _, w := range m.watches {
		w.tick(m.past[w.baseline], firstSlowBucket(slow))
	}
	if m.ticks%agingTicks == 0 {
		m.age()
	}
}

// firstSlowBucket returns the first bucket that is entirely above the floor, or buckets if there is none.
func firstSlowBucket(slow view.SlowThreshold) int {
	i := 1
	for i < buckets && (slow.Disabled || lowerBounds[i] < slow.Floor()) {
		i++
	}
	return i
}

func (m *Monitor) age() {
	m.last = nil
	maps.DeleteFunc(m.routes, func(_ string, r *Monitor) bool { return len(r.past) == 0 })
	watches := slices.Collect(maps.Values(m.watches))
	idleSince := map[string]int{} // tick, by revision
	for revision, past := range m.past {
		if slices.ContainsFunc(watches, func(w *watch) bool { return w.baseline == revision }) {
			continue
		}
		calledAt := 0
		maps.DeleteFunc(past, func(_ Group, h *history) bool {
			calledAt = max(calledAt, h.calledAt)
			if h.idle == 0 && h.size() > agingRequests {
				h.halve()
			}
			h.idle++
			return h.idle > maxIdleAgings
		})
		if len(past) == 0 {
			delete(m.past, revision)
		} else if calledAt < m.ticks-agingTicks {
			idleSince[revision] = calledAt
		}
	}
	idle := slices.SortedFunc(maps.Keys(idleSince), func(a, b string) int { return idleSince[b] - idleSince[a] })
	for _, revision := range idle[min(len(idle), maxIdleRevisions):] {
		delete(m.past, revision)
	}
}

// Compare returns the state of a comparison. A new key starts one, and ends the previous one.
func (m *Monitor) Compare(key Key, o Options) Result {
	w := m.watches[key.Revision]
	if m.comparison == nil || m.comparison.key != key {
		m.comparison = newComparison(key, m.past, w, m.ticks)
		if w == nil || !w.raised { // a suspicion has already singled the route out
			m.comparison.strictness = m.strictness
		}
	}
	if w != nil && w.raised {
		w.check = m.comparison
	}
	m.comparison.options, m.comparedAt = o, m.ticks
	return m.withRoutes(m.comparison.current(), key, o)
}

// Suspect reports whether a revision seems worse than its baseline was before it lost its traffic. The first
// call starts a watch; several revisions can have one. Only [Monitor.Compare] can confirm a suspicion, and
// calling it clears the suspicion unless both revisions are failing or a workload still dissents. Of o, only
// WarmingUp and Round apply.
func (m *Monitor) Suspect(revision, baseline string, o Options) Suspicion {
	w := m.watches[revision]
	if w == nil || w.baseline != baseline || w.round != o.Round {
		if m.watches == nil {
			m.watches = map[string]*watch{}
		}
		w = &watch{baseline: baseline, round: o.Round, groups: groups[groupWatch]{}}
		m.watches[revision] = w
	}
	w.warmingUp, w.askedAt = o.WarmingUp, m.ticks
	past := sum(m.past[baseline])
	return m.suspectRoutes(Suspicion{Kind: w.suspicion(), Revision: w.total.summary(), Baseline: past.summary()}, revision, baseline, o)
}

func sum(all groups[history]) (past sample) {
	for _, h := range all {
		past.merge(&h.sample)
	}
	return past
}
