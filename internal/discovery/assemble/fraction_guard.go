package assemble

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// GuardMode selects what the fraction guard does when too few instances are healthy.
type GuardMode string

const (
	// ServeAll, the default, ignores health: all counted instances get equal weight, and the zone is
	// marked as degraded.
	ServeAll GuardMode = "serve-all"
	// HoldForOperator retains the instances that were in rotation when the guard tripped, until an
	// operator decides. See [Assembler.Decide].
	HoldForOperator GuardMode = "hold"
	// Honor ejects unhealthy instances even if none remain.
	Honor GuardMode = "honor"
)

// GuardPolicy is a service's minimum healthy fraction.
type GuardPolicy struct {
	// Fraction applies per request group and zone, in thousandths. Zero means 500.
	Fraction int       `json:"fraction,omitempty"`
	Mode     GuardMode `json:"mode,omitempty"` // empty means serve-all
}

const (
	// recoveryMargin is how far above the fraction a tripped guard resets, in thousandths. It prevents
	// flapping.
	recoveryMargin = 100
	minZoneSize    = 3 // zones with fewer counted instances share a pool
)

// applyGuard selects the instances of g that receive traffic. If too few are healthy, the policy may
// keep unhealthy ones. It saves the result in states, and notes in out if such a shortage began or
// ended. It runs after all health verdicts, so no scoring bug can bypass it.
func (a *Assembler) applyGuard(g *pool, members []Member, out *Assembly, states map[poolKey]guardState) view.ZoneStatus {
	mark := view.ZoneStatus{Group: g.group, Zone: g.zone}
	counted, in := make([]int32, 0, len(g.members)), make([]int32, 0, len(g.members))
	for _, i := range g.members {
		m := &members[i]
		if !m.counted() {
			continue
		}
		counted = append(counted, i)
		if m.Verdict.InRotation() {
			in = append(in, i)
		}
	}
	mark.Counted, mark.InRotation = len(counted), len(in)
	g.served = in
	prev := a.previousState(g, members)
	if !a.trips(len(in), len(counted), prev.tripped) {
		if prev.tripped {
			out.Untripped = append(out.Untripped, mark)
		}
		states[g.poolKey] = a.untrippedState(g, members, in)
		return mark
	}
	holdMode := a.Policy.Mode == HoldForOperator
	honored := a.Policy.Mode == Honor || holdMode && prev.decision == Accepted
	mark.DegradedConfidence = !honored
	if !prev.tripped {
		out.Tripped = append(out.Tripped, mark)
	}
	prev.tripped = true
	switch {
	case honored:
	case holdMode:
		if prev.served == nil { // the previous rotation is unknown, so retain all
			prev.served = idsOf(members, counted)
		}
		g.served = slices.DeleteFunc(counted, func(i int32) bool { return !prev.served[members[i].ID] && !members[i].Verdict.InRotation() })
	default:
		g.served = counted
	}
	prev.mark, prev.numServed, prev.pooled = mark, len(g.served), a.pooledZones(g, members)
	states[g.poolKey] = prev
	return mark
}

// guardState remembers whether a pool (a zone, or merged small zones) has too few healthy instances,
// and what an operator decided about ejecting the unhealthy ones.
type guardState struct {
	tripped   bool            // too few instances are healthy
	served    map[string]bool // HoldForOperator: IDs in rotation before that; nil if unknown
	decision  Decision
	covers    map[string]bool // IDs whose ejection was accepted; nil means all
	pooled    map[string]bool // the small zones in this pool; nil if unknown
	mark      view.ZoneStatus // the pool's published instance counts
	numServed int             // instances that receive traffic
}

func idsOf(members []Member, indexes []int32) map[string]bool {
	out := make(map[string]bool, len(indexes))
	for _, i := range indexes {
		out[members[i].ID] = true
	}
	return out
}

// untrippedState returns the state to remember for g while enough of its instances are healthy. in
// holds the indexes of the members that are in rotation.
func (a *Assembler) untrippedState(g *pool, members []Member, in []int32) guardState {
	if a.Policy.Mode != HoldForOperator {
		return guardState{}
	}
	return guardState{served: idsOf(members, in), pooled: a.pooledZones(g, members)}
}

// trips reports whether the fraction of instances in rotation, in/counted, is below the policy's
// minimum. If it was already too low (tripped), the minimum is raised by recoveryMargin.
func (a *Assembler) trips(in, counted int, tripped bool) bool {
	fraction := cmp.Or(a.Policy.Fraction, view.DefaultGuardFloor)
	if tripped {
		fraction = min(fraction+recoveryMargin, 1000)
	}
	return counted > 0 && in*1000 < fraction*counted
}
