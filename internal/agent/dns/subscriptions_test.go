package dns

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/view"
)

func sleep(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestLoading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		time.AfterFunc(300*time.Millisecond, func() { f.publish(serviceAt("web", "10.0.0.1:80")) })
		expect := func(name, want string, maxWait time.Duration) {
			t.Helper()
			start := time.Now()
			if got := summary(f.ask(name, dns.TypeA)); got != want || time.Since(start) > maxWait {
				t.Errorf("%s: got %s after %s, want %s within %s", name, got, time.Since(start), want, maxWait)
			}
		}
		expect("web", "NOERROR 10.0.0.1", 300*time.Millisecond)
		expect("late", "NXDOMAIN", maxLoadWait)
		expect("late", "NXDOMAIN", 0)

		f.offline.Store(true)
		expect("other", "SERVFAIL", maxLoadWait)
		sleep(time.Second)
		expect("late", "SERVFAIL", 0)
		expect("web", "NOERROR 10.0.0.1", 0)

		f.publish(serviceAt("late", "10.0.0.2:80"))
		restricted := serviceAt("web", "10.0.0.1:80")
		restricted.Callers = []string{"billing"}
		f.publish(restricted)
		sleep(0)
		expect("late", "NOERROR 10.0.0.2", 0)
		expect("web", "NXDOMAIN", 0)
	})
}

// without returns v without its first endpoint.
func without(v view.Service, reason view.RemovalReason) view.Service {
	v.Removed, v.Endpoints = []view.Removal{{ID: v.Endpoints[0].ID, Reason: reason}}, v.Endpoints[1:]
	return v
}

func TestAck_Delay(t *testing.T) {
	v := largeService("web", 3)
	v.Deployed, v.Gateways = true, []string{"10.1.0.1:80"}
	unhealthy := v
	unhealthy.Endpoints = slices.Clone(v.Endpoints)
	unhealthy.Endpoints[0].Weight = 0
	const remaining = answerLifetime - 2*time.Second
	for name, test := range map[string]struct {
		qtype uint16
		next  view.Service
		delay time.Duration
	}{
		"planned":        {dns.TypeSRV, without(v, view.RemovedByPlan), remaining},
		"unknown reason": {dns.TypeSRV, without(v, 0), remaining},
		"deleted":        {dns.TypeSRV, view.Service{Name: "web", Deleted: true}, remaining},
		"source":         {dns.TypeSRV, without(v, view.RemovedBySource), 0},
		"health":         {dns.TypeSRV, unhealthy, 0},
		"added":          {dns.TypeSRV, largeService("web", 4), 0},
		"gateways only":  {dns.TypeA, without(v, view.RemovedByPlan), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, v)
				f.ask("web", test.qtype)
				sleep(2 * time.Second)
				version := f.publish(test.next)
				if test.delay > 0 {
					sleep(test.delay - time.Millisecond)
					if got := f.acked("web"); got != version-1 {
						t.Fatalf("acknowledged version %d before the answer expired, want %d", got, version-1)
					}
					f.ask("web", test.qtype) // answers from the new view do not extend the delay
					sleep(time.Millisecond)
				}
				if sleep(0); f.acked("web") != version {
					t.Errorf("version %d was not acknowledged after %s", version, test.delay)
				}
			})
		})
	}
}

// Each removal in a long rollout is acknowledged on time, and no other view overtakes it.
func TestAck_SuccessiveRemovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := largeService("web", 20)
		f := newFixture(t, v)
		var versions []uint64 // the last of each second
		for second := range 15 {
			f.ask("web", dns.TypeA)
			want := uint64(1)
			if i := second - int(answerLifetime/time.Second); i >= 0 {
				want = versions[i]
			}
			if got := f.acked("web"); got != want {
				t.Errorf("after %ds: acknowledged version %d, want %d", second, got, want)
			}
			v = without(v, view.RemovedByPlan)
			f.publish(v)
			sleep(0)
			versions = append(versions, f.publish(v))
			sleep(time.Second)
		}
	})
}

func TestUnknownNames_AreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, largeService("web", 1))
		f.ask("web", dns.TypeA)
		for i := range 5000 {
			f.subs.Subscribe(fmt.Sprint("random-", i))
			sleep(time.Millisecond)
			if n := f.retained.Load(); n > downstream.MaxUnresolved+1 {
				t.Fatalf("%d subscriptions", n)
			}
		}
		if f.subs.Find("web") == nil || f.subs.Find("random-0") != nil {
			t.Error("want the known service to be kept, and the oldest unknown name to be evicted")
		}
		sleep(downstream.MinLoadTime)
		f.publish(largeService("new", 1))
		if got := summary(f.ask("new", dns.TypeA)); got != "NOERROR 10.0.0.0" {
			t.Errorf("after the flood: %s", got)
		}
	})
}

func TestIdleSubscriptions_End(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, largeService("web", 1))
		f.ask("web", dns.TypeA)
		f.ask("missing", dns.TypeA)
		for _, step := range []struct {
			offline bool
			wait    time.Duration
			want    int64
		}{
			{false, 0, 2},
			{false, downstream.UnknownIdleTimeout + downstream.SweepInterval, 1},
			{true, 2 * downstream.IdleTimeout, 1},
			{false, downstream.SweepInterval, 0},
		} {
			f.offline.Store(step.offline)
			if sleep(step.wait); f.retained.Load() != step.want {
				t.Errorf("%+v: got %d subscriptions", step, f.retained.Load())
			}
		}
	})
}

func TestAck_ReportsRoutingRules(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := largeService("web", 1)
		f := newFixture(t, v)
		f.ask("web", dns.TypeA)
		for _, v.Rules = range []string{"[{}]", ""} {
			f.publish(v)
			sleep(0)
			if problem := f.hub.TakeUpdates(true, "i")[0].GetViews()[0].GetNackReason(); (problem == "") != (v.Rules == "") {
				t.Errorf("with the rules %q, the server reports %q", v.Rules, problem)
			}
		}
	})
}
