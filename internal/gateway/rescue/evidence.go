package rescue

// This file turns the attempts of a [Course] into what its [Trial] knows.

// note keeps what a conviction would say about an attempt.
func (r *pathRecord) note(a attempt) {
	switch {
	case a.side == Revision && a.result.isFailure():
		r.status = a.status
		r.domains.add(a.domain)
	case a.side == Baseline && a.result == Succeeded:
		r.baselineStatus = a.status
	}
}

// mayRescue takes a failure that could be repeated, and reports whether the budget allows that. While rescues do
// not help, each is paid for in advance. Otherwise all concurrent failures could spend the same part of the budget.
func (t *Trial) mayRescue(a attempt) (allowed bool, deposit float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.note(a)
	r.earn(1.0 / failuresPerRescue)
	if r.budget < 1 {
		return false, 0
	}
	if r.unhelpful {
		deposit = 1
	}
	r.budget -= deposit
	return true, deposit
}

// observeRescue takes an attempt of a rescue. completesPair is set if the other side has just failed the same request.
func (t *Trial) observeRescue(a attempt, completesPair bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.note(a)
	if completesPair && a.result == Succeeded {
		t.weighLocked(r, observation{adverse: a.side == Baseline, chance: 0.5})
	}
}

// settle takes the last attempt of a rescue. One that has helped its client is free, because the baseline would
// have had that request without the release.
func (t *Trial) settle(a attempt, deposit float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.unhelpful = a.result != Succeeded
	if r.unhelpful {
		r.budget = max(r.budget+deposit-1, 0)
		return
	}
	r.earn(1 + deposit)
}

// count takes the last attempt of a client's request that began on the revision.
func (t *Trial) count(a attempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case a.result.isFailure():
		t.unrescued++
	case a.side == Baseline:
		t.rescued++
	}
}

// extendStreak takes a request that the revision has failed, and that is unsafe or has been answered by the baseline.
func (t *Trial) extendStreak(a attempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.note(a)
	t.setStreakLocked(r, r.streak+1)
}

// endStreak takes any other request.
func (t *Trial) endStreak(p Path) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.findLocked(p); r != nil {
		t.setStreakLocked(r, 0)
	}
}

// observeDivided takes the first attempt of a request whose side was drawn with the given chance.
func (t *Trial) observeDivided(a attempt, chance float64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.recordLocked(a.path)
	r.note(a)
	if a.side == Baseline && a.result != Succeeded { // it is no better, so users go back to the revision
		r.onlyInRevision = a.result == Missing
		t.setStreakLocked(r, 0)
	}
	if a.result == Succeeded || a.result.isFailure() {
		t.weighLocked(r, observation{adverse: a.result.isFailure() == (a.side == Revision), chance: chance})
	}
}
