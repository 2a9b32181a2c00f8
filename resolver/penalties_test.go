package resolver

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// serve sends n requests, one every 10 ms of the fixture's clock, and returns the count per instance.
// A latency of zero is a failure.
func (r *fixture) serve(t *testing.T, n int, latency func(id string) time.Duration, options ...Option) map[string]int {
	t.Helper()
	got := map[string]int{}
	for range n {
		p, err := r.Pick("a", options...)
		if err != nil {
			t.Fatal(err)
		}
		got[p.ID()]++
		if d := latency(p.ID()); d == 0 {
			p.Done(Failed)
		} else {
			p.DoneWith(Good, Measurement{Latency: d})
		}
		r.rebuildTable()
		if r.now += 10 * time.Millisecond; r.now%time.Second == 0 {
			r.balancer().tick(r.now)
		}
	}
	return got
}

// latencies gives the listed endpoints latency d, and the others 10 ms.
func latencies(d time.Duration, ids ...string) func(string) time.Duration {
	listed := failing(Failed, ids...)
	return func(id string) time.Duration {
		if listed(id) == Failed {
			return d
		}
		return 10 * time.Millisecond
	}
}

func (r *fixture) penalties() (out string) {
	for _, e := range r.balancer().penalizedEndpoints() {
		out += e.ID + ":" + string(e.Reason)
	}
	return out
}

func TestPenalty_TrickleAndRecovery(t *testing.T) {
	for reason, latency := range map[PenaltyReason]time.Duration{PenalizedSlow: time.Second, PenalizedFailing: 0} {
		r := newFixture("", fourEndpoints()...)
		r.serve(t, 500, latencies(0))
		r.serve(t, 1000, latencies(latency, "a")) // outlasts an ejection that comes before the penalty
		got := r.serve(t, 2000, latencies(latency, "a"))
		if r.penalties() != "a:"+string(reason) || r.ejectedIDs() != "" || got["a"] < 4 || got["a"] > 12 {
			t.Errorf("%s: penalties = %q, ejected = %q, picks = %v; want a trickle for a", reason, r.penalties(), r.ejectedIDs(), got)
		}
		r.serve(t, 600, latencies(0))
		wantShares(t, r.serve(t, 2000, latencies(0)), map[string]float64{"a": .25, "b": .25, "c": .25, "d": .25})
	}
}

func TestPenalty_CanBeDisabled(t *testing.T) {
	byContract, byConfig := newFixture(""), newFixture("", fourEndpoints()...)
	byContract.publish(view.Service{Endpoints: fourEndpoints(), Attributes: view.Attributes{Slow: view.SlowThreshold{Disabled: true}}})
	byConfig.balancer().ejection.Disabled = true
	for _, r := range []*fixture{byContract, byConfig} {
		wantShares(t, r.serve(t, 2000, latencies(time.Second, "a")), map[string]float64{"a": .25, "b": .25, "c": .25, "d": .25})
	}
}

func newCanaryFixture() *fixture {
	r, endpoints := newFixture(""), fourEndpoints()
	for i := range endpoints {
		endpoints[i].Revision = []string{"new", "old"}[i/2]
	}
	r.publish(view.Service{Endpoints: endpoints, Attributes: view.Attributes{
		Shares: []view.Share{{Percent: 10, Revisions: []string{"new"}}, {Percent: 90, Revisions: []string{"old"}}},
	}})
	return r
}

func TestPenalty_KeepsRevisionShares(t *testing.T) {
	const n = 10_000
	for want, bad := range map[string][]string{"a:failing": {"a"}, "c:failing": {"c"}, "": {"a", "b"}} {
		r := newCanaryFixture()
		got := r.serve(t, n, latencies(0, bad...))
		if !near(got["a"]+got["b"], n, 0.1) || r.penalties() != want {
			t.Errorf("%v fail: picks = %v, penalties = %q; want 10%% for a and b, and %q", bad, got, r.penalties(), want)
		}
	}
	r := newCanaryFixture()
	r.serve(t, 500, latencies(0, "a"), Revision("new"))
	if got := r.serve(t, 1000, latencies(0, "a"), Revision("new")); got["a"] > 20 {
		t.Errorf("picks by revision = %v, want a trickle for a", got)
	}
	if got := r.serve(t, 10, latencies(0, "a"), Revision("new"), Exclude("b")); got["a"] != 10 {
		t.Errorf("picks without another match = %v, want a", got)
	}
}

// holdPicks makes n picks. Those of the rejecting endpoint fail at once, and the others stay in flight.
func (r *fixture) holdPicks(t *testing.T, n int, rejecting string) map[string]int {
	got := map[string]int{}
	for range n {
		p, err := r.Pick("a")
		if err != nil {
			t.Fatal(err)
		}
		if got[p.ID()]++; p.ID() == rejecting {
			p.Done(Failed)
		}
	}
	return got
}

func TestPick_FastFailuresDoNotLookLikeLowLoad(t *testing.T) {
	r := newFixture("", fourEndpoints()...)
	r.balancer().ejection.Disabled = true
	wantShares(t, r.holdPicks(t, 4000, "a"), map[string]float64{"a": .25, "b": .25, "c": .25, "d": .25})
}

func TestPenalty_ComparesWithinLocality(t *testing.T) {
	r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", "z2", 1000), eligible("c", "z2", 1000), eligible("d", "z2", 1000))
	if got := r.serve(t, 2000, latencies(time.Second, "b", "c", "d")); r.penalties() != "" || got["b"] == 0 {
		t.Errorf("picks = %v, penalties = %q; want none for a distant zone", got, r.penalties())
	}
}

func TestWait_OverdueRequestsCountOnceAndCausePenalty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture("", fourEndpoints()...)
		r.serve(t, 500, latencies(0))
		picks := make([]Pick, 9)
		for i := range picks {
			picks[i], _ = r.Pick("a", Instance("a"))
			if w := picks[i].BeginWait(); i > 0 { // the first is still uploading
				w.Sent()
			}
		}
		var overdue, entries, ok uint64
		report := func() {
			time.Sleep(time.Second)
			r.now += time.Second
			for _, row := range r.balancer().tick(r.now) {
				if row.GetInstance() == "a" {
					overdue, ok = overdue+uint64(row.GetOverdue()), ok+uint64(row.GetOk())
					for _, entry := range row.GetLatency() {
						entries += entry / 32
					}
				}
			}
		}
		report()
		if r.serve(t, 30, latencies(0), Exclude("a")); r.penalties() != "a:slow" {
			t.Errorf("penalties = %q, want a:slow", r.penalties())
		}
		report()
		for i := range picks {
			picks[i].Done(Good)
		}
		if report(); overdue != 8 || entries != 8 || ok != 9 {
			t.Errorf("reported %d overdue, %d latencies and %d successes; want 8, 8 and 9", overdue, entries, ok)
		}
	})
}

func TestWait_CanceledSlowRequestsCausePenalty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture("", fourEndpoints()...)
		r.serve(t, 500, latencies(0))
		for range 8 {
			p, _ := r.Pick("a", Instance("a"))
			p.BeginWait().Sent()
			time.Sleep(100 * time.Millisecond)
			p.Done(Unknown)
			r.serve(t, 5, latencies(0), Exclude("a"))
		}
		if r.penalties() != "a:slow" {
			t.Errorf("penalties = %q, want a:slow", r.penalties())
		}
	})
}

// An endpoint that is alone in its zone has no peers, and so gets no penalty.
func TestEject_EndpointThatStillHangsGoesAgainBeforeItsTimeout(t *testing.T) {
	for _, recovered := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture("z1", eligible("a", "z1", 1000), eligible("b", "z2", 1000))
			r.serve(t, 100, latencies(0))
			r.serve(t, 100, latencies(0, "a"))
			if r.ejectedIDs() != "a" {
				t.Fatalf("ejected = %q, want a", r.ejectedIDs())
			}
			r.now += 5 * time.Second
			if r.balancer().tick(r.now); recovered {
				r.serve(t, 1, latencies(0), Instance("a"))
			}
			p, err := r.Pick("a", Instance("a"))
			if err != nil {
				t.Fatal(err)
			}
			p.BeginWait().Sent()
			time.Sleep(2 * time.Second)
			if r.balancer().tick(r.now + 2*time.Second); (r.ejectedIDs() == "") != recovered {
				t.Errorf("recovered = %t, but ejected = %q", recovered, r.ejectedIDs())
			}
		})
	}
}
