package dispatch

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
	q.updateSelectable()
	return q.dispatch()
}

// rejectIfNoInstances fails the queued requests if no instance is usable. Nothing restarts instances
// that have no host, so waiting would only delay the error.
func (q *Queue) rejectIfNoInstances() []Command {
	for len(q.selectable) == 0 && q.waiting.n > 0 {
		r := q.waiting.head
		q.waiting.remove(r)
		q.appendCommand(Command{Verb: Reject, Reason: NoInstances, Request: r})
	}
	return q.commands
}
