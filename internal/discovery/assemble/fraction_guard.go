package assemble

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// minHealthy returns the minimum share of healthy instances per request group and zone, in thousandths.
// Zero means 500.
func (a *Assembler) minHealthy() int { return int(math.Round(a.Policy.Fraction * 1000)) }

const (
	// recoveryMargin prevents flapping: an active fraction guard resets only when the healthy fraction
	// exceeds the minimum by this many thousandths.
	recoveryMargin = 100
	minZoneSize    = 3 // smaller zones are combined and checked as one zone
)

// TrickleWeight is the weight of an instance on whose failure two signals agree. It gets enough requests
// to show that they are wrong.
const TrickleWeight = 10

// guardedWeight returns the instance's weight while the fraction guard is active. It is never 0, so
// instances with the same evidence share the traffic equally, even if that evidence is wrong.
func (inst *Instance) guardedWeight() int {
	weights := [...]int{view.FullWeight, 250, TrickleWeight, 1} // by the number of signals against it
	if inst.RequestsSucceed {
		weights = [...]int{view.FullWeight, 500, 100, 100}
	}
	return weights[min(int(inst.SignalsAgainst), len(weights)-1)]
}

// applyGuard runs the fraction guard on one zone's instances and returns the status to publish. It
// lists the instances that get traffic in set.serving, and saves the guard's state in newStates. Any
// activation is added to result.
func (a *Assembler) applyGuard(set *zoneInstances, instances []Instance, result *Result, newStates map[guardKey]guardState) view.ZoneStatus {
	status := view.ZoneStatus{Group: set.group, Zone: set.zone}
	counted, healthy := make([]int32, 0, len(set.indexes)), make([]int32, 0, len(set.indexes))
	for _, i := range set.indexes {
		inst := &instances[i]
		if !inst.countsForGuard() {
			continue
		}
		counted = append(counted, i)
		if inst.Verdict.InRotation() {
			healthy = append(healthy, i)
		}
	}
	status.Counted, status.InRotation = len(counted), len(healthy)
	set.serving = healthy
	prev := a.previousGuardState(set, instances)
	if !a.tooFewHealthy(len(healthy), len(counted), prev.active) {
		newStates[set.guardKey] = a.inactiveGuardState(set, instances, healthy)
		return status
	}
	holdMode := a.Policy.Mode == policy.HoldForOperator
	honored := a.Policy.Mode == policy.HonorVerdicts || holdMode && prev.decision == Accepted
	status.DegradedConfidence = !honored
	if !prev.active {
		result.ActivatedGuards = append(result.ActivatedGuards, status)
	}
	prev.active = true
	switch {
	case honored:
	case holdMode:
		if prev.keptIDs == nil { // the previous rotation is unknown, so retain all
			prev.keptIDs = instanceIDs(instances, counted)
		}
		set.serving = slices.DeleteFunc(counted, func(i int32) bool {
			inst := &instances[i] // an unproven instance may have replaced one that was kept
			return !prev.keptIDs[inst.ID] && !inst.Verdict.InRotation() && !inst.Unproven
		})
	default:
		set.serving = counted
	}
	prev.status, prev.numServing, prev.combinedZones = status, len(set.serving), a.combinedZones(set, instances)
	newStates[set.guardKey] = prev
	return status
}

// guardState is the state of the fraction guard for a request group's instances in one zone.
type guardState struct {
	active        bool            // too few instances are healthy
	keptIDs       map[string]bool // instances to keep in rotation until an operator decides; nil means all
	decision      Decision        // whether an operator approved ejecting the unhealthy instances
	ejectableIDs  map[string]bool // instances whose ejection an operator accepted; nil means all
	combinedZones map[string]bool // small zones that are checked as one; nil if not recorded
	status        view.ZoneStatus // the published instance counts
	numServing    int             // instances that receive traffic
}

func instanceIDs(instances []Instance, indexes []int32) map[string]bool {
	out := make(map[string]bool, len(indexes))
	for _, i := range indexes {
		out[instances[i].ID] = true
	}
	return out
}

// inactiveGuardState returns the fraction guard state for a zone that has enough healthy instances.
func (a *Assembler) inactiveGuardState(set *zoneInstances, instances []Instance, healthyIndexes []int32) guardState {
	if a.Policy.Mode != policy.HoldForOperator {
		return guardState{}
	}
	return guardState{keptIDs: instanceIDs(instances, healthyIndexes), combinedZones: a.combinedZones(set, instances)}
}

// tooFewHealthy reports whether healthy/total is below the policy's minimum. If guardActive is true,
// the minimum is raised by recoveryMargin.
func (a *Assembler) tooFewHealthy(healthy, total int, guardActive bool) bool {
	fraction := cmp.Or(a.minHealthy(), view.DefaultGuardFloor)
	if guardActive && !a.NoRecoveryMargin {
		fraction = min(fraction+recoveryMargin, 1000)
	}
	return total > 0 && healthy*1000 < fraction*total
}

// Decision is an operator's answer to whether to eject unhealthy instances when few would remain.
type Decision string

const (
	Undecided Decision = ""
	// Accepted removes the unhealthy instances from rotation.
	Accepted Decision = "accepted"
	// Declined keeps the unhealthy instances in rotation.
	Declined Decision = "declined"
)

// ActiveGuard describes a fraction guard that is active because too few of a request group's
// instances in a zone are healthy.
type ActiveGuard struct {
	view.ZoneStatus
	// NumServing is the number of instances that still receive traffic.
	NumServing int
	Decision   Decision // whether an operator approved ejecting the unhealthy instances
	// KeptIDs lists the instances kept in rotation in policy.HoldForOperator mode, sorted.
	KeptIDs []string
	// EjectableIDs, if not empty, limits the operator's approval to these instances. It is sorted.
	EjectableIDs []string
}

// ActiveGuards returns the service's active fraction guards, sorted by request group and zone.
func (a *Assembler) ActiveGuards() (guards []ActiveGuard) {
	for _, state := range a.guards {
		if !state.active {
			continue
		}
		g := ActiveGuard{ZoneStatus: state.status, NumServing: state.numServing}
		if a.Policy.Mode == policy.HoldForOperator {
			g.Decision, g.KeptIDs = state.decision, slices.Sorted(maps.Keys(state.keptIDs))
			g.EjectableIDs = slices.Sorted(maps.Keys(state.ejectableIDs))
		}
		guards = append(guards, g)
	}
	slices.SortFunc(guards, func(x, y ActiveGuard) int { return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.Zone, y.Zone)) })
	return guards
}

// Decide records an operator's decision on the ejections that a fraction guard has suspended. The
// decision lasts until the guard resets. Decide returns false unless the guard for the request group
// and zone is active in policy.HoldForOperator mode.
func (a *Assembler) Decide(group, zone string, d Decision) bool {
	key := guardKey{group, zone}
	state := a.guards[key]
	if !state.active || a.Policy.Mode != policy.HoldForOperator {
		return false
	}
	state.decision, state.ejectableIDs = d, nil
	a.guards[key] = state
	return true
}

// Restore loads an active fraction guard that an earlier leader saved.
func (a *Assembler) Restore(g ActiveGuard) {
	state := guardState{active: true, keptIDs: make(map[string]bool, len(g.KeptIDs)), decision: g.Decision, status: g.ZoneStatus, numServing: g.NumServing}
	for _, id := range g.KeptIDs {
		state.keptIDs[id] = true
	}
	for _, id := range g.EjectableIDs {
		if state.ejectableIDs == nil {
			state.ejectableIDs = map[string]bool{}
		}
		state.ejectableIDs[id] = true
	}
	if a.guards == nil {
		a.guards = map[guardKey]guardState{}
	}
	a.guards[guardKey{g.Group, g.Zone}] = state
}

// previousGuardState returns the fraction guard state that a zone inherits from the previous view.
func (a *Assembler) previousGuardState(set *zoneInstances, instances []Instance) guardState {
	prev := a.guards[set.guardKey]
	if a.Policy.Mode != policy.HoldForOperator {
		return prev
	}
	if a.zonesRegrouped(set, instances) {
		return a.inheritGuardState(set, instances)
	}
	return prev.recheckDecision(set, instances)
}

// lookupGuard returns the saved fraction guard state that covers a zone, and its key in a.guards.
func (a *Assembler) lookupGuard(requestGroup, zone string) (state guardState, key guardKey, found bool) {
	key = guardKey{requestGroup, zone}
	if state, found = a.guards[key]; found {
		return state, key, true
	}
	key = guardKey{group: requestGroup}
	state, found = a.guards[key]
	return state, key, found && state.combinedZones[zone]
}

// combinedZones returns the names of the small zones whose instances were merged into set. It returns
// nil if no zones were merged, or if the fraction guard is not in policy.HoldForOperator mode.
func (a *Assembler) combinedZones(set *zoneInstances, instances []Instance) map[string]bool {
	if a.Policy.Mode != policy.HoldForOperator || set.zone != "" {
		return nil
	}
	zones := map[string]bool{}
	for _, i := range set.indexes {
		zones[instances[i].Zone] = true
	}
	return zones
}

// zonesRegrouped reports whether any zone in set was merged or split off since the previous view.
func (a *Assembler) zonesRegrouped(set *zoneInstances, instances []Instance) bool {
	return slices.ContainsFunc(set.indexes, func(i int32) bool {
		_, key, found := a.lookupGuard(set.group, instances[i].Zone)
		return found && key != set.guardKey
	})
}

// inheritGuardState rebuilds the fraction guard's state after small zones were merged or split. An
// operator's decision on ejections is kept only if it covers all unhealthy instances in rotation.
func (a *Assembler) inheritGuardState(set *zoneInstances, instances []Instance) guardState {
	next := guardState{keptIDs: map[string]bool{}, ejectableIDs: map[string]bool{}}
	needsDecision, declined, accepted := false, false, false
	for _, i := range set.indexes {
		inst := &instances[i]
		if !inst.countsForGuard() {
			continue
		}
		prev, _, found := a.lookupGuard(set.group, inst.Zone)
		if !found {
			prev = guardState{}
		}
		wasAccepted := prev.active && prev.decision == Accepted && (prev.ejectableIDs == nil || prev.ejectableIDs[inst.ID])
		served := !found || prev.keptIDs == nil || prev.keptIDs[inst.ID]
		switch out := !inst.Verdict.InRotation(); {
		case out && wasAccepted:
			next.ejectableIDs[inst.ID], accepted = true, true
		case out && !served: // already ejected
			next.ejectableIDs[inst.ID] = true
		case !out || prev.active && prev.decision == Declined:
			next.keptIDs[inst.ID] = true
			declined = declined || out
		default:
			next.keptIDs[inst.ID], needsDecision = true, true
		}
	}
	switch {
	case needsDecision:
	case declined:
		next.decision = Declined
	case accepted:
		next.decision = Accepted
		return next
	}
	next.ejectableIDs = nil
	return next
}

// recheckDecision withdraws an operator's approval to eject specific instances if another instance
// has become unhealthy. It returns the updated state.
func (s guardState) recheckDecision(set *zoneInstances, instances []Instance) guardState {
	if s.decision != Accepted || s.ejectableIDs == nil {
		return s
	}
	served, needsDecision := map[string]bool{}, false
	for _, i := range set.indexes {
		inst := &instances[i]
		if covered := s.ejectableIDs[inst.ID]; inst.countsForGuard() && (inst.Verdict.InRotation() || !covered) {
			served[inst.ID] = true
			needsDecision = needsDecision || !inst.Verdict.InRotation()
		}
	}
	if needsDecision {
		s.decision, s.keptIDs, s.ejectableIDs = Undecided, served, nil
	}
	return s
}
