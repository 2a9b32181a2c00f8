package assemble

// previousState returns g's state as of the previous view. In HoldForOperator mode, an operator's
// decision about ejections follows a zone that is merged with other small zones or split from them,
// as long as the decision covers all unhealthy instances.
func (a *Assembler) previousState(g *pool, members []Member) guardState {
	prev := a.last[g.poolKey]
	if a.Policy.Mode != HoldForOperator {
		return prev
	}
	if a.membersMoved(g, members) {
		return a.inheritState(g, members)
	}
	return prev.recheckDecision(g, members)
}

// previousPool returns the state and key under which the previous view checked a zone's healthy
// fraction, alone or merged with other small zones. known is false if the zone is not found.
func (a *Assembler) previousPool(group, zone string) (m guardState, at poolKey, known bool) {
	at = poolKey{group, zone}
	if m, known = a.last[at]; known {
		return m, at, true
	}
	at = poolKey{group: group}
	m, known = a.last[at]
	return m, at, known && m.pooled[zone]
}

// pooledZones returns the names of the small zones that were merged into g. It returns nil if g is an
// ordinary zone or the guard mode is not HoldForOperator.
func (a *Assembler) pooledZones(g *pool, members []Member) map[string]bool {
	if a.Policy.Mode != HoldForOperator || g.zone != "" {
		return nil
	}
	zones := map[string]bool{}
	for _, i := range g.members {
		zones[members[i].Zone] = true
	}
	return zones
}

// membersMoved reports whether a zone in g was just merged with, or split from, the small zones.
func (a *Assembler) membersMoved(g *pool, members []Member) bool {
	for _, i := range g.members {
		if _, at, known := a.previousPool(g.group, members[i].Zone); known && at != g.poolKey {
			return true
		}
	}
	return false
}

// inheritState returns g's state after zones were merged or split. An operator's earlier decision
// about ejections carries over, unless another unhealthy instance now needs one.
func (a *Assembler) inheritState(g *pool, members []Member) guardState {
	next := guardState{served: map[string]bool{}, covers: map[string]bool{}}
	needsDecision, declined, accepted := false, false, false
	for _, i := range g.members {
		m := &members[i]
		if !m.counted() {
			continue
		}
		prev, _, known := a.previousPool(g.group, m.Zone)
		if !known {
			prev = guardState{}
		}
		wasAccepted := prev.tripped && prev.decision == Accepted && (prev.covers == nil || prev.covers[m.ID])
		served := !known || prev.served == nil || prev.served[m.ID]
		switch out := !m.Verdict.InRotation(); {
		case out && wasAccepted:
			next.covers[m.ID], accepted = true, true
		case out && !served: // already ejected
			next.covers[m.ID] = true
		case !out || prev.tripped && prev.decision == Declined:
			next.served[m.ID] = true
			declined = declined || out
		default:
			next.served[m.ID], needsDecision = true, true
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
	next.covers = nil
	return next
}

// recheckDecision revokes an approval of ejections, carried over from another pool, if other
// instances are now unhealthy too. Those stay in rotation until an operator decides.
func (m guardState) recheckDecision(g *pool, members []Member) guardState {
	if m.decision != Accepted || m.covers == nil {
		return m
	}
	served, needsDecision := map[string]bool{}, false
	for _, i := range g.members {
		x := &members[i]
		if covered := m.covers[x.ID]; x.counted() && (x.Verdict.InRotation() || !covered) {
			served[x.ID] = true
			needsDecision = needsDecision || !x.Verdict.InRotation()
		}
	}
	if needsDecision {
		m.decision, m.served, m.covers = Undecided, served, nil
	}
	return m
}
