package eligibility

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Damped is how many seconds damping adds between the first bad sample and the
// verdict; Never where the failures do not suffice at all.
type Damped struct{ Probes, Outcomes int }

// Never is a time that does not come.
const Never = 1 << 30

// Damping is what the contract adds to the detection of a total failure after
// a perfect history.
func (c Contract) Damping() Damped { return c.DampingAt(1000) }

// DampingAt is the same where only a share of what is asked fails.
func (c Contract) DampingAt(fails Permille) Damped {
	t := Prepare(c)
	return Damped{Probes: t.byProbes(fails), Outcomes: t.byOutcomes(fails)}
}

// horizon is after how many seconds a score has all but settled.
const horizon = 600

// byProbes folds rounds of looks by two probers. Failures of a share are laid
// out evenly, the first of them first.
func (c *Terms) byProbes(fails Permille) int {
	s := State{}
	for i := range int64(horizon) {
		s.Probes.see(c, Probe{Prober: uint32(i%2) + 1, Count: 1}, i*int64(max(c.ProbeInterval, 1))/2+1)
	}
	start, owed := s.Probes.At+1, 0
	for round := int64(0); round*int64(c.ProbeInterval) < horizon; round++ {
		now := start + round*int64(c.ProbeInterval)
		for prober := range uint32(2) {
			result := Good
			if owed += int(fails); owed >= 1000 || round == 0 {
				owed, result = owed-1000, Failed
			}
			s.Probes.see(c, Probe{Prober: prober + 1, Result: result}, now)
		}
		if l := s.look(c, now); l.bad > c.OutByProbes {
			return int(now - start)
		}
	}
	return Never
}

// byOutcomes folds a busy instance's results, second by second.
func (c *Terms) byOutcomes(fails Permille) int {
	const rate = 1000
	s := State{}
	for i := range int64(horizon) {
		s.Outcomes.see(c, outcome.Outcomes{OK: rate, Compared: rate, Reporters: 3}, i+1)
	}
	for i := range int64(horizon) {
		now, bad := horizon+i+1, uint32(fails)*rate/1000
		s.Outcomes.see(c, outcome.Outcomes{OK: rate - bad, Failed: bad, Compared: rate, PeerResults: rate, Reporters: 3, Hurt: 3}, now)
		if l := s.look(c, now); slices.Contains([]Blocker{NotBlocked, ProbesRequired}, l.blocker(c)) {
			return int(i) + 1
		}
	}
	return Never
}
