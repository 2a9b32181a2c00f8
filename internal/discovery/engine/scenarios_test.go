package engine

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

func TestUnreachableHost_EjectionNeedsOtherEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(6)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.newProber(l, "p1"), r.newProber(l, "p2")
		probe := func(n int, except map[string]eligibility.ProbeResult) {
			for range n {
				time.Sleep(time.Second)
				one.reportAll(eligibility.Good, except)
				two.reportAll(eligibility.Good, except)
			}
		}
		probe(60, nil)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Hour })
		probe(300, nil)
		synctest.Wait()
		if n := l.View("s").InRotation(); n != 6 {
			t.Errorf("%d in rotation with passing probes, want 6", n)
		}
		probe(10, map[string]eligibility.ProbeResult{"i1": eligibility.Refused})
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.InRotation() || l.View("s").InRotation() != 5 {
			t.Errorf("verdicts = %s, want only i1 ejected", l.verdicts())
		}
		a, b := l.NewClientReceiver("gateway/a"), l.NewClientReceiver("gateway/b")
		for n := range uint64(3) {
			seen := []outcome.Observation{{Instance: "i2", Failed: 1, Refused: 1}, {Instance: "i3", OK: 20}, {Instance: "i4", OK: 20}}
			a.submit(n+1, seen)
			b.submit(n+1, seen)
			probe(1, nil)
		}
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i2"); e.InRotation() {
			t.Errorf("verdicts = %s, want i2 ejected", l.verdicts())
		}
	})
}

func TestFailover_KeepsVerdictsWhenEvidenceIsCorrupt(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(100 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting)
		time.Sleep(30 * time.Second)
		first.stop()
		r.corruptSegments(1000)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute })
		second := r.startLeader()
		defer second.stop()
		synctest.Wait()
		r.wantVerdicts(second, "i1 eligible serving, i2 ineligible self-reported-unready")
	})
}

func TestFailover_VersionsAndTicksAreMonotonic(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		f := &recordingPublisher{}
		r.views = f
		var last view.Version
		tick := int64(0)
		for i, back := range []time.Duration{0, 0, 10 * time.Hour, -10 * time.Hour, 1000 * time.Hour} {
			r.now = func() time.Time { return time.Now().Add(-back) }
			l := r.startLeader()
			r.hosts.set("i1", []fleet.InstanceState{fleet.InstanceStarting, fleet.InstanceLive}[i%2])
			time.Sleep(40 * time.Second)
			synctest.Wait()
			f.mu.Lock()
			v := f.last.Version
			f.mu.Unlock()
			if last.Incarnation != "" && v.Compare(last) != view.Newer {
				t.Errorf("version went from %s to %s with the clock set back by %s", last, v, back)
			}
			last = v
			l.inspect("s", func(x *shard) {
				if now := x.eval.Now(); now <= tick {
					t.Errorf("tick went from %d to %d", tick, now)
				} else {
					tick = now
				}
			})
			l.stop()
		}
	})
}

func TestLease_SurvivesControlPlaneOutage(t *testing.T) {
	withFixture(t, func(r *fixture) {
		first := r.startLeader()
		time.Sleep(time.Second)
		ids := first.register(t, 10)
		first.renewFor(t, ids, time.Minute)
		first.stop()
		time.Sleep(10 * time.Minute)
		second := r.startLeader()
		defer second.stop()
		for range 20 {
			time.Sleep(time.Second)
			synctest.Wait()
			if n := second.View("m").InRotation(); n != 10 {
				t.Fatalf("%d of 10 are in rotation: %s", n, second.verdictsOf("m"))
			}
		}
		second.renewFor(t, ids, time.Minute)
		if n := second.View("m").InRotation(); n != 10 {
			t.Errorf("%d of 10 are in rotation after they were renewed", n)
		}
	})
}

func TestDecideGuard_SelectsByGroupAndZone(t *testing.T) {
	withFixture(t, func(r *fixture) {
		p := policy.DefaultPolicy()
		p.Guard.Mode = policy.HoldForOperator
		r.setPolicy(p)
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		for i := range 3 {
			r.hosts.set(fmt.Sprint("i", i+1), fleet.InstanceStarting)
		}
		time.Sleep(3 * time.Second)
		if _, err := l.DecideEjections(context.Background(), "s", EjectionDecision{Zone: "elsewhere", Decision: assemble.Accepted}); err == nil {
			t.Error("DecideEjections succeeded for a zone without a trip")
		}
		if _, err := l.DecideEjections(context.Background(), "s", EjectionDecision{Group: "s-00001", Zone: "z", Decision: assemble.Declined}); err != nil {
			t.Error(err)
		}
	})
}

func TestFailover_KeepsViewWhileHostsReconnect(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(5)
		first := r.startLeader()
		time.Sleep(70 * time.Second)
		synctest.Wait()
		before := first.View("s")
		first.stop()
		r.hosts.edit(func() { r.hosts.neverSeen = true })
		f := &recordingPublisher{}
		r.views = f
		second := r.startLeader()
		defer second.stop()
		time.Sleep(confirmTimeout)
		for range 60 {
			time.Sleep(time.Second)
			synctest.Wait()
			if v := second.View("s"); v == nil || v.InRotation() != 5 {
				t.Fatalf("view = %+v, want 5 in rotation", v)
			}
		}
		if v := second.View("s"); v.Version.Compare(before.Version) != view.Newer {
			t.Errorf("version %s is not newer than %s", v.Version, before.Version)
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, line := range f.lines {
			if !strings.HasPrefix(line, "begin") && !strings.HasPrefix(line, "i1 i2 i3 i4 i5 of 5") {
				t.Errorf("published an incomplete view: %s", line)
			}
		}
	})
}
