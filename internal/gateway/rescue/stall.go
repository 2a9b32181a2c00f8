package rescue

// A request that stalls on the revision is sent to the baseline too, while the first attempt goes on. That this hedge
// answers first says little, because the revision may only be warming up or pausing. So the proxy keeps waiting for the
// first attempt without the client, and only its failure counts.

// MayHedge reports whether the budget allows a hedge now, and charges that. A request that was refused may ask again.
func (t *Trial) MayHedge(p Path, askedBefore bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(p)
	if !askedBefore {
		r.earn(1.0 / failuresPerRescue)
	}
	if r.budget < 1 {
		return false
	}
	r.budget--
	return true
}

// Stall is an attempt on the revision whose client has been answered by a hedge.
type Stall struct {
	trial   *Trial
	attempt attempt
}

// Overtaken ends the course of a request that its hedge has answered with the given status.
func (c *Course) Overtaken(status string) Stall {
	t := c.trial
	if t == nil {
		return Stall{}
	}
	a := attempt{side: Revision, result: Dropped, status: NoResponse, path: PathOf(c.request.Target()), domain: c.request.Domain()}
	t.observeHedge(attempt{side: Baseline, result: Succeeded, status: status, path: a.path})
	if c.chance > 0 { // a late success of the baseline counts against that likewise
		t.observeDivided(a, c.chance)
	}
	c.stage = over
	return Stall{t, a}
}

// observeHedge takes a hedge that has helped its client, and is therefore free.
func (t *Trial) observeHedge(a attempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.note(a)
	r.earn(2)
	t.rescued++
}

// Failed reports that the revision has failed the attempt in the end, or still has not answered.
func (s Stall) Failed(status string) {
	if s.trial != nil {
		s.attempt.status = status
		s.trial.extendStreak(s.attempt)
	}
}
