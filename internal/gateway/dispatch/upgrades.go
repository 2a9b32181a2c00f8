package dispatch

import (
	"slices"
	"time"
)

// BeginUpgrade counts an upgraded connection, such as a WebSocket, for a request that holds a credit
// of inst. It returns false if inst already has limit of them.
//
// The request may release its credit once the handshake is over. If the instance terminates before
// [Queue.EndUpgrade], the queue keeps one credit, or takes one by returning -1, so that the host's drain
// waits for the connection.
func (q *Queue) BeginUpgrade(inst *Instance, limit int) bool {
	if inst.upgrades >= limit {
		return false
	}
	inst.upgrades++
	q.upgrades++
	return true
}

// EndUpgrade undoes [Queue.BeginUpgrade]. The caller must execute the returned commands.
func (q *Queue) EndUpgrade(inst *Instance) []Command {
	q.resetCommands()
	inst.upgrades--
	q.upgrades--
	if n := inst.idleCredits(); n > 0 && inst.state == Terminating {
		inst.credits -= n
		q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: n})
	}
	return q.commands
}

// Upgrades returns the number of upgraded connections to the instance, including handshakes.
func (inst *Instance) Upgrades() int { return inst.upgrades }

// BusyInstances returns the IDs of up to limit instances that have a request or an upgraded connection.
// It returns nil if no instance is idle.
func (q *Queue) BusyInstances(limit int) (ids []string) {
	someIdle := false
	for _, inst := range q.ordered {
		if inst.inFlight+inst.upgrades == 0 {
			someIdle = true
		} else if len(ids) < limit {
			ids = append(ids, inst.ID)
		}
	}
	if !someIdle {
		return nil
	}
	return ids
}

// UpgradesSaturated reports whether there are usable instances, and all have limit upgrades.
func (q *Queue) UpgradesSaturated(limit int) bool {
	if q.upgrades < limit {
		return false
	}
	q.refresh()
	hasRoom := func(inst *Instance) bool { return inst.upgrades < limit }
	return len(q.picker.members) > 0 && !slices.ContainsFunc(q.picker.members, hasRoom)
}

// saturationDelay is the time in the queue that distinguishes saturation from a burst.
const saturationDelay = 500 * time.Millisecond

// RequestsSaturated reports whether requests are delayed or rejected because instances are busy, as
// opposed to missing.
func (q *Queue) RequestsSaturated(uptime time.Duration) bool {
	busy := func(inst *Instance) bool { return inst.inFlight > 0 || inst.credits == 0 } // other gateways may hold them all
	return q.waiting.n > 0 && slices.ContainsFunc(q.picker.members, busy) &&
		(uptime-q.waiting.head.Arrived >= saturationDelay || q.waiting.n >= q.rules.MaxWaiting)
}
