package eligibility

// An instance that was ejected for failing requests must pass a half-open test, in which it receives
// limited traffic to show that it has recovered.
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

// halfOpenPassed reports whether an ejected instance has passed its recovery test: it served enough
// requests without failing more than its peers, or the service has no traffic to test it with.
func (s *State) halfOpenPassed(c *Params, now int64) bool {
	return s.HalfOpenOK >= halfOpenSuccesses && s.Outcomes.Episode == nil || now >= s.halfOpenIdleAt(c)
}

// halfOpenIdleAt returns the tick at which an ejected instance passes its recovery (half-open) test
// by default, if the service gets no more requests to test it with.
func (s *State) halfOpenIdleAt(c *Params) int64 {
	return max(s.HalfOpenSince, s.Outcomes.Last, c.LastTraffic, c.LeaderSince) + s.halfOpenIdleWait()
}

// halfOpenIdleWait returns the seconds without traffic after which a recovery (half-open) test passes
// by default. The wait is longer after failures, so that a short pause does not excuse them.
func (s *State) halfOpenIdleWait() int64 {
	if s.Outcomes.Episode != nil {
		return maxEpisodeGap
	}
	return halfOpenIdle
}
