package assemble

import "github.com/fairlead-platform/fairlead/internal/model/policy"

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
	for _, i := range set.indexes {
		if _, key, found := a.lookupGuard(set.group, instances[i].Zone); found && key != set.guardKey {
			return true
		}
	}
	return false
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
