package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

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
		discarded := func() uint64 { return l.currentLeaderState().ingest.Counters().Discarded[outcome.NotAllowed] }
		seen := []outcome.Observation{{Instance: "i1", Failed: 3}, {Instance: "i2", OK: 3}}
		for identity, allowed := range map[string]bool{
			"service/web": true, "agent/m1": true, "gateway/gw": true, "relay/r1": true, "caller/batch": false, "service/job": false,
			"agent/m1/job": true, "agent/m1/other": false, "agent/m2/job": false,
		} {
			old := discarded()
			if !l.NewClientReceiver(identity).Submit(1, seen) {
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

func TestReporter_ResolvesHandlesWhenInstancesChange(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		c := l.NewClientReceiver("gateway/g")
		for second, names := range [][]string{{"i1", "i2"}, {"i1", "i2"}, {"i2", "i1", "i3"}, {"unknown", "i1"}, {"i3"}, {"i1", "i2", "i3"}} {
			var seen []outcome.Observation
			for _, id := range names {
				seen = append(seen, outcome.Observation{Instance: id, OK: 1})
			}
			if !c.Submit(uint64(second+1), seen) {
				t.Fatal("report was rejected")
			}
			for i, id := range names {
				if want, _ := l.currentLeaderState().reg.NumericID(id); c.rows[i].Instance != want {
					t.Errorf("second %d: handle of %s = %d, want %d", second, id, c.rows[i].Instance, want)
				}
			}
		}
	})
}
