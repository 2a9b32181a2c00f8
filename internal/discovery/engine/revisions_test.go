package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// In these tests, i1 belongs to the routed revision, which is under test, and i2 to the baseline.
var canaryKey = canary.Key{Service: "s", Revision: "s-00001", Baseline: "s-00000"}

func (r *fixture) startWithBaseline() *runningEngine {
	r.hosts.run(2)
	r.hosts.edit(func() { r.hosts.all[1].Revision = canaryKey.Baseline })
	l := r.startLeader()
	time.Sleep(3500 * time.Millisecond)
	return l
}

// reportFailing submits ten seconds in which the revision fails every request and the baseline none.
func reportFailing(c *ClientReceiver) {
	for n := range uint64(10) {
		for range 2 { // the second batch is a duplicate
			c.submit(n+1, []outcome.Observation{{Instance: "i1", Failed: 20}, {Instance: "i2", OK: 20}})
		}
		time.Sleep(time.Second)
	}
}

func TestCompare_CountsOnlyAllowedCallersAndRestartsWithTheLeader(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startWithBaseline()
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"caller/a"}
		r.setPolicy(p)
		time.Sleep(2 * time.Second)
		l.Compare(canaryKey, canary.Options{})
		l.Suspect("s", canaryKey.Revision, canaryKey.Baseline, canary.Options{})
		reportFailing(l.NewClientReceiver("caller/denied"))
		if got := l.Compare(canaryKey, canary.Options{}); got != (canary.Result{}) {
			t.Errorf("after a denied caller's reports: got %+v, want nothing", got)
		}
		reportFailing(l.NewClientReceiver("caller/a"))
		if s := l.Suspect("s", canaryKey.Revision, canaryKey.Baseline, canary.Options{}); s.Kind != canary.ErrorRate || s.Revision.Requests != 200 {
			t.Errorf("suspicion = %q after %d requests, want %q after 200", s.Kind, s.Revision.Requests, canary.ErrorRate)
		}
		if got := l.Compare(canaryKey, canary.Options{}); got.Regression != canary.ErrorRate {
			t.Errorf("got %+v, want a regression", got)
		}
		l.stop()
		if got := l.Compare(canaryKey, canary.Options{}); got != (canary.Result{}) {
			t.Errorf("without a leader: got %+v, want nothing", got)
		}

		l = r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		if got := l.Compare(canaryKey, canary.Options{}); got != (canary.Result{}) {
			t.Errorf("new leader: got %+v, want nothing", got)
		}
		reportFailing(l.NewClientReceiver("gateway/g"))
		if got := l.Compare(canaryKey, canary.Options{}); got.Regression != canary.ErrorRate {
			t.Errorf("new leader: got %+v, want a regression", got)
		}
	})
}

func TestCompare_IgnoresSessionsOnAReplacedRevision(t *testing.T) {
	for _, sessionsOnly := range []bool{false, true} {
		withFixture(t, func(r *fixture) {
			l := r.startWithBaseline()
			defer l.stop()
			l.inspect("s", func(x *shard) {
				route, old := &x.services["s"].route, canaryKey.Baseline
				route.Splits = append(slices.Clip(route.Splits), routing.Split{Revision: old, Group: old, Allowed: []string{old}, SessionsOnly: sessionsOnly})
			})
			l.Compare(canaryKey, canary.Options{})
			reportFailing(l.NewClientReceiver("gateway/g"))
			if got := l.Compare(canaryKey, canary.Options{}); got.Baseline.Requests == 0 != sessionsOnly {
				t.Errorf("with SessionsOnly %t, the baseline has %d requests", sessionsOnly, got.Baseline.Requests)
			}
		})
	}
}

func TestCompare_KeepsGroupsApartThroughRelays(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startWithBaseline()
		defer l.stop()
		l.inspect("s", func(x *shard) { x.services["s"].revisions = []string{canaryKey.Baseline} })
		l.Compare(canaryKey, canary.Options{})
		relay, proxyless := l.NewRelayReceiver(), l.NewClientReceiver("agent/m/b")
		for n := range uint64(20) {
			failing, fine, flood := outcome.Stats{Requests: 20, Errors: 20}, outcome.Stats{Requests: 20}, outcome.Stats{Requests: 1e6}
			relay.submit(n+1, "s", outcome.ServiceReport{Reports: 1, Groups: []outcome.RevisionStats{
				{Revision: canaryKey.Revision, Group: "a", Stats: failing},
				{Revision: canaryKey.Baseline, Group: "a", Stats: fine},
				{Revision: canaryKey.Revision, Group: "flood", Stats: flood},
				{Revision: canaryKey.Baseline, Group: "flood", Stats: flood},
			}})
			if n == 10 {
				if got := l.Compare(canaryKey, canary.Options{}); !got.Undecided || got.Regression != "" {
					t.Errorf("two workloads disagree: got %+v, want it undecided", got)
				}
			}
			if n >= 10 {
				proxyless.submit(n, nil, outcome.Load{Service: "s", Revision: canaryKey.Revision, Failed: 20}, outcome.Load{Service: "s", Revision: canaryKey.Baseline, OK: 20})
			}
			time.Sleep(time.Second)
		}
		if got := l.Compare(canaryKey, canary.Options{}); got.Regression != canary.ErrorRate {
			t.Errorf("a proxyless client confirms: got %+v, want a regression", got)
		}
	})
}

func TestSlowStart_FollowsThePolicy(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startWithBaseline()
		defer l.stop()
		for _, c := range []struct {
			ramp     *policy.Ramp
			percents []int
			total    time.Duration
		}{
			{nil, []int{10, 25, 50, 75}, time.Minute},
			{&policy.Ramp{Seconds: 300, Steps: []float64{0.01, 0.015, 0.5, 0.999, 1}}, []int{1, 50, 99}, 5 * time.Minute},
			{&policy.Ramp{}, []int{10, 25, 50, 75}, time.Minute},
		} {
			p := policy.DefaultPolicy()
			p.Ramp = c.ramp
			r.setPolicy(p)
			time.Sleep(2 * time.Second)
			if percents, total := l.SlowStart("s"); !slices.Equal(percents, c.percents) || total != c.total {
				t.Errorf("%+v: got %v over %s, want %v over %s", c.ramp, percents, total, c.percents, c.total)
			}
		}
	})
}
