package resolver

import (
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// failing returns an outcome function that yields o for the given endpoints and Good for the rest.
func failing(o Outcome, ids ...string) func(string) Outcome {
	return func(id string) Outcome {
		for _, x := range ids {
			if x == id {
				return o
			}
		}
		return Good
	}
}

func fourEndpoints() []view.Endpoint {
	return []view.Endpoint{eligible("a", "", 1000), eligible("b", "", 1000), eligible("c", "", 1000), eligible("d", "", 1000)}
}

// fourRevisions returns endpoints that cannot be penalized, because none has a peer in its revision.
func fourRevisions() []view.Endpoint {
	endpoints := fourEndpoints()
	for i := range endpoints {
		endpoints[i].Revision = endpoints[i].ID
	}
	return endpoints
}

func (r *fixture) ejectedIDs() string {
	out := ""
	for _, e := range r.balancer().ejectedEndpoints() {
		out += e.ID
	}
	return out
}

func TestEjection_ConsecutiveFailures(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	got := r.picks(t, 2000, failing(Failed, "a"))
	if got["a"] != 5 || r.ejectedIDs() != "a" {
		t.Errorf("picked %v and ejected %q, want a ejected after 5 picks", got, r.ejectedIDs())
	}
	if e := r.balancer().ejectedEndpoints(); e[0].Reason != EjectedConsecutive || e[0].Remaining != 5*time.Second {
		t.Errorf("ejected %+v, want 5s for consecutive failures", e)
	}
}

func TestEjection_SuccessResetsConsecutiveFailures(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	n := 0
	r.picks(t, 2000, func(id string) Outcome {
		if id != "a" {
			return Good
		}
		if n++; n%5 == 0 { // the 80% failure rate is not evaluated without a tick
			return Good
		}
		return Failed
	})
	if r.ejectedIDs() != "" {
		t.Errorf("ejected %q, want none", r.ejectedIDs())
	}
}

func TestEjection_HighFailureRate(t *testing.T) {
	r := newFixture("", fourRevisions()...)
	n := 0
	for range 10 {
		r.picks(t, 100, func(id string) Outcome {
			if n++; id == "a" && n%3 != 0 {
				return Failed
			}
			return Good
		})
		r.tick()
	}
	if e := r.balancer().ejectedEndpoints(); len(e) != 1 || e[0].ID != "a" {
		t.Errorf("ejected %+v, want only a", e)
	}
}

func TestEjection_IgnoresServiceWideFailures(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	for range 20 {
		r.picks(t, 100, failing(Failed, "a", "b", "c", "d"))
		r.tick()
	}
	if n := r.balancer().ejections.Load(); n > 1 { // one endpoint may fail five times before any other fails
		t.Errorf("%d ejections, want at most 1", n)
	}
}

func TestEjection_TwoRefusedConnections(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	got := r.picks(t, 2000, func(id string) Outcome {
		if id == "a" {
			return Refused
		}
		return Failed
	})
	if got["a"] != 2 || r.balancer().ejectedEndpoints()[0].Reason != EjectedRefused {
		t.Errorf("picked %v and ejected %+v, want a ejected after 2 picks", got, r.balancer().ejectedEndpoints())
	}
}

func TestEjection_StaleAddressIsNotReportedAsFailure(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	got := r.picks(t, 2000, failing(Stale, "a"))
	if got["a"] != 1 || r.ejectedIDs() != "a" {
		t.Errorf("picked %v and ejected %q, want a ejected after 1 pick", got, r.ejectedIDs())
	}
	for _, row := range r.balancer().tick(r.now) {
		if row.GetInstance() == "a" || row.GetFailed() != 0 {
			t.Errorf("reported %v", row)
		}
	}
}

func TestEjection_RespectsMaxFraction(t *testing.T) {
	for n, want := range map[int]int{1: 0, 2: 1, 3: 1, 4: 2, 9: 4} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			r := newFixture("", manyEndpoints(n)...)
			r.picks(t, 400*n, func(string) Outcome { return Refused })
			if got := len(r.balancer().ejectedEndpoints()); got != want {
				t.Errorf("%d of %d ejected, want %d", got, n, want)
			}
		})
	}
}

func TestEjection_DurationDoublesAndResets(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	ejected := func() (duration time.Duration) {
		t.Helper()
		r.picks(t, 200, failing(Refused, "a"))
		e := r.balancer().ejectedEndpoints()
		if len(e) != 1 {
			t.Fatalf("ejected %+v, want one endpoint", e)
		}
		return e[0].Remaining
	}
	wait := func(d time.Duration, o Outcome) {
		for end := r.now + d; r.now < end; {
			r.tick()
			r.picks(t, 20, failing(o, "a"))
		}
	}
	var got []time.Duration
	for range 4 {
		d := ejected()
		got = append(got, d)
		for end := r.now + d; r.now < end; {
			r.tick()
		}
		if r.ejectedIDs() != "" {
			t.Fatalf("still ejected after %s", d)
		}
	}
	if fmt.Sprint(got) != "[5s 10s 20s 40s]" {
		t.Errorf("ejection durations = %v, want doubling from 5s", got)
	}
	wait(90*time.Second, Good)
	if d := ejected(); d != 5*time.Second {
		t.Errorf("ejection duration after a healthy period = %s, want 5s", d)
	}
}

func TestEjection_FirstFailureAfterReturnEjectsAgain(t *testing.T) {
	r := newFixture("", fourRevisions()...)
	r.picks(t, 200, failing(Failed, "a"))
	for range 6 {
		r.tick()
	}
	if got := r.picks(t, 200, failing(Failed, "a")); got["a"] != 1 || r.ejectedIDs() != "a" {
		t.Errorf("picked %v and ejected %q, want a ejected after 1 pick", got, r.ejectedIDs())
	}
}

func TestEjection_CausesZoneSpillover(t *testing.T) {
	r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", "z1", 1000), eligible("c", "z2", 1000), eligible("d", "z2", 1000))
	r.picks(t, 200, failing(Refused, "a"))
	// z1 has a third of the remaining capacity instead of half, so two thirds of its requests stay
	// local.
	wantShares(t, r.picks(t, 20_000, good), map[string]float64{"b": 2. / 3, "c": 1. / 6, "d": 1. / 6})
}

func TestEjection_SurvivesViewChange(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	r.picks(t, 200, failing(Refused, "a"))
	r.set(fourEndpoints()...)
	if got := r.picks(t, 200, good); got["a"] != 0 {
		t.Errorf("picked %v", got)
	}
	r.set(fourEndpoints()[1:]...)
	r.tick()
	r.set(fourEndpoints()...)
	if got := r.picks(t, 200, good); got["a"] != 0 {
		t.Errorf("picked %v after a was removed and added again, want no picks of a", got)
	}
}

func TestEjection_FailsOpenWhenAllAreEjected(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	r.picks(t, 400, failing(Refused, "a", "b"))
	r.set(fourEndpoints()[:2]...)
	wantShares(t, r.picks(t, 1000, good), map[string]float64{"a": .5, "b": .5})
}

func TestEjection_Disabled(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	r.balancer().ejection.Disabled = true
	r.picks(t, 400, failing(Refused, "a"))
	for range 10 {
		r.tick()
	}
	if r.ejectedIDs() != "" {
		t.Errorf("ejected %q, want none", r.ejectedIDs())
	}
}
