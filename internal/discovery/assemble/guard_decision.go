package assemble

import (
	"cmp"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// Decision is an operator's answer to whether to eject unhealthy instances when few would remain.
type Decision string

const (
	Undecided Decision = ""
	// Accepted removes the unhealthy instances from rotation.
	Accepted Decision = "accepted"
	// Declined keeps the unhealthy instances in rotation.
	Declined Decision = "declined"
)

// TrippedGuard describes a zone, or a pool of small zones, in which too few of a request group's
// instances are healthy, so that the fraction guard has activated (tripped).
type TrippedGuard struct {
	view.ZoneStatus
	// Served is the number of endpoints that still receive traffic.
	Served   int
	Decision Decision
	// Retained lists the instances in rotation before the trip, sorted. It is set only in hold mode.
	Retained []string
	// Covers lists the instances whose ejection an Accepted decision allows, sorted. Empty means all.
	Covers []string
}

// TrippedGuards returns the zones that have too few healthy instances, sorted by group and zone.
func (a *Assembler) TrippedGuards() (all []TrippedGuard) {
	for _, m := range a.last {
		if !m.tripped {
			continue
		}
		g := TrippedGuard{ZoneStatus: m.mark, Served: m.numServed}
		if a.Policy.Mode == HoldForOperator {
			g.Decision, g.Retained = m.decision, slices.Sorted(maps.Keys(m.served))
			g.Covers = slices.Sorted(maps.Keys(m.covers))
		}
		all = append(all, g)
	}
	slices.SortFunc(all, func(x, y TrippedGuard) int { return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.Zone, y.Zone)) })
	return all
}

// updateTripCounts refreshes the instance counts saved for a zone with too few healthy instances.
func (a *Assembler) updateTripCounts(status view.ZoneStatus) {
	at := poolKey{status.Group, status.Zone}
	m := a.last[at]
	if m.mark = status; !status.DegradedConfidence { // only healthy instances are served
		m.numServed = status.InRotation
	}
	a.last[at] = m
}

// Decide accepts or declines the ejections that await approval in a request group and zone, and
// returns false if there are none. The decision lasts until the guard resets, and moves with a zone
// that joins or leaves the pool of small zones.
func (a *Assembler) Decide(group, zone string, d Decision) bool {
	at := poolKey{group, zone}
	m := a.last[at]
	if !m.tripped || a.Policy.Mode != HoldForOperator {
		return false
	}
	m.decision, m.covers = d, nil
	a.last[at] = m
	return true
}

// Restore loads what an earlier leader saved about a zone with too few healthy instances.
func (a *Assembler) Restore(g TrippedGuard) {
	m := guardState{tripped: true, served: make(map[string]bool, len(g.Retained)), decision: g.Decision, mark: g.ZoneStatus, numServed: g.Served}
	for _, id := range g.Retained {
		m.served[id] = true
	}
	for _, id := range g.Covers {
		if m.covers == nil {
			m.covers = map[string]bool{}
		}
		m.covers[id] = true
	}
	if a.last == nil {
		a.last = map[poolKey]guardState{}
	}
	a.last[poolKey{g.Group, g.Zone}] = m
}
