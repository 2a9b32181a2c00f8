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
