package eligibility

// Observe records one tick of evidence without deciding a verdict.
func (s *State) Observe(c *Params, e Evidence, nowTick int64) { s.observe(c, e, nowTick) }

// HasRecentEvidence reports whether any signal is fresh at nowTick.
func (s *State) HasRecentEvidence(c *Contract, nowTick int64) bool {
	last := s.lastSampleAt()
	return last != 0 && nowTick-last <= int64(c.StaleAfter)
}

// InRotation reports whether the verdict lets the instance receive traffic.
func (s *State) InRotation() bool { return s.Verdict.inRotation(s.Rule) }

// Replacement returns the state that replaces s if a replay of the evidence led to rebuilt. ok is
// false if the verdict and rule stay the same.
//
// An ejected instance has had no traffic that a replay could assess. It therefore returns as it would
// after a recovery: with slow start and, if requests may have ejected it, a half-open test.
func (s *State) Replacement(c *Params, rebuilt State, nowTick int64) (next State, ok bool) {
	next = rebuilt
	switch {
	case !rebuilt.InRotation():
	case s.Rule == HalfOpen:
		return *s, false
	case s.InRotation():
		next.Step, next.StepSince = s.Step, s.StepSince
	default:
		next.onRotationChange(true, nowTick)
		if c.Profile.Outcomes && (s.NeedsHalfOpen || s.ejectedByOutcomes()) {
			next.Verdict, next.Rule, next.Weight = Degraded, HalfOpen, 1000
			next.HalfOpenSince, next.HalfOpenOK, next.NeedsHalfOpen = nowTick, 0, true
			next.Outcomes.reset(nowTick)
		}
	}
	next.ReadyAt = s.ReadyAt
	next.RegisteredAt, next.Ready, next.Since, next.EvaluatedAt = s.RegisteredAt, s.Ready, nowTick, nowTick
	return next, next.Verdict != s.Verdict || next.Rule != s.Rule
}
