package eligibility

import "github.com/fairlead-platform/fairlead/internal/schema/outcome"

// FailureStreak counts an instance's requests in its latest seconds, in each of which it failed some.
//
// It bounds damping. The average of a failure rate starts from the instance's healthy past, and nears the true rate
// slowly. A streak leaves that past out.
type FailureStreak struct {
	Start int64 // tick of its first failure
	outcome.Sample
}

const (
	// minStreakSeconds keeps a burst of failures from ejecting an instance, however many requests it has.
	minStreakSeconds = 4
	// streakZScore is how significantly a streak's failure rate must exceed the threshold for an ejection.
	streakZScore = 3
)

// extend returns s with one report added. A streak lasts for one window at most, so that it describes the present.
func (s FailureStreak) extend(c *Params, report outcome.Sample, nowTick int64) FailureStreak {
	switch {
	case failureRate(report) < c.RecoveryThreshold:
		return FailureStreak{}
	case s.Results == 0, nowTick-s.Start >= windowSeconds:
		return FailureStreak{nowTick, report}
	}
	return FailureStreak{s.Start, s.Plus(report)}
}

// isConclusive reports whether the streak, which ends at lastTick, shows that the failure rate is above the threshold.
func (s FailureStreak) isConclusive(c *Params, lastTick int64) bool {
	if lastTick-s.Start+1 < minStreakSeconds || s.Results < uint64(c.MinRequestVolume) {
		return false
	}
	rate, threshold := uint64(failureRate(s.Sample)), uint64(c.ErrorRateThreshold)
	if rate <= threshold {
		return false
	}
	gap, variance := rate-threshold, threshold*(1000-threshold)
	return gap*gap*s.Results > streakZScore*streakZScore*variance
}
