package eligibility

// An instance that was ejected by request outcomes is half-open while its recovery is tested.
const (
	// halfOpenSuccesses is the number of successful requests needed to pass.
	halfOpenSuccesses = 10
	// halfOpenFailures is the smallest number of failed requests that ejects the instance again.
	halfOpenFailures = 3
	// halfOpenZDiscount lowers the required z-scores, because the instance is already suspect.
	halfOpenZDiscount = 2
	// halfOpenIdle is the number of seconds without results after which a service counts as idle.
	halfOpenIdle = 60
)

// halfOpenPassed reports whether the instance has served enough requests without failing more than
// its peers, or its service has no traffic to test it with.
func (s *State) halfOpenPassed(c *Params, now int64) bool {
	return s.HalfOpenOK >= halfOpenSuccesses && s.Outcomes.Episode == nil || now >= s.halfOpenIdleAt(c)
}

// halfOpenIdleAt returns the tick at which the half-open test passes if the service gets no more requests.
func (s *State) halfOpenIdleAt(c *Params) int64 {
	return max(s.HalfOpenSince, s.Outcomes.Last, c.LastTraffic, c.LeaderSince) + s.halfOpenIdleWait()
}

// halfOpenIdleWait is longer for a half-open test with failures, so that a short pause does not excuse them.
func (s *State) halfOpenIdleWait() int64 {
	if s.Outcomes.Episode != nil {
		return maxEpisodeGap
	}
	return halfOpenIdle
}
