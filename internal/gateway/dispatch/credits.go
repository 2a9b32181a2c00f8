package dispatch

import (
	"slices"
	"strings"
)

// Register adds an instance to the queue. It gets no requests until [Queue.AddCredits] is called.
// Its ID must be new to the queue.
func (q *Queue) Register(inst *Instance) {
	inst.routed, q.byToken = q.rules.routes(inst), nil
	q.instances[inst.ID], q.ordered = inst, slices.Insert(q.ordered, q.position(inst.ID), inst)
	if status, listed := q.unregistered[inst.ID]; listed {
		q.setStatus(inst, status, true)
		q.updateWithdrawnSlots()
		if delete(q.unregistered, inst.ID); len(q.unregistered) == 0 { // a map never shrinks
			q.unregistered = map[string]EndpointStatus{}
		}
	}
}

// position returns the index in q.ordered at which the instance is or belongs.
func (q *Queue) position(id string) int {
	i, _ := slices.BinarySearchFunc(q.ordered, id, func(inst *Instance, id string) int { return strings.Compare(inst.ID, id) })
	return i
}

// AddCredits adds n credits to an instance, creating the instance or ending its suspension as needed.
// Credits for a terminating instance go straight back to its host. The caller must execute the
// returned commands.
func (q *Queue) AddCredits(id, revision, revisionUID string, n int) (*Instance, []Command) {
	q.resetCommands()
	n = max(0, n)
	inst := q.instances[id]
	if inst == nil {
		inst = &Instance{ID: id, Revision: revision, RevisionUID: revisionUID}
		q.Register(inst)
	}
	if inst.state == Terminating {
		if n > 0 {
			q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: n})
		}
		return inst, q.appendCommand(Command{Verb: Withdraw, Instance: inst})
	}
	inst.credits += n
	inst.creditsToReturn = max(0, inst.creditsToReturn-n)
	if inst.state == Live && inst.selectable && !q.failingOpen {
		q.freeCredits += n
		q.picker.reindex(inst)
	} else {
		inst.state = Live
		q.invalidate()
	}
	return inst, q.dispatch()
}

// Terminate stops dispatching to an instance. Its credits go back to its host as soon as they are
// unused. The caller must execute the returned commands.
func (q *Queue) Terminate(id string) []Command {
	q.resetCommands()
	inst := q.instances[id]
	if inst == nil {
		return nil
	}
	inst.state, inst.creditsToReturn = Terminating, 0
	n := inst.idleCredits()
	if inst.upgrades > 0 && inst.credits == 0 { // no request can use it, so the limit holds
		n = -1
	}
	if n != 0 {
		q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: n})
		inst.credits -= n
	}
	q.invalidate()
	q.appendCommand(Command{Verb: Withdraw, Instance: inst})
	return q.dispatch()
}

// ReturnCredits gives n of an instance's credits back to its host, as soon as they are unused. The
// caller must execute the returned commands.
func (q *Queue) ReturnCredits(id string, n int) []Command {
	q.resetCommands()
	inst := q.instances[id]
	if inst == nil || inst.state != Live || n <= 0 {
		return nil
	}
	if give := min(n, inst.idleCredits()); give > 0 {
		inst.credits -= give
		n -= give
		if inst.selectable {
			q.freeCredits -= give
		}
		q.picker.reindex(inst)
		q.appendCommand(Command{Verb: ReturnCredits, Instance: inst, N: give})
	}
	inst.creditsToReturn = min(max(inst.creditsToReturn, n), inst.credits) // repeated calls do not add up
	return q.dispatch()
}

// ReleaseRefused ends a request whose connection inst refused. It discards inst's unused credits and
// suspends inst until the next [Queue.AddCredits]. The caller must execute the returned commands.
func (q *Queue) ReleaseRefused(inst *Instance) []Command {
	inst.inFlight--
	return q.Suspend(inst)
}

// Suspend is like [Queue.ReleaseRefused], but ends no request.
func (q *Queue) Suspend(inst *Instance) []Command {
	q.resetCommands()
	if inst.state == Gone {
		return nil
	}
	n := inst.idleCredits()
	inst.credits -= n
	if inst.state == Live {
		inst.state, inst.creditsToReturn = Refused, 0
	}
	if n > 0 {
		q.appendCommand(Command{Verb: ReportRefused, Instance: inst, N: n})
	}
	q.invalidate()
	return q.dispatch()
}

// Remove deletes an exited instance and its credits. The caller must execute the returned commands.
func (q *Queue) Remove(id string) []Command {
	q.resetCommands()
	inst := q.instances[id]
	if inst == nil {
		return nil
	}
	inst.state, inst.credits, inst.creditsToReturn = Gone, 0, 0
	if delete(q.instances, id); inst.listed {
		q.unregistered[id] = inst.status
	}
	i := q.position(id)
	q.ordered, q.byToken = slices.Delete(q.ordered, i, i+1), nil
	q.invalidate()
	q.appendCommand(Command{Verb: Close, Instance: inst})
	return q.dispatch()
}

// SetLimit supplies the credits of the instances that have no host. Those for which listed returns
// true get n credits, which also ends a suspension. The others get no further requests. Requests in
// flight are unaffected. The caller must execute the returned commands.
func (q *Queue) SetLimit(n int, listed func(id string) bool) []Command {
	q.resetCommands()
	for _, inst := range q.ordered {
		switch {
		case !inst.FromView:
		case listed(inst.ID):
			inst.state, inst.credits = Live, max(n, inst.inFlight)
			inst.creditsToReturn = inst.credits - n
		default:
			inst.state, inst.credits, inst.creditsToReturn = Terminating, inst.inFlight, 0
		}
	}
	q.invalidate()
	return q.dispatch()
}

// rejectIfNoInstances fails the queued requests if no instance is usable. Nothing restarts instances
// that have no host, so waiting would only delay the error.
func (q *Queue) rejectIfNoInstances() []Command {
	for q.waiting.n > 0 && len(q.picker.members) == 0 && !q.rules.Hold {
		r := q.waiting.head
		q.waiting.remove(r)
		q.appendCommand(Command{Verb: Reject, Reason: NoInstances, Request: r})
	}
	return q.commands
}
