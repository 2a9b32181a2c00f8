package eligibility

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestHealthUnknown_IfOutcomesAreTheOnlySignal(t *testing.T) {
	contract := DefaultContract()
	contract.Profile = SignalSet{Outcomes: true}
	c := NewParams(contract)
	for name, tc := range map[string]struct {
		outcomes []outcome.Outcomes
		age      int64
		unknown  bool
	}{
		"never called":     {nil, 0, true},
		"served a request": {[]outcome.Outcomes{{OK: 1}}, 0, false},
		"idle since":       {[]outcome.Outcomes{{OK: 1}}, 60, true},
		"too few to eject": {[]outcome.Outcomes{{Failed: 1}}, 0, true},
	} {
		s := State{RegisteredAt: 1}
		s.Advance(c, Evidence{Outcomes: tc.outcomes}, ForcedEjection{}, 1)
		if got := s.HealthUnknown(c, 1+tc.age); got != tc.unknown || !s.InRotation() {
			t.Errorf("%s: unknown = %t, in rotation = %t", name, got, s.InRotation())
		}
	}
}

func TestHealthUnknown_WhileNoProberChecksAReadyInstance(t *testing.T) {
	for _, ready := range []bool{true, false} {
		c, s := NewParams(DefaultContract()), State{RegisteredAt: 1}
		for tick := int64(1); tick < 10; tick++ {
			s.Self = SelfReportState{At: tick, Ready: ready}
			s.Evaluate(c, ForcedEjection{Listening: true}, tick)
			if got, want := s.HealthUnknown(c, tick), ready && tick > firstProbeWait; got != want || s.Rule != Starting {
				t.Errorf("ready %t, tick %d: HealthUnknown = %t with rule %v, want %t while starting", ready, tick, got, s.Rule, want)
			}
		}
	}
}

func TestStarting_InstanceThatServesDoesNotWaitLongForAProber(t *testing.T) {
	for _, tc := range []struct {
		outcomes []outcome.Outcomes
		want     bool
	}{{[]outcome.Outcomes{{OK: 1}}, true}, {[]outcome.Outcomes{{Failed: 1}}, false}, {nil, false}} {
		c, s := NewParams(DefaultContract()), State{RegisteredAt: 1}
		for tick := int64(1); tick <= 1+firstProbeWait; tick++ {
			s.Self = SelfReportState{At: tick, Ready: true}
			s.Advance(c, Evidence{Outcomes: tc.outcomes}, ForcedEjection{Listening: true}, tick)
		}
		if s.InRotation() != tc.want {
			t.Errorf("with %+v: the rule is %v, want in rotation = %t", tc.outcomes, s.Rule, tc.want)
		}
	}
}
