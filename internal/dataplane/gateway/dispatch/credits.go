package dispatch

// Register adds an instance to the queue. It gets no requests until [Queue.Offer] adds capacity.
func (q *Queue) Register(in *Instance) { q.instances[in.ID] = in }

// Offer applies a host's announcement that instance id can take grant more concurrent requests. It
// creates the instance or clears its Refused state as needed. If the instance is terminating, the
// capacity goes straight back to its host.
func (q *Queue) Offer(id, revision, revisionUID string, grant int) (*Instance, []Command) {
	q.resetCommands()
	grant = max(0, grant)
	in := q.instances[id]
	if in == nil {
		in = &Instance{ID: id, Revision: revision, RevisionUID: revisionUID}
		q.instances[id] = in
	}
	if in.state == Terminating {
		if grant > 0 {
			q.appendCommand(Command{Verb: Return, Instance: in, N: grant})
		}
		return in, q.appendCommand(Command{Verb: Withdraw, Instance: in})
	}
	in.owned += grant
	in.owed = max(0, in.owed-grant)
	if in.state == Live && in.selectable && !q.failingOpen {
		q.free += grant
	} else {
		in.state = Live
		q.updateSelectable()
	}
	return in, q.dispatch()
}

// Terminate stops dispatching to an instance and gives its request capacity (credits) back to its
// host: unused credits immediately, and the rest as requests finish.
func (q *Queue) Terminate(id string) []Command {
	q.resetCommands()
	in := q.instances[id]
	if in == nil {
		return nil
	}
	if n := in.idleCredits(); n > 0 {
		q.appendCommand(Command{Verb: Return, Instance: in, N: n})
		in.owned -= n
	}
	in.state, in.owed = Terminating, 0
	q.updateSelectable()
	q.appendCommand(Command{Verb: Withdraw, Instance: in})
	return q.dispatch()
}

// Recall handles a host's demand to lower instance id's concurrent request limit by n. Unused
// capacity goes back to the host immediately, and the rest as requests finish. A repeated recall does
// not add to a pending one.
func (q *Queue) Recall(id string, n int) []Command {
	q.resetCommands()
	in := q.instances[id]
	if in == nil || in.state != Live || n <= 0 {
		return nil
	}
	if give := min(n, in.idleCredits()); give > 0 {
		in.owned -= give
		n -= give
		if in.selectable {
			q.free -= give
		}
		q.appendCommand(Command{Verb: Return, Instance: in, N: give})
	}
	in.owed = min(max(in.owed, n), in.owned)
	return q.dispatch()
}

// Refused ends a request whose connection the instance refused, and suspends the instance until the
// next [Queue.Offer]. Its unused request capacity (credits) is discarded, and the rest goes back to
// its host as requests finish.
func (q *Queue) Refused(in *Instance) []Command {
	q.resetCommands()
	in.inUse--
	if in.state == Gone {
		return nil
	}
	n := in.idleCredits()
	in.owned -= n
	if in.state == Live {
		in.state, in.owed = Refused, 0
	}
	if n > 0 {
		q.appendCommand(Command{Verb: Refuse, Instance: in, N: n})
	}
	q.updateSelectable()
	return q.dispatch()
}

// Remove deletes an instance whose process has exited, and discards its request capacity.
func (q *Queue) Remove(id string) []Command {
	q.resetCommands()
	in := q.instances[id]
	if in == nil {
		return nil
	}
	in.state, in.owned, in.owed = Gone, 0, 0
	delete(q.instances, id)
	q.updateSelectable()
	q.appendCommand(Command{Verb: Close, Instance: in})
	return q.dispatch()
}
