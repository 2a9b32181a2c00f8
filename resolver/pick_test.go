package resolver

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// fixture is a resolver with a manual clock and no control plane.
type fixture struct {
	*Resolver
	now time.Duration
}

func newFixture(zone string, endpoints ...view.Endpoint) *fixture {
	r := newFixtureWithoutView(zone)
	r.set(endpoints...)
	return r
}

func newFixtureWithoutView(zone string) *fixture {
	r := &fixture{Resolver: &Resolver{rebuild: make(chan struct{}, 1)}}
	cfg := Config{Zone: zone}
	cfg.Ejection.setDefaults()
	cfg.Retry.setDefaults()
	p := newServiceBalancer("a", &cfg, &r.requests, func() time.Duration { return r.now }, r.requestRebuild, func(Event) {})
	r.balancers.Store(&map[string]*serviceBalancer{"a": p})
	return r
}

func (r *fixture) balancer() *serviceBalancer { return (*r.balancers.Load())["a"] }

func (r *fixture) set(endpoints ...view.Endpoint) { r.publish(view.Service{Endpoints: endpoints}) }

func (r *fixture) publish(v view.Service) {
	v.Name = "a"
	slices.SortFunc(v.Endpoints, func(a, b view.Endpoint) int {
		if a.ID < b.ID {
			return -1
		}
		return 1
	})
	r.balancer().setView(&v)
	r.balancer().loadTable() // some tests use the endpoints without picking
}

// tick advances the clock by one second and does the work of runMaintenance.
func (r *fixture) tick() {
	r.now += time.Second
	r.balancer().tick(r.now)
}

func (r *fixture) rebuildTable() { r.balancer().rebuildIfDirty() }

// picks completes n picks with the given outcomes and returns the count per instance.
func (r *fixture) picks(t testing.TB, n int, outcome func(id string) Outcome, options ...Option) map[string]int {
	t.Helper()
	out := map[string]int{}
	for range n {
		p, err := r.Pick("a", options...)
		if err != nil {
			t.Fatal(err)
		}
		out[p.ID()]++
		p.Done(outcome(p.ID()))
		r.rebuildTable()
	}
	return out
}

func good(string) Outcome { return Good }

func eligible(id, zone string, weight int) view.Endpoint {
	return view.Endpoint{ID: id, Address: id + ":80", Zone: zone, Weight: weight, Verdict: view.Eligible}
}

// near reports whether got is within five standard deviations of share*n.
func near(got, n int, share float64) bool {
	return math.Abs(float64(got)-share*float64(n)) <= 5*math.Sqrt(float64(n)*share*(1-share))+1
}

func wantShares(t *testing.T, got map[string]int, want map[string]float64) {
	t.Helper()
	n := 0
	for _, c := range got {
		n += c
	}
	for id, share := range want {
		if !near(got[id], n, share) {
			t.Errorf("%s was picked %d times of %d, want a share of %.3f", id, got[id], n, share)
		}
	}
	for id := range got {
		if _, expected := want[id]; !expected {
			t.Errorf("%s was picked %d times", id, got[id])
		}
	}
}

func TestPick_FollowsWeights(t *testing.T) {
	r := newFixture("", eligible("a", "", 1000), eligible("b", "", 500), eligible("c", "", 1), eligible("d", "", 0))
	wantShares(t, r.picks(t, 60_000, good), map[string]float64{"a": 1000. / 1501, "b": 500. / 1501, "c": 1. / 1501})
}

func TestPick_PrefersLocalZone(t *testing.T) {
	r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", "z2", 1000), eligible("c", "z3", 1000))
	wantShares(t, r.picks(t, 1000, good), map[string]float64{"a": 1})
}

func TestPick_AnyZoneDisablesLocality(t *testing.T) {
	v := view.Service{Attributes: view.Attributes{AnyZone: true}, Endpoints: []view.Endpoint{eligible("a", "z1", 1000), eligible("b", "z2", 1000), eligible("c", "z3", 500)}}
	r := newFixture("z1")
	r.publish(v)
	wantShares(t, r.picks(t, 60_000, good), map[string]float64{"a": .4, "b": .4, "c": .2})
	v.AnyZone = false
	r.publish(v)
	wantShares(t, r.picks(t, 1000, good), map[string]float64{"a": 1})
}

func TestPick_SpillsOverFromSmallZone(t *testing.T) {
	// z1 has a sixth of the capacity instead of a third, so half of its requests stay local. The rest
	// go to z2, the only zone with spare capacity.
	r := newFixture("z1", eligible("a", "z1", 500), eligible("b", "z2", 1000), eligible("c", "z2", 500), eligible("d", "z3", 1000))
	wantShares(t, r.picks(t, 60_000, good), map[string]float64{"a": .5, "b": .5 * 2 / 3, "c": .5 / 3})
}

func TestPick_BalancesLoadAcrossZones(t *testing.T) {
	endpoints := []view.Endpoint{eligible("a", "z1", 1000), eligible("b", "z2", 1000), eligible("c", "z2", 1000), eligible("d", "z2", 1000), eligible("e", "z3", 500)}
	sum := map[string]int{}
	const each = 30_000
	for _, zone := range []string{"z1", "z2", "z3"} {
		for id, n := range newFixture(zone, endpoints...).picks(t, each, good) {
			sum[id] += n
		}
	}
	wantShares(t, sum, map[string]float64{"a": 1 / 4.5, "b": 1 / 4.5, "c": 1 / 4.5, "d": 1 / 4.5, "e": .5 / 4.5})
}

func TestPick_AvoidsDegradedZone(t *testing.T) {
	v := view.Service{
		Endpoints: []view.Endpoint{eligible("a", "z1", 1000), eligible("b", "z2", 1000), eligible("c", "z3", 1000)},
		Zones:     []view.ZoneStatus{{Group: "g", Zone: "z1", DegradedConfidence: true}, {Group: "g", Zone: "z2"}, {Group: "g", Zone: "z3"}},
	}
	r := newFixture("z1")
	r.publish(v)
	wantShares(t, r.picks(t, 10_000, good), map[string]float64{"b": .5, "c": .5})
	r = newFixture("z2")
	r.publish(v)
	wantShares(t, r.picks(t, 1000, good), map[string]float64{"b": 1})
	for i := range v.Zones {
		v.Zones[i].DegradedConfidence = true
	}
	r = newFixture("z1")
	r.publish(v)
	wantShares(t, r.picks(t, 1000, good), map[string]float64{"a": 1})
}

func TestPick_PrefersLessLoadedEndpoint(t *testing.T) {
	r := newFixture("", eligible("a", "", 1000), eligible("b", "", 1000), eligible("c", "", 1000))
	for range 300 { // all stay in flight
		if _, err := r.Pick("a"); err != nil {
			t.Fatal(err)
		}
	}
	for _, m := range r.balancer().endpoints {
		if n := m.inflight.Load(); n < 95 || n > 105 {
			t.Errorf("%s has %d in flight", m.ID, n)
		}
	}
}

func TestEndpointStats_SurviveViewChange(t *testing.T) {
	r := newFixture("", eligible("a", "", 1000), eligible("b", "", 1000))
	pending, err := r.Pick("a", Exclude("b"))
	if err != nil {
		t.Fatal(err)
	}
	r.set(eligible("b", "", 1000), eligible("c", "", 1000)) // a is removed with a request in flight
	r.tick()
	r.set(eligible("a", "", 500), eligible("b", "", 1000))
	if n := r.balancer().endpoints[0].inflight.Load(); n != 1 {
		t.Errorf("%d requests in flight at a", n)
	}
	pending.Done(Good)
	pending.Done(Failed) // a second Done is ignored
	rows := r.balancer().tick(0)
	if len(rows) != 1 || rows[0].GetInstance() != "a" || rows[0].GetOk() != 1 || rows[0].GetFailed() != 0 {
		t.Errorf("reported %v", rows)
	}
}

func TestEndpointStats_ReportedAfterRemovalThenDropped(t *testing.T) {
	r := newFixture("", eligible("a", "", 1000), eligible("b", "", 1000))
	pending, err := r.Pick("a", Exclude("b"))
	if err != nil {
		t.Fatal(err)
	}
	r.set(eligible("b", "", 1000))
	r.tick()
	if len(r.balancer().removedStats) != 1 {
		t.Fatal("the stats were dropped with a request in flight")
	}
	pending.Done(Failed)
	if rows := r.balancer().tick(0); len(rows) != 1 || rows[0].GetFailed() != 1 {
		t.Errorf("reported %v", rows)
	}
	if r.tick(); len(r.balancer().removedStats) != 0 {
		t.Error("the stats of the removed endpoint were not dropped")
	}
}

func TestPick_OptionsFilterEndpoints(t *testing.T) {
	unknown, silent := eligible("c", "", 1000), eligible("d", "", 1000)
	unknown.Verdict, silent.HealthUnknown = view.Unknown, true
	second := eligible("b", "", 10)
	second.Revision = "a-00002"
	r := newFixture("", eligible("a", "", 1000), second, unknown, silent)
	for name, c := range map[string]struct {
		options []Option
		want    map[string]float64
		err     error
	}{
		"one excluded":         {[]Option{Exclude("a"), Exclude("d")}, map[string]float64{"b": 10. / 1010, "c": 1000. / 1010}, nil},
		"all excluded":         {[]Option{Exclude("a"), Exclude("b"), Exclude("c"), Exclude("d")}, nil, ErrNoMatch},
		"a revision":           {[]Option{Revision("a-00002")}, map[string]float64{"b": 1}, nil},
		"no such revision":     {[]Option{Revision("a-00003")}, nil, ErrNoMatch},
		"verified required":    {[]Option{RequireVerified()}, map[string]float64{"a": 1000. / 1010, "b": 10. / 1010}, nil},
		"verified preferred":   {[]Option{PreferVerified(), Exclude("a"), Exclude("b")}, map[string]float64{"c": .5, "d": .5}, nil},
		"no verified endpoint": {[]Option{RequireVerified(), Exclude("a"), Exclude("b")}, nil, ErrNoMatch},
	} {
		t.Run(name, func(t *testing.T) {
			if c.err != nil {
				if _, err := r.Pick("a", c.options...); !errors.Is(err, c.err) {
					t.Errorf("got %v", err)
				}
				return
			}
			wantShares(t, r.picks(t, 5000, good, c.options...), c.want)
		})
	}
}

func TestPick_CountsNoEndpointAsUnroutable(t *testing.T) {
	for name, options := range map[string][]Option{"plain": nil, "with options": {PreferVerified()}} {
		r := newFixture("")
		_, err := r.Pick("a", options...)
		if _, _, n := r.requests.totals(); !errors.Is(err, ErrNoEndpoint) || n != 1 {
			t.Errorf("%s: error %v and %d unroutable calls, want ErrNoEndpoint and 1", name, err, n)
		}
	}
}

func TestPick_BuildsTableOnFirstUse(t *testing.T) {
	r := newFixtureWithoutView("")
	for _, id := range []string{"old", "new"} {
		r.applyView(&view.Service{Name: "a", Endpoints: []view.Endpoint{{ID: id, Weight: view.FullWeight}}})
	}
	r.tick()
	if s := r.balancer().status(ViewStatus{}); s.Endpoints != 1 || !r.hasView("a") || r.balancer().table.Load() != nil {
		t.Fatalf("before the first pick: status %+v, table %v; want one endpoint and no table", s, r.balancer().table.Load())
	}
	if p, err := r.Pick("a"); p.ID() != "new" {
		t.Errorf("picked %q, %v; want new", p.ID(), err)
	}
}

func TestPick_DoesNotAllocate(t *testing.T) {
	r := newFixture("z1", manyEndpoints(3000)...)
	for name, options := range map[string][]Option{"plain": nil, "a retry": {Exclude("i0001"), PreferVerified()}} {
		if n := testing.AllocsPerRun(1000, func() {
			p, err := r.Pick("a", options...)
			if err != nil {
				t.Fatal(err)
			}
			p.Done(Good)
		}); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
	if n := testing.AllocsPerRun(1000, func() {
		p, _ := r.Pick("a", Exclude("i0001"), Exclude("i0002"), Retry())
		p.Done(Good)
	}); n != 0 {
		t.Errorf("with options: %v allocations", n)
	}
}

func manyEndpoints(n int) (out []view.Endpoint) {
	for i := range n {
		out = append(out, eligible(fmt.Sprintf("i%04d", i), fmt.Sprintf("z%d", i%3), 1000))
	}
	return out
}

func TestPick_Matches(t *testing.T) {
	p, fallback := Pick{endpoint: &lbEndpoint{Endpoint: &view.Endpoint{ID: "01JAAAAAAAAAAAAA0123456789"}}}, Pick{}
	for id, want := range map[string]bool{
		"": true, p.ID(): true, "01JBBBBBBBBBBBBB0123456789": true, "01JBBBBBBBBBBBBB9876543210": false,
	} {
		if p.Matches(id) != want || !fallback.Matches(id) {
			t.Errorf("Matches(%q) = %v, want %v; fallback: %v", id, p.Matches(id), want, fallback.Matches(id))
		}
	}
}
