package rescue

// An observation says which side a random choice has put a success or a failure on.
type observation struct {
	// adverse is set if the revision had the failure, or the baseline the success.
	adverse bool
	// chance is the probability of the choice that was made. If the revision is innocent, the result of a request
	// does not depend on it.
	chance float64
}

const (
	// adverseIfGuilty is how often an observation is expected to be adverse for a bad release.
	adverseIfGuilty = 0.95
	// A test whose odds have fallen to hopelessOdds is replaced, so that a calm past does not hide a later failure.
	hopelessOdds = 0.01
)

// signTest is a sequential test of whether observations are adverse more often than chance allows. For an innocent
// revision, odds is a martingale that starts at 1, so it reaches a threshold with a probability of at most
// 1/threshold (Ville's inequality). The zero value has not begun.
type signTest struct {
	odds, threshold       float64
	adverse, observations uint32
}

// tests counts those that a trial has begun. The nth gets 1/(n(n+1)) of its errorRate, which sums to all of it.
type tests struct{ begun, errorRate float64 }

func (n *tests) begin() signTest {
	n.begun++
	return signTest{odds: 1, threshold: n.begun * (n.begun + 1) / n.errorRate}
}

func (s *signTest) add(o observation, n *tests) {
	if s.odds <= hopelessOdds {
		*s = n.begin()
	}
	s.observations++
	likelihood := 1 - adverseIfGuilty
	if o.adverse {
		s.adverse++
		likelihood = adverseIfGuilty
	}
	s.odds *= likelihood / o.chance
}

func (s *signTest) convicts() bool { return s.observations > 0 && s.odds >= s.threshold }
