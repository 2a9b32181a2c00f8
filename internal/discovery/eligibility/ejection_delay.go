package eligibility

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// EjectionDelay is how many seconds failing probes, or failing requests, take to eject an instance.
type EjectionDelay struct{ Probes, Outcomes int }

// NeverEjected is the [EjectionDelay] for a failure rate that is too low to eject an instance.
const NeverEjected = 1 << 30

// EjectionDelay returns the time to eject a healthy instance that starts to fail at failRate.
func (c Contract) EjectionDelay(failRate Permille) EjectionDelay {
	t := NewParams(c)
	return EjectionDelay{Probes: t.secondsToEjectByProbes(failRate), Outcomes: t.secondsToEjectByOutcomes(failRate)}
}

// simulationSeconds is how long [Contract.EjectionDelay] simulates an instance as healthy, and then
// as failing. It is long enough for the moving averages of failure rates to settle.
const simulationSeconds = 600

// secondsToEjectByProbes simulates an instance that starts to fail its probes at failRate. It returns
// NeverEjected if that rate is too low.
func (p *Params) secondsToEjectByProbes(failRate Permille) int {
	s := State{}
	for i := range int64(simulationSeconds) {
		s.Probes.observe(p, Probe{Prober: uint32(i%2) + 1, Count: 1}, i*int64(max(p.ProbeInterval, 1))/2+1)
	}
	start, carry := s.Probes.At+1, 0
	for round := int64(0); round*int64(p.ProbeInterval) < simulationSeconds; round++ {
		now := start + round*int64(p.ProbeInterval)
		for prober := range uint32(2) {
			result := Good
			if carry += int(failRate); carry >= 1000 || round == 0 {
				carry, result = carry-1000, Failed
			}
			s.Probes.observe(p, Probe{Prober: prober + 1, Result: result}, now)
		}
		if a := s.assess(p, now); a.probeFailureRate > p.ProbeFailureThreshold {
			return int(now - start)
		}
	}
	return NeverEjected
}

// secondsToEjectByOutcomes simulates an instance that starts to fail requests at failRate. It returns
// NeverEjected if that rate is too low.
func (p *Params) secondsToEjectByOutcomes(failRate Permille) int {
	const rate = 1000
	s := State{}
	for i := range int64(simulationSeconds) {
		s.Outcomes.observe(p, outcome.Outcomes{OK: rate, Compared: rate, Reporters: 3}, i+1)
	}
	for i := range int64(simulationSeconds) {
		now, bad := simulationSeconds+i+1, uint32(failRate)*rate/1000
		s.Outcomes.observe(p, outcome.Outcomes{OK: rate - bad, Failed: bad, Compared: rate, PeerResults: rate, Reporters: 3, Failing: 3}, now)
		if a := s.assess(p, now); slices.Contains([]EjectionBlocker{NotBlocked, ProbesRequired}, a.ejectionBlocker(p)) {
			return int(i) + 1
		}
	}
	return NeverEjected
}
