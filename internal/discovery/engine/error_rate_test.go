package engine

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestAlerts_HighErrorRate(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("gateway/g")
		number := uint64(0)
		seconds := func(n int, failing ...string) {
			for range n {
				number++
				seen := []outcome.Observation{}
				for _, id := range []string{"i1", "i2", "i3"} {
					o := outcome.Observation{Instance: id, OK: 10}
					for _, f := range failing {
						if f == id {
							o = outcome.Observation{Instance: id, Failed: 10}
						}
					}
					seen = append(seen, o)
				}
				c.submit(number, seen)
				time.Sleep(time.Second)
			}
		}
		seconds(20)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts = %q, want none", got)
		}
		seconds(20, "i1", "i2", "i3")
		if got := l.alertReasons(t); got != "HighErrorRate" {
			t.Errorf("alerts = %q, want HighErrorRate", got)
		}
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 eligible serving")
		seconds(30)
		if got := l.alertReasons(t); got != "" {
			t.Errorf("alerts after recovery = %q, want none", got)
		}
		text := "HighErrorRate"
		if d := cmp.Diff([]string{"s alert " + text, "s alert " + text + " resolved"}, r.events()); d != "" {
			t.Error(d)
		}
	})
}

// reportEachSecond submits a report for some seconds.
func (l *runningEngine) reportEachSecond(c *ClientReceiver, seconds int, r outcome.Report) {
	for range seconds {
		l.sequence++
		r.Sequence = l.sequence
		c.Submit(r)
		time.Sleep(time.Second)
	}
	synctest.Wait()
}

// outOfTen returns a report in which i1 to i3 each fail so many of ten requests.
func outOfTen(i1, i2, i3 uint32) outcome.Report {
	return outcome.Report{Rows: []outcome.Observation{
		{Instance: "i1", OK: 10 - i1, Failed: i1}, {Instance: "i2", OK: 10 - i2, Failed: i2}, {Instance: "i3", OK: 10 - i3, Failed: i3},
	}}
}

func TestAlerts_EveryKindOfFailedCallCounts(t *testing.T) {
	withAbandoned := outOfTen(0, 0, 0)
	withAbandoned.Unsent = []outcome.Unsent{{Service: "s", Abandoned: 10}}
	for name, tc := range map[string]struct {
		report  outcome.Report
		percent string
	}{
		"errors":              {outOfTen(4, 4, 4), "40"},
		"a few errors":        {outOfTen(1, 1, 1), "10"},
		"requests that hang":  {withAbandoned, "25"},
		"requests that queue": {outcome.Report{Unsent: []outcome.Unsent{{Service: "s", Unroutable: 10}}}, "100"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(3)
				l := r.startLeader()
				defer l.stop()
				time.Sleep(3 * time.Second)
				c := l.NewClientReceiver("gateway/g")
				l.reportEachSecond(c, 60, outOfTen(0, 0, 0))
				start := time.Now()
				l.reportEachSecond(c, 90, tc.report)
				i := slices.IndexFunc(l.ServiceAlerts("s"), func(a alert.Alert) bool { return a.Reason == condition.HighErrorRate.Reason })
				if i < 0 {
					t.Fatalf("alerts = %q", l.alertReasons(t))
				}
				a := l.ServiceAlerts("s")[i]
				if a.Details["percent"] != tc.percent || a.Details["usual_percent"] != "0.0" || a.Since.Sub(start).Abs() > paging.Period {
					t.Errorf("alert = %+v, want %s%% since %s", a, tc.percent, start)
				}
			})
		})
	}
}

func TestAlerts_NewLeaderKnowsTheUsualErrorRate(t *testing.T) {
	for name, tc := range map[string]struct {
		usual outcome.Report
		want  string
	}{
		"usually healthy":     {outOfTen(0, 0, 0), "HighErrorRate"},
		"usually fails a lot": {outOfTen(1, 1, 1), ""},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(3)
				first := r.startLeader()
				time.Sleep(3 * time.Second)
				first.reportEachSecond(first.NewClientReceiver("gateway/g"), 100, tc.usual)
				first.stop()
				r.startLeader().stop() // one that sees no requests

				l := r.startLeader()
				defer l.stop()
				time.Sleep(3 * time.Second)
				l.reportEachSecond(l.NewClientReceiver("gateway/g"), 90, outOfTen(1, 1, 1))
				if got := l.alertReasons(t); got != tc.want {
					t.Errorf("alerts = %q, want %q", got, tc.want)
				}
			})
		})
	}
}

func TestAlerts_UsualErrorRateIsStoredOnlyWhileItsServiceExists(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		seed := records.Replacement(KindUsualErrors, usualErrorsName, usualErrors{"s": 0.02, "deleted": 0.05})
		if _, err := r.store.Apply(t.Context(), store.Transaction{ID: "seed", Writes: []store.Write{seed}}); err != nil {
			t.Fatal(err)
		}
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * cleanupInterval * time.Second)
		stored, _, _, err := records.Get(t.Context(), r.store, KindUsualErrors, usualErrorsName)
		if d := cmp.Diff(usualErrors{"s": 0.02}, stored); d != "" || err != nil {
			t.Error(d, err)
		}
	})
}

func TestAlerts_FailingInstanceIsReportedThroughItsTrials(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("gateway/g")
		l.reportEachSecond(c, 40, outOfTen(0, 0, 0))
		l.reportEachSecond(c, 10, outOfTen(10, 0, 0))
		others := outcome.Report{Rows: outOfTen(0, 0, 0).Rows[1:]}
		onTrial := func() (found bool) {
			l.VisitVerdicts("s", func(s *InstanceStatus) { found = found || s.OnTrial })
			return found
		}
		for range 90 {
			if l.reportEachSecond(c, 1, others); !strings.Contains(l.alertReasons(t), "InstanceFailing") {
				t.Fatalf("alerts = %q with the verdicts %s", l.alertReasons(t), l.verdicts())
			}
		}
		if !onTrial() {
			t.Fatalf("no instance is on trial: %s", l.verdicts())
		}
		if l.reportEachSecond(c, 30, outOfTen(0, 0, 0)); l.alertReasons(t) != "" || onTrial() {
			t.Errorf("after the recovery, alerts = %q", l.alertReasons(t))
		}
	})
}

func TestVerdicts_FailuresThatOneCallerSeesAreNoLackOfEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		l.reportEachSecond(l.NewClientReceiver("service/web"), 60, outOfTen(4, 0, 0))
		l.VisitVerdicts("s", func(s *InstanceStatus) {
			if s.FailuresUnconfirmed != (s.ID == "i1") {
				t.Errorf("%s: unconfirmed failures = %t, with the verdicts %s", s.ID, s.FailuresUnconfirmed, l.verdicts())
			}
		})
	})
}

func TestAlerts_ServiceThatIsGoneStillHasCallers(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("service/web")
		l.reportEachSecond(c, 40, outOfTen(0, 0, 0))
		r.hosts.edit(func() { r.hosts.all = nil })
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		calls := outcome.Report{Unsent: []outcome.Unsent{{Service: "s", Unroutable: 5}, {Service: "typo", Unroutable: 5}}}
		for _, seconds := range []int{30, inventory.ExitedRetentionTicks + 2*cleanupInterval} { // before and after it is forgotten
			l.reportEachSecond(c, seconds, calls)
			if all, _ := l.AllServiceAlerts(""); len(all) != 1 || l.alertReasons(t) != "NoInstances" {
				t.Errorf("after %d s more, alerts = %v", seconds, all)
			}
		}
		if _, callees := l.Calls("web"); len(callees) != 2 || !callees[0].Missing || !callees[1].Missing {
			t.Errorf("callees = %+v, want two that are missing", callees)
		}
		if time.Sleep(2 * time.Minute); l.alertReasons(t) != "" {
			t.Errorf("without callers, alerts = %q", l.alertReasons(t))
		}
	})
}

func TestAlerts_EndOfAnEmptyServiceRaisesNoOther(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		l.inspect("s", func(sh *shard) { sh.services["s"].populated = false })
		for range 60 { // as if it had been empty for that long
			l.currentLeaderState().calls.Add(outcome.CallList{}.With(authz.ParseCaller("gateway/g"), "s", 0, 10))
			l.currentLeaderState().errors.tick(&l.currentLeaderState().calls)
		}
		if _, failing := l.currentLeaderState().errors.excess("s"); !failing {
			t.Fatal("its callers do not count as failing")
		}
		if l.reportEachSecond(l.NewClientReceiver("gateway/g"), 2, outOfTen(0, 0, 0)); l.alertReasons(t) != "" {
			t.Errorf("alerts = %q", l.alertReasons(t))
		}
	})
}

func TestCalls_MissingCalleeIsReportedThroughARelay(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		calls := outcome.CallList{}.WithMissing(authz.ParseCaller("service/web"), "typo", 5)
		l.NewRelayReceiver().submit(1, "typo", outcome.ServiceReport{Calls: calls})
		if _, callees := l.Calls("web"); len(callees) != 1 || callees[0].Service != "typo" || !callees[0].Missing {
			t.Errorf("callees = %+v", callees)
		}
	})
}

func TestAlerts_ClearedWhenServiceIsDeleted(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := l.NewClientReceiver("gateway/g")
		for number := range uint64(20) {
			c.submit(number+1, []outcome.Observation{{Instance: "i1", Failed: 10}, {Instance: "i2", Failed: 10}, {Instance: "i3", Failed: 10}})
			time.Sleep(time.Second)
		}
		r.hosts.edit(func() { r.hosts.all = nil })
		l.fake.mu.Lock()
		l.fake.deleted = true
		l.fake.mu.Unlock()
		time.Sleep((inventory.ExitedRetentionTicks + 2*cleanupInterval) * time.Second)
		synctest.Wait()
		l.inspect("s", func(x *shard) {
			if len(x.services)+len(x.alerts.active) > 0 {
				t.Errorf("services = %v, alerts = %v, want none", x.services, x.alerts.active)
			}
		})
	})
}

func TestAlerts_FailuresOfAWithdrawnRevisionDoNotPage(t *testing.T) {
	split := func(percent int) routing.Route {
		r := routeTo("s-00001")
		r.Splits = append(r.Splits, routeTo("s-00002").Splits...)
		r.Splits[0].Percent, r.Splits[1].Percent = 100-percent, percent
		return r
	}
	for name, tc := range map[string]struct {
		next routing.Route
		want string
	}{
		"it is rolled back":   {routeTo("s-00001"), ""},
		"it keeps only a tag": {split(0), ""},
		"it keeps a share":    {split(10), "HighErrorRate"},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.hosts.run(3)
				l := r.startLeader()
				defer l.stop()
				time.Sleep(3 * time.Second)
				c := l.NewClientReceiver("gateway/g")
				l.reportEachSecond(c, 60, outOfTen(0, 0, 0))
				l.inspect("s", func(sh *shard) { sh.applyRoute(split(50)) })
				l.reportEachSecond(c, 30, outOfTen(1, 1, 1))
				l.inspect("s", func(sh *shard) { sh.applyRoute(tc.next) })
				l.reportEachSecond(c, 5, outOfTen(0, 0, 0))
				if got := l.alertReasons(t); got != tc.want {
					t.Errorf("alerts = %q, want %q", got, tc.want)
				}
			})
		})
	}
}
