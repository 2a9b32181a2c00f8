package placement

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/list"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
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

// States of the slots in [service.Revision.Slots].
const (
	SlotUnreported SlotState = iota // its host has not said whether it runs
	SlotPlaced                      // its host does not run it
	SlotVacating                    // its host does not run it, and is draining
	SlotRunning                     // its host keeps a process running in it
	SlotDoubled                     // a restart has started a second process in it

	// States of the slots in [service.Revision.Leaving].
	SlotOutgoing // it serves until its successors are ready
	SlotReplaced // its successors are ready, but it may still receive requests
	SlotStopping // it is withdrawn from traffic
	SlotStranded // it is withdrawn, but its host cannot be told to stop it
)

// SlotOp is an operation that moves slots to another state.
type SlotOp string

const (
	// OpPlace stores the result of [Place].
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
func Due(r service.RunningRevision, op SlotOp) []service.Slot { return SlotsIn(r, opAppliesTo[op]) }

// SlotsIn returns the slots that are in the given state.
func SlotsIn(r service.RunningRevision, state SlotState) []service.Slot {
	if state < SlotOutgoing {
		vacating := service.NewSlotSet(SlotsOnDrainingHosts(r.Revision, r.Cluster))
		return list.Filter(r.Slots, func(s service.Slot) bool { return currentState(&r, s, vacating) == state })
	}
	if len(r.Leaving) == 0 {
		return nil
	}
	routed := service.NewSlotSet(r.SlotsAwaitingReplacement())
	needed := service.NewSlotSet(stillNeeded(r))
	return list.Filter(r.Leaving, func(s service.Slot) bool { return leavingState(&r, s, routed, needed) == state })
}

func currentState(r *service.RunningRevision, s service.Slot, vacating service.SlotSet) SlotState {
	processes := len(r.Processes(s, r.Cluster))
	if processes > 1 {
		if _, _, restarting := r.RestartingProcesses(s); restarting {
			return SlotDoubled
		}
	}
	if processes > 0 {
		return SlotRunning
	}
	switch h := r.Cluster.Hosts[s.Host]; {
	case !h.Connected || !h.Reported:
		return SlotUnreported
	case vacating.Has(s.ID, s.Host):
		return SlotVacating
	}
	return SlotPlaced
}

func leavingState(r *service.RunningRevision, s service.Slot, routed, needed service.SlotSet) SlotState {
	switch {
	case needed.Has(s.ID, s.Host):
		return SlotOutgoing
	case routed.Has(s.ID, s.Host) && !r.Exclusive():
		return SlotReplaced
	case r.Cluster.CanStopOn(s.Host):
		return SlotStopping
	}
	return SlotStranded
}

// stillNeeded returns the leaving slots that may be serving, and whose successors are not ready. The successor of a slot
// is its replacement or, if it has none, every current slot. An exclusive slot cannot wait for them.
func stillNeeded(r service.RunningRevision) []service.Slot {
	if len(r.AwaitingReplacement) == 0 || r.Exclusive() {
		return nil
	}
	allReady := true
	replacementReady := map[string]bool{} // by the ID of the replaced slot
	for _, s := range r.Slots {
		ready := ready(&r, s)
		allReady = allReady && ready
		replacementReady[s.Replaces] = ready
	}
	return list.Filter(r.SlotsAwaitingReplacement(), func(s service.Slot) bool {
		ready, replaced := replacementReady[s.ID]
		if !replaced {
			ready = allReady
		}
		return !ready && mayServe(&r, s)
	})
}

// ready reports whether the slot has a process that can take over from another.
func ready(r *service.RunningRevision, s service.Slot) bool {
	return r.Cluster.Hosts[s.Host].Reachable() && slices.ContainsFunc(r.Processes(s, r.Cluster), r.Cluster.Proven)
}

// mayServe reports whether the slot may be answering requests. A process that has stopped being ready may be, and so
// may one on a host that is out of contact.
func mayServe(r *service.RunningRevision, s service.Slot) bool {
	cs := r.Cluster
	h := cs.Hosts[s.Host]
	switch {
	case h.Left || cs.IsRetired(s.Host) || cs.Revoked[s.Host]:
		return false
	case !h.Reported:
		return true
	}
	return hasProcessIn(r, s, fleet.InstanceLive, fleet.InstanceUnhealthy)
}

func hasProcessIn(r *service.RunningRevision, s service.Slot, states ...fleet.InstanceState) bool {
	return slices.ContainsFunc(r.Processes(s, r.Cluster), func(i fleet.Instance) bool { return slices.Contains(states, i.State) })
}

// MissingSlots returns the slots that are waiting for [OpStart].
func MissingSlots(r service.RunningRevision) []service.Slot { return Due(r, OpStart) }
