package eligibility

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

func TestConfidence_FreshSignalsAndAge(t *testing.T) {
	c := DefaultContract()
	all := Evidence{Probes: []Probe{{Prober: 1}}, Self: &SelfReport{Ready: true}, Outcomes: []outcome.Outcomes{{OK: 9, Reporters: 1}}}
	quiet := Evidence{Probes: []Probe{{Prober: 1}}}
	for _, x := range []struct {
		name    string
		profile SignalSet
		seen    []Evidence // one per tick, starting at 100
		now     int64
		want    Freshness
	}{
		{"no evidence", c.Profile, nil, 100, Freshness{Age: -1}},
		{"all fresh", c.Profile, []Evidence{all}, 103, Freshness{Fresh: c.Profile, Age: 3}},
		{"only probes fresh", c.Profile, []Evidence{all, 30: quiet}, 132, Freshness{Fresh: SignalSet{Probe: true}, Age: 2}},
		{"all stale", c.Profile, []Evidence{all}, 140, Freshness{Age: 40}},
		{"undeclared signals are ignored", SignalSet{Outcomes: true}, []Evidence{all, 5: quiet}, 105, Freshness{Fresh: SignalSet{Outcomes: true}, Age: 5}},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := c
			c.Profile = x.profile
			params, s := NewParams(c), &State{RegisteredAt: 100}
			for i, e := range x.seen {
				s.Advance(params, e, ForcedEjection{}, 100+int64(i))
			}
			if got := s.Freshness(params, x.now); got != x.want {
				t.Errorf("Confidence = %+v, want %+v", got, x.want)
			}
		})
	}
}
