package resolver

import (
	"math/rand/v2"
	"testing"
)

func TestEjection_RandomUniformFailuresEjectNothing(t *testing.T) {
	for _, rate := range []int{1, 4, 10, 200} {
		r, random := newFixture("", fourEndpoints()...), rand.New(rand.NewPCG(1, 2))
		p := r.balancer()
		for range 20_000 / rate {
			for range rate {
				outcome := Good
				if random.IntN(4) == 0 {
					outcome = Failed
				}
				p.recordOutcome(p.endpoints[random.IntN(4)].endpointStats, outcome)
			}
			r.tick()
		}
		if n := p.ejections.Load(); n > 0 {
			t.Errorf("%d requests/s: %d ejections", rate, n)
		}
	}
}

func TestEjection_HalfOfTheEndpointsFailFromTheStart(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	r.picks(t, 2000, failing(Failed, "a", "b"))
	if got := r.ejectedIDs(); got != "ab" {
		t.Errorf("ejected %q, want a and b", got)
	}
}
