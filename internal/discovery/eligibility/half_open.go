package eligibility

// An instance that was ejected for failing or slow requests must pass a half-open test, in which it
// receives limited traffic to show that it has recovered.
const (
	// halfOpenSuccesses is the number of successful requests needed to pass.
	halfOpenSuccesses = 10
	// halfOpenFailures is the smallest number of failed requests that ejects the instance again.
	halfOpenFailures = 3
	// halfOpenZDiscount lowers the z-scores needed to eject again, as the instance has failed before.
	halfOpenZDiscount = 2
	// halfOpenIdle is the number of seconds without results after which a service counts as idle.
	halfOpenIdle = 60
)

// halfOpenPassed reports whether an ejected instance has passed its recovery test: it served enough
// requests without failing more or responding more slowly than its peers, or the service has no traffic
// to test it with.
func (s *State) halfOpenPassed(c *Params, a *assessment, nowTick int64) bool {
	// A slow run blocks recovery only if most of it is slow: with mixed request costs, it may never end.
	return s.HalfOpenOK >= halfOpenSuccesses && s.Outcomes.Episode == nil && !a.latency.mostlySlow || nowTick >= s.halfOpenIdleDeadline(c)
}

// halfOpenIdleDeadline returns the tick at which a recovering instance is assumed to be healthy if
// the service gets no more requests to test it with.
func (s *State) halfOpenIdleDeadline(c *Params) int64 {
	return max(s.HalfOpenSince, s.Outcomes.Last, c.LastTraffic, c.LeaderSince) + s.halfOpenIdleTimeout()
}

// halfOpenIdleTimeout returns how many seconds a recovering instance waits for test traffic before it
// is assumed to be healthy. The timeout is longer if its recent requests failed.
func (s *State) halfOpenIdleTimeout() int64 {
	if s.Outcomes.Episode != nil {
		return maxFailureRunGap
	}
	return halfOpenIdle
}
