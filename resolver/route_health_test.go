package resolver

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestRoute_AvoidsFailingEndpointsWhileAnotherIsUsable(t *testing.T) {
	endpoint := func(id, zone, revision, failing string) view.Endpoint {
		e := eligible(id, zone, 1000)
		e.Revision, e.FailingRoutes = revision, failing
		return e
	}
	split := []view.Share{{Percent: 80, Revisions: []string{"old"}}, {Percent: 20, Revisions: []string{"new"}}}
	idle := []view.Share{{Percent: 100, Revisions: []string{"old"}}, {Revisions: []string{"new"}}}
	for name, c := range map[string]struct {
		endpoints []view.Endpoint
		shares    []view.Share
		options   []Option
		want      map[string]float64
	}{
		"one fails": {
			endpoints: []view.Endpoint{endpoint("a", "", "", "cart,checkout"), endpoint("b", "", "", "cart"), endpoint("c", "", "", "")},
			want:      map[string]float64{"b": .5, "c": .5},
		},
		"all fail": {
			endpoints: []view.Endpoint{endpoint("a", "", "", "checkout"), endpoint("b", "", "", "checkout")},
			want:      map[string]float64{"a": .5, "b": .5},
		},
		"the other is excluded": {
			endpoints: []view.Endpoint{endpoint("a", "", "", "checkout"), endpoint("b", "", "", "")},
			options:   []Option{Exclude("b")}, want: map[string]float64{"a": 1},
		},
		"the local zone fails": {
			endpoints: []view.Endpoint{endpoint("a", "z1", "", "checkout"), endpoint("b", "z2", "", "")},
			want:      map[string]float64{"b": 1},
		},
		"the split holds": {
			endpoints: []view.Endpoint{endpoint("a", "", "old", "checkout"), endpoint("b", "", "old", ""), endpoint("c", "", "new", "")},
			shares:    split, want: map[string]float64{"b": .8, "c": .2},
		},
		"the other has no share": {
			endpoints: []view.Endpoint{endpoint("a", "", "old", "checkout"), endpoint("b", "", "new", "")},
			shares:    idle, want: map[string]float64{"a": 1},
		},
		"within a revision": {
			endpoints: []view.Endpoint{endpoint("a", "", "old", ""), endpoint("b", "", "new", "checkout"), endpoint("c", "", "new", "")},
			shares:    idle, options: []Option{Revision("new")}, want: map[string]float64{"c": 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixtureWithoutView("z1")
			r.publish(view.Service{Endpoints: c.endpoints, Attributes: view.Attributes{Shares: c.shares}})
			wantShares(t, r.picks(t, 2000, good, append(c.options, Route("checkout"))...), c.want)
			if r.picks(t, 100, good, Route("search"))["a"] == 0 || r.picks(t, 100, good)["a"] == 0 {
				t.Error("the endpoint lost its other requests")
			}
		})
	}
}

func TestRoute_LocalAvoidanceAppliesOnlyToTheRoute(t *testing.T) {
	for name, peerZone := range map[string]string{"penalized among peers": "z1", "ejected alone in its zone": "z2"} {
		t.Run(name, func(t *testing.T) {
			r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", peerZone, 1000), eligible("c", peerZone, 1000))
			failsOnA := func(id string) Outcome { return map[bool]Outcome{true: Failed, false: Good}[id == "a"] }
			for range 3 {
				r.picks(t, 300, failsOnA, Route("checkout"))
				r.tick()
			}
			if n := r.picks(t, 1000, failsOnA, Route("checkout"))["a"]; n > 20 {
				t.Errorf("the failing endpoint received %d of the route's 1000 requests", n)
			}
			for _, options := range [][]Option{nil, {Route("search")}} {
				if n := r.picks(t, 1000, good, options...)["a"]; n < 200 {
					t.Errorf("it received %d of 1000 requests with the options %v", n, options)
				}
			}
			if slices.ContainsFunc(r.balancer().ejectedEndpoints(), func(e EjectedEndpoint) bool { return e.Route != "checkout" }) {
				t.Errorf("ejected %v", r.balancer().ejectedEndpoints())
			}
			for range 200 {
				r.picks(t, 30, good, Route("checkout"))
				r.tick()
			}
			if n := r.picks(t, 1000, good, Route("checkout"))["a"]; n < 200 || len(r.balancer().endpoints[0].failingRoutes) > 0 {
				t.Errorf("after it recovered, it received %d of 1000 requests, and has the state %v", n, r.balancer().endpoints[0].failingRoutes)
			}
		})
	}
}

func TestRoute_FailureEverywhereEjectsNothing(t *testing.T) {
	r := newFixture("", eligible("a", "", 1000), eligible("b", "", 1000), eligible("c", "", 1000))
	for range 5 {
		r.picks(t, 300, func(string) Outcome { return Failed }, Route("checkout"))
		if r.tick(); len(r.balancer().ejectedEndpoints()) > 0 {
			t.Fatalf("ejected %v", r.balancer().ejectedEndpoints())
		}
	}
}

func TestRoute_ConnectionFailuresCountAgainstTheEndpoint(t *testing.T) {
	for o, measured := range map[Outcome]Measurement{Refused: {}, Failed: {ConnectionLost: true}} {
		r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", "z2", 1000))
		for range 5 {
			pick, _ := r.Pick("a", Route("checkout"), Instance("a"))
			pick.DoneWith(o, measured)
		}
		wantShares(t, r.picks(t, 100, good), map[string]float64{"b": 1})
	}
}
