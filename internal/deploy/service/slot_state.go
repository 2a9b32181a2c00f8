package service

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// SlotState is where a slot is in its life. It derives from the revision's record and from the hosts' reports, so a new
// leader continues where the last one stopped.
//
//	        place          start            place       successor     withdraw          stop
//	(none) ──────► Placed ──────► Running ──────► Outgoing ─────► Replaced ────► Stopping ────► (none)
//	                               │   ▲                   ready                  ▲   │
//	                       restart ▼   │ end-restart                              │   ▼ host disconnects
//	                              Doubled                                        Stranded
type SlotState int

// States of the slots in [Revision.Slots].
const (
	SlotUnreported SlotState = iota // its host has not said whether it runs
	SlotPlaced                      // its host does not run it
	SlotVacating                    // its host does not run it, and is draining
	SlotRunning                     // its host keeps a process running in it
	SlotDoubled                     // a restart has started a second process in it

	// States of the slots in [Revision.Leaving].
	SlotOutgoing // it serves until its successors are ready
	SlotReplaced // its successors are ready, but it may still receive requests
	SlotStopping // it is withdrawn from traffic
	SlotStranded // it is withdrawn, but its host cannot be told to stop it
)

// SlotOp is an operation that moves slots to another state.
type SlotOp string

const (
	// OpPlace stores the result of [Revision.Place].
	OpPlace SlotOp = "place"
	// OpStart assigns slots to their hosts. Whatever an exclusive revision replaces exits first.
	OpStart SlotOp = "start"
	// OpEndRestart stops one of the two processes in a slot.
	OpEndRestart SlotOp = "end-restart"
	// OpWithdraw records that slots may no longer receive requests.
	OpWithdraw SlotOp = "withdraw"
	// OpStop waits until no client uses the slots, stops them and removes them from the record. An exclusive slot
	// stays there until its process has exited.
	OpStop SlotOp = "stop"
)

// opAppliesTo has the state that each operation ends. Slots in other states are at rest, or wait for a host.
var opAppliesTo = map[SlotOp]SlotState{
	OpStart:      SlotPlaced,
	OpEndRestart: SlotDoubled,
	OpWithdraw:   SlotReplaced,
	OpStop:       SlotStopping,
}

// Due returns the slots that are waiting for op.
func (r RunningRevision) Due(op SlotOp) []Slot { return r.SlotsIn(opAppliesTo[op]) }

// SlotsIn returns the slots that are in the given state.
func (r RunningRevision) SlotsIn(state SlotState) []Slot {
	if state < SlotOutgoing {
		vacating := NewSlotSet(r.SlotsOnDrainingHosts(r.cluster))
		return filter(r.Slots, func(s Slot) bool { return r.currentState(s, vacating) == state })
	}
	if len(r.Leaving) == 0 {
		return nil
	}
	routed := NewSlotSet(r.slotsAwaitingReplacement())
	needed := NewSlotSet(r.stillNeeded())
	return filter(r.Leaving, func(s Slot) bool { return r.leavingState(s, routed, needed) == state })
}

func (r *RunningRevision) currentState(s Slot, vacating SlotSet) SlotState {
	processes := len(r.Processes(s, r.cluster))
	if processes > 1 {
		if _, _, restarting := r.RestartingProcesses(s); restarting {
			return SlotDoubled
		}
	}
	if processes > 0 {
		return SlotRunning
	}
	switch h := r.cluster.Hosts[s.Host]; {
	case !h.Connected || !h.Reported:
		return SlotUnreported
	case vacating.Has(s.ID, s.Host):
		return SlotVacating
	}
	return SlotPlaced
}

func (r *RunningRevision) leavingState(s Slot, routed, needed SlotSet) SlotState {
	switch {
	case needed.Has(s.ID, s.Host):
		return SlotOutgoing
	case routed.Has(s.ID, s.Host) && !r.Exclusive():
		return SlotReplaced
	case r.cluster.canStopOn(s.Host):
		return SlotStopping
	}
	return SlotStranded
}

// stillNeeded returns the leaving slots that may be serving, and whose successors are not ready. The successor of a slot
// is its replacement or, if it has none, every current slot. An exclusive slot cannot wait for them.
func (r RunningRevision) stillNeeded() []Slot {
	if len(r.AwaitingReplacement) == 0 || r.Exclusive() {
		return nil
	}
	allReady := true
	replacementReady := map[string]bool{} // by the ID of the replaced slot
	for _, s := range r.Slots {
		ready := r.ready(s)
		allReady = allReady && ready
		replacementReady[s.Replaces] = ready
	}
	return filter(r.slotsAwaitingReplacement(), func(s Slot) bool {
		ready, replaced := replacementReady[s.ID]
		if !replaced {
			ready = allReady
		}
		return !ready && r.mayServe(s)
	})
}

// ready reports whether the slot has a process that can take over from another.
func (r *RunningRevision) ready(s Slot) bool {
	return r.cluster.Hosts[s.Host].Reachable() && slices.ContainsFunc(r.Processes(s, r.cluster), r.cluster.Proven)
}

// mayServe reports whether the slot may be answering requests. A process that has stopped being ready may be, and so
// may one on a host that is out of contact.
func (r *RunningRevision) mayServe(s Slot) bool {
	cs := r.cluster
	h := cs.Hosts[s.Host]
	switch {
	case h.Left || cs.IsRetired(s.Host) || cs.Revoked[s.Host]:
		return false
	case !h.Reported:
		return true
	}
	return r.hasProcessIn(s, fleet.InstanceLive, fleet.InstanceUnhealthy)
}

func (r *RunningRevision) hasProcessIn(s Slot, states ...fleet.InstanceState) bool {
	return slices.ContainsFunc(r.Processes(s, r.cluster), func(i fleet.Instance) bool { return slices.Contains(states, i.State) })
}

// canStopOn reports whether a stop can complete now. The processes of a retired host are assumed to have exited.
func (cs *ClusterState) canStopOn(host string) bool {
	return cs.Hosts[host].Connected || cs.IsRetired(host)
}

// replacedSlots returns the leaving slots that may receive requests until their replacements are ready.
func (r Revision) replacedSlots() []Slot {
	if len(r.AwaitingReplacement) == 0 || r.Exclusive() {
		return nil
	}
	replaced := map[string]bool{}
	for _, s := range r.Slots {
		replaced[s.Replaces] = true
	}
	return filter(r.slotsAwaitingReplacement(), func(s Slot) bool { return replaced[s.ID] })
}

// WorkingSlots returns the current slots, and the live ones that are standing in for some of those.
func (r RunningRevision) WorkingSlots() []Slot {
	live := filter(r.replacedSlots(), func(s Slot) bool { return r.cluster.Hosts[s.Host].Reachable() && !r.slotDown(s) })
	if len(live) == 0 {
		return r.Slots
	}
	return slices.Concat(r.Slots, live)
}

// WithWorkingSlots returns s with each revision's [RunningRevision.WorkingSlots] as its current ones. Releases are
// judged by it, so that a move to a bad host does not count as the failure of all instances. It must not be stored.
func (s *Snapshot) WithWorkingSlots(cs *ClusterState) *Snapshot {
	if !slices.ContainsFunc(s.Revisions, func(r Doc[Revision]) bool { return len(r.Value.AwaitingReplacement) > 0 }) {
		return s
	}
	view := *s
	view.Revisions = slices.Clone(s.Revisions)
	for i := range view.Revisions {
		r := &view.Revisions[i].Value
		r.Slots = r.In(cs).WorkingSlots()
		*r = r.RemoveLeaving(r.Slots)
	}
	return &view
}

// MissingSlots returns the slots that are waiting for [OpStart].
func (r RunningRevision) MissingSlots() []Slot { return r.Due(OpStart) }

// Withdraw returns r with the given leaving slots no longer allowed to receive requests.
func (r Revision) Withdraw(slots []Slot) Revision {
	withdrawn := NewSlotSet(slots)
	r.AwaitingReplacement = filter(r.AwaitingReplacement, func(id string) bool {
		_, found := withdrawn[id]
		return !found
	})
	return r
}

// RemoveLeaving returns r without the given leaving slots, which have been stopped.
func (r Revision) RemoveLeaving(slots []Slot) Revision {
	r.Leaving = SlotsExcept(r.Leaving, slots)
	return r.Withdraw(slots)
}
