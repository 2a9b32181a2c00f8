package assemble

// previousGuardState returns the fraction guard state that set carries over from the previous view.
func (a *Assembler) previousGuardState(set *zoneSet, instances []Instance) guardState {
	prev := a.guards[set.zoneSetKey]
	if a.Policy.Mode != HoldForOperator {
		return prev
	}
	if a.zonesRegrouped(set, instances) {
		return a.inheritGuardState(set, instances)
	}
	return prev.recheckDecision(set, instances)
}

// lookupGuard returns the saved fraction guard state that covers a zone, and its key in a.guards.
func (a *Assembler) lookupGuard(group, zone string) (state guardState, key zoneSetKey, found bool) {
	key = zoneSetKey{group, zone}
	if state, found = a.guards[key]; found {
		return state, key, true
	}
	key = zoneSetKey{group: group}
	state, found = a.guards[key]
	return state, key, found && state.combinedZones[zone]
}

// combinedZones returns the names of the zones that set combines. It returns nil if the set is for a
// single large zone, or if the mode is not HoldForOperator.
func (a *Assembler) combinedZones(set *zoneSet, instances []Instance) map[string]bool {
	if a.Policy.Mode != HoldForOperator || set.zone != "" {
		return nil
	}
	zones := map[string]bool{}
	for _, i := range set.indexes {
		zones[instances[i].Zone] = true
	}
	return zones
}

// zonesRegrouped reports whether any zone in set belonged to another zoneSet in the previous view.
func (a *Assembler) zonesRegrouped(set *zoneSet, instances []Instance) bool {
	for _, i := range set.indexes {
		if _, key, found := a.lookupGuard(set.group, instances[i].Zone); found && key != set.zoneSetKey {
			return true
		}
	}
	return false
}

// inheritGuardState derives the fraction guard state of set from the sets that its zones belonged to
// before. Operator decisions carry over only if they cover every pending ejection.
func (a *Assembler) inheritGuardState(set *zoneSet, instances []Instance) guardState {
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

// recheckDecision returns the state with an Accepted decision reset to Undecided if an instance
// outside ejectableIDs is now unhealthy.
func (s guardState) recheckDecision(set *zoneSet, instances []Instance) guardState {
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
