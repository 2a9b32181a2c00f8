package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/policy"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

func TestTheCallersThatAPolicyAllowsAreInTheViewAndReportsOfOthersAreDiscardedAndCounted(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(2)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v == nil || v.Callers != nil {
			t.Fatalf("by the default everyone is allowed: %+v", v)
		}
		before := l.View("s").Version
		p := policy.DefaultPolicy()
		p.AllowedCallers = []string{"service/web", "agent/m1/job"}
		r.decide(p)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); !slices.Equal(v.Callers, p.AllowedCallers) || v.Version == before {
			t.Errorf("the view allows %v at %s, after %s", v.Callers, v.Version, before)
		}
		discarded := func() uint64 { return l.currentTerm().ingest.Discarded()[outcome.NotAllowed] }
		seen := []outcome.Observation{{Instance: "i1", Failed: 3}, {Instance: "i2", OK: 3}}
		for identity, allowed := range map[string]bool{"service/web": true, "agent/m1": true, "gateway/gw": true, "relay/r1": true, "caller/batch": false, "service/job": false} {
			was := discarded()
			if !l.Reporter(identity).Submit(1, seen) {
				t.Fatalf("nothing of %s was taken", identity)
			}
			if got := discarded() - was; allowed && got != 0 || !allowed && got != 2 {
				t.Errorf("of %s %d rows were discarded", identity, got)
			}
		}
		r.decide(policy.DefaultPolicy())
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if v := l.View("s"); v.Callers != nil {
			t.Errorf("open again, it allows %v", v.Callers)
		}
	})
}

func TestAZonePolicyThatChangesReachesTheView(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(2)
		l := r.begin()
		defer l.stop()
		expect := func(any bool) view.Version {
			t.Helper()
			time.Sleep(3 * time.Second)
			synctest.Wait()
			v := l.View("s")
			if v == nil || v.AnyZone != any {
				t.Fatalf("the view is %+v, want any zone: %v", v, any)
			}
			return v.Version
		}
		first := expect(false)
		p := policy.DefaultPolicy()
		p.Zones = policy.AnyZone
		r.decide(p)
		if second := expect(true); second == first {
			t.Error("it is told under the version that was told before")
		}
		r.decide(policy.DefaultPolicy())
		expect(false)
	})
}

func TestAStreamIsTakenByWhatItNamesWhateverItNamedTheSecondBefore(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(3)
		l := r.begin()
		defer l.stop()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		c := l.Reporter("gateway/g")
		for second, names := range [][]string{{"i1", "i2"}, {"i1", "i2"}, {"i2", "i1", "i3"}, {"unknown", "i1"}, {"i3"}, {"i1", "i2", "i3"}} {
			var seen []outcome.Observation
			for _, id := range names {
				seen = append(seen, outcome.Observation{Instance: id, OK: 1})
			}
			if !c.Submit(uint64(second+1), seen) {
				t.Fatal("nothing was taken")
			}
			for i, id := range names {
				if want, _ := l.currentTerm().reg.Handle(id); c.rows[i].Instance != want {
					t.Errorf("second %d: %s is taken for number %d, and is %d", second, id, c.rows[i].Instance, want)
				}
			}
		}
	})
}
