package eligibility

// A trial is the half-open period of an instance that was ejected by request outcomes.
const (
	// trialSuccesses is the number of successful requests needed to pass.
	trialSuccesses = 10
	// trialFailures is the smallest number of failed requests that ejects the instance again.
	trialFailures = 3
	// trialZDiscount lowers the required z-scores, because the instance is already suspect.
	trialZDiscount = 2
	// trialIdle is the number of seconds without results after which a service counts as idle.
	trialIdle = 60
)

// trialPassed reports whether the instance has served enough requests without failing more than
// its peers, or its service has no traffic to test it with.
func (s *State) trialPassed(c *Params, now int64) bool {
	return s.TrialOK >= trialSuccesses && s.Outcomes.Episode == nil || now >= s.trialIdleAt(c)
}

// trialIdleAt returns the tick at which the trial passes if the service gets no more requests.
func (s *State) trialIdleAt(c *Params) int64 {
	return max(s.TrialSince, s.Outcomes.Last, c.LastTraffic, c.LeaderSince) + s.trialIdleWait()
}

// trialIdleWait is longer for a trial with failures, so that a short pause does not excuse them.
func (s *State) trialIdleWait() int64 {
	if s.Outcomes.Episode != nil {
		return maxEpisodeGap
	}
	return trialIdle
}
