package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPolicy_AllowedCallersArePublishedAndEnforced(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v == nil || v.Callers != nil {
			t.Fatalf("view = %+v, want no caller restriction", v)
		}
		before := l.View("s").Version
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"service/web", "agent/m1/job"}
		r.setPolicy(p)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); !slices.Equal(v.Callers, p.AllowedCallers) || v.Version == before {
			t.Errorf("view allows %v at version %s, want the policy's callers at a version after %s", v.Callers, v.Version, before)
		}
		discarded := func() uint64 { return l.currentLeaderState().counters.Discarded.Counts()[outcome.NotAllowed] }
		seen := []outcome.Observation{{Instance: "i1", Failed: 3}, {Instance: "i2", OK: 3}}
		for identity, allowed := range map[string]bool{
			"service/web": true, "agent/m1": true, "gateway/gw": true, "relay/r1": true, "caller/batch": false, "service/job": false,
			"agent/m1/job": true, "agent/m1/other": false, "agent/m2/job": false,
		} {
			old := discarded()
			if !l.NewClientReceiver(identity).submit(1, seen) {
				t.Fatalf("report from %s was rejected", identity)
			}
			if got := discarded() - old; allowed && got != 0 || !allowed && got != 2 {
				t.Errorf("%s: unexpected number of discarded rows: %d", identity, got)
			}
		}
		r.setPolicy(policy.DefaultPolicy())
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v.Callers != nil {
			t.Errorf("Callers = %v, want nil", v.Callers)
		}
	})
}

func TestPolicy_ZoneChangeIsPublished(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		expect := func(any bool) view.Version {
			t.Helper()
			time.Sleep(3 * time.Second)
			synctest.Wait()
			v := l.View("s")
			if v == nil || v.AnyZone != any {
				t.Fatalf("view = %+v, want AnyZone = %v", v, any)
			}
			return v.Version
		}
		first := expect(false)
		p := policy.DefaultPolicy()
		p.Zones = policy.AnyZone
		r.setPolicy(p)
		if second := expect(true); second == first {
			t.Error("view version did not change")
		}
		r.setPolicy(policy.DefaultPolicy())
		expect(false)
	})
}

func TestRelayReceiver_ShedsOutcomesButNotWithdrawals(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3500 * time.Millisecond)
		ls, relay := l.currentLeaderState(), l.NewRelayReceiver()
		wantShed := func(when string, want uint64) {
			t.Helper()
			declared := slices.ContainsFunc(l.Alerts(), func(a condition.Alert) bool { return a.Reason == condition.EvidenceShed.Reason })
			if got := ls.counters.Discarded.Counts()[outcome.Overloaded]; got != want || declared != (want > 0) {
				t.Errorf("%s: %d rows were shed, want %d; alert: %v", when, got, want, declared)
			}
		}
		report := func(id string, x outcome.Outcomes) []outcome.EncodedReport {
			r := outcome.ServiceReport{Reports: 2, Rows: []outcome.Row{{Instance: outcome.KeyOf(id), Healthy: x}}}
			return []outcome.EncodedReport{{Service: "s", Rows: 1, Refused: x.Refused != 0, Data: r.Append(nil)}}
		}
		successes := report("i3", outcome.Outcomes{OK: 10, Reporters: 3})
		relay.Submit(1, successes)
		wantShed("keeping up", 0)
		relay.Submit(2, []outcome.EncodedReport{{Service: "s", Rows: 5, Data: make([]byte, maxRelayBytesPerTick)}})
		wantShed("flooded", 5)

		time.Sleep(time.Second)
		defer ls.PauseTicks()()
		time.Sleep(maxTickDelay)
		relay.Submit(3, successes)
		relay.Submit(4, report("i1", outcome.Outcomes{Failed: 2, Reporters: 3, Failing: 3, Refused: 3}))
		r.hosts.set("i2", fleet.InstanceExited)
		time.Sleep(5 * urgentPublishInterval)
		if wantShed("behind", 6); l.View("s").InRotation() != 2 {
			t.Errorf("endpoints = %+v, want i1 and i2 withdrawn", l.View("s").Endpoints)
		}
	})
}
