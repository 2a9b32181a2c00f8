package eligibility

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// DampingDelay is the number of seconds from the first failed sample to ejection, for each signal.
type DampingDelay struct{ Probes, Outcomes int }

// Never is the delay for a failure rate that is too low to cause an ejection.
const Never = 1 << 30

// Damping returns the time to eject an instance that fails completely after a perfect history.
func (c Contract) Damping() DampingDelay { return c.DampingAt(1000) }

// DampingAt returns the time to eject an instance that fails at failRate after a perfect history.
func (c Contract) DampingAt(failRate Permille) DampingDelay {
	t := Prepare(c)
	return DampingDelay{Probes: t.probeDelay(failRate), Outcomes: t.outcomeDelay(failRate)}
}

// horizon is the simulated time in seconds, long enough for decayed rates to converge.
const horizon = 600

// probeDelay returns the seconds until ejection, or Never, if two probers start to fail at failRate.
func (c *Params) probeDelay(failRate Permille) int {
	s := State{}
	for i := range int64(horizon) {
		s.Probes.observe(c, Probe{Prober: uint32(i%2) + 1, Count: 1}, i*int64(max(c.ProbeInterval, 1))/2+1)
	}
	start, carry := s.Probes.At+1, 0
	for round := int64(0); round*int64(c.ProbeInterval) < horizon; round++ {
		now := start + round*int64(c.ProbeInterval)
		for prober := range uint32(2) {
			result := Good
			if carry += int(failRate); carry >= 1000 || round == 0 {
				carry, result = carry-1000, Failed
			}
			s.Probes.observe(c, Probe{Prober: prober + 1, Result: result}, now)
		}
		if a := s.assess(c, now); a.probeFailureRate > c.ProbeFailureThreshold {
			return int(now - start)
		}
	}
	return Never
}

// outcomeDelay returns the seconds until ejection, or Never, if requests start to fail at failRate.
func (c *Params) outcomeDelay(failRate Permille) int {
	const rate = 1000
	s := State{}
	for i := range int64(horizon) {
		s.Outcomes.observe(c, outcome.Outcomes{OK: rate, Compared: rate, Reporters: 3}, i+1)
	}
	for i := range int64(horizon) {
		now, bad := horizon+i+1, uint32(failRate)*rate/1000
		s.Outcomes.observe(c, outcome.Outcomes{OK: rate - bad, Failed: bad, Compared: rate, PeerResults: rate, Reporters: 3, Failing: 3}, now)
		if a := s.assess(c, now); slices.Contains([]Blocker{NotBlocked, ProbesRequired}, a.blocker(c)) {
			return int(i) + 1
		}
	}
	return Never
}
