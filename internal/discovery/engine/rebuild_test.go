package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

func (r *fixture) rebuilder(l *runningEngine) *rebuild.Leader {
	r.t.Helper()
	synctest.Wait()
	out, err := l.Rebuilder()
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

func (r *fixture) wantDrill(l *runningEngine, result rebuild.Result, reason rebuild.Reason) rebuild.Report {
	r.t.Helper()
	got, err := r.rebuilder(l).Drill(r.t.Context())
	if err != nil || got.Result != result || got.Reason != reason {
		r.t.Fatalf("Drill = %+v, %v; want %s %s", got, err, result, reason)
	}
	return got
}

// wantRecompute checks the changes of a recomputation, such as "i1 serving>quarantined".
func (r *fixture) wantRecompute(l *runningEngine, req rebuild.Request, want string) rebuild.Recomputation {
	r.t.Helper()
	got, err := r.rebuilder(l).Recompute(r.t.Context(), req)
	var changes []string
	for _, c := range got.Changes {
		changes = append(changes, fmt.Sprintf("%s %s>%s", c.Instance, c.Live.Rule, c.Rebuilt.Rule))
	}
	if err != nil || strings.Join(changes, ", ") != want {
		r.t.Fatalf("Recompute = %+v, %v; want changes %q\nlive: %s", got, err, want, l.verdicts())
	}
	return got
}

// corrupt quarantines an instance in memory, without evidence or a record.
func (l *runningEngine) corrupt(id string) {
	l.inspect("s", func(t *shard) {
		x, _ := t.index.Get(id)
		s := t.eval.State(x.NumericID)
		s.Verdict, s.Rule, s.Weight, s.Quarantine.Until = eligibility.Ineligible, eligibility.Quarantined, 0, t.eval.Now()+3600
	})
}

func (l *runningEngine) hasQuarantineAlert() bool {
	return slices.ContainsFunc(l.ServiceAlerts("s"), func(a alert.Alert) bool { return a.Reason == condition.InstanceQuarantined.Reason })
}

func (l *runningEngine) failUntilQuarantined(id string) {
	time.Sleep(1500 * time.Millisecond) // until the instances are ready
	for !l.hasQuarantineAlert() {
		l.reportTraffic(1, map[string]uint32{id: 7})
	}
}

func contractWithErrorThreshold(threshold eligibility.Permille) eligibility.Contract {
	c := eligibility.DefaultContract()
	c.ErrorRateThreshold, c.DegradedThreshold = threshold, min(threshold, c.DegradedThreshold)
	return c
}

func TestRebuild_ChurnGivesNoDifferences(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.withIncidents(func(l *runningEngine) {
			ctx, cancel := context.WithCancel(r.t.Context())
			stopped := make(chan struct{})
			defer func() { cancel(); <-stopped }()
			go func() {
				defer close(stopped)
				for i := 0; ctx.Err() == nil; i++ {
					r.hosts.set("i2", []fleet.InstanceState{fleet.InstanceStarting, fleet.InstanceLive, fleet.InstanceLive, fleet.InstanceLive}[i%4])
					if i%3 == 0 {
						r.hosts.edit(func() { r.hosts.all[3].ID = fmt.Sprint("j", i) })
					}
					l.reportTraffic(13, map[string]uint32{"i1": 7})
				}
			}()
			for i := range 25 {
				time.Sleep(17100 * time.Millisecond)
				if i == 3 {
					r.override(40*time.Second, 2)
				}
				r.wantDrill(l, rebuild.Passed, "")
				r.wantRecompute(l, rebuild.Request{Window: time.Duration(1+i%4) * time.Minute}, "")
			}
			if !slices.ContainsFunc(r.history(), func(x history.Record) bool { return x.Quarantined }) {
				t.Error("no instance flapped enough to be quarantined")
			}
		})
	})
}

func TestRebuild_CorruptStateFailsDrillAndIsRecomputed(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		l.reportTraffic(20, nil)
		r.wantDrill(l, rebuild.Inconclusive, rebuild.TooLittleEvidence)
		l.reportTraffic(70, nil)
		l.corrupt("i2")
		if got := r.wantDrill(l, rebuild.Failed, rebuild.VerdictsDiffer); got.Compared != 3 || got.DifferenceCount != 1 || got.Differences[0].Instance != "i2" {
			t.Errorf("report = %+v, want one difference, for i2", got)
		}
		r.wantRecompute(l, rebuild.Request{}, "i2 quarantined>half-open")
		r.wantRecompute(l, rebuild.Request{Apply: true, Instances: []string{"i1"}}, "")
		r.wantRecompute(l, rebuild.Request{Apply: true, Service: "s"}, "i2 quarantined>half-open")
		if all := r.history(); all[len(all)-1].Cause() != history.CauseRecomputed {
			t.Errorf("last record = %+v, want the recomputation", all[len(all)-1])
		}
		r.wantRecompute(l, rebuild.Request{}, "")
		r.wantDrill(l, rebuild.Passed, "")
		l.stop()
		l = r.startLeader()
		defer l.stop()
		r.wantVerdicts(l, "i1 eligible serving, i2 degraded half-open, i3 eligible serving")
	})
}

func TestRebuild_MissingEvidenceChangesNothing(t *testing.T) {
	for name, damage := range map[string]func(*fakeBucket){
		"deleted": func(b *fakeBucket) { clear(b.objects) },
		"corrupt": func(b *fakeBucket) {
			for name, body := range b.objects {
				b.objects[name] = body[:len(body)-5]
			}
		},
		"unreachable": func(b *fakeBucket) { b.broken = true },
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				r.setContract(failWhenStaleContract())
				r.hosts.run(3)
				l := r.startLeader()
				defer l.stop()
				l.failUntilQuarantined("i1")
				r.wantDrill(l, rebuild.Passed, "")
				r.bucket.mu.Lock()
				damage(r.bucket)
				r.bucket.mu.Unlock()
				if got := r.wantRecompute(l, rebuild.Request{Apply: true}, ""); !got.Inconclusive || got.Coverage.MissingSeconds == 0 {
					t.Errorf("Recompute = %+v, want it to be inconclusive", got)
				}
				r.wantDrill(l, rebuild.Inconclusive, rebuild.TooLittleEvidence)
			})
		})
	}
}

func TestRecompute_ReassessesOnlyQuarantinesInTheEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		l.reportTraffic(40, nil)
		for range 2 { // the second quarantine lasts two minutes
			l.failUntilQuarantined("i1")
			l.reportTraffic(90, nil)
		}
		r.setContract(contractWithErrorThreshold(450))
		l.reportTraffic(2, nil)
		if got := r.wantRecompute(l, rebuild.Request{Window: time.Minute}, ""); got.OlderQuarantines != 1 {
			t.Errorf("Recompute = %+v, want one older quarantine", got)
		}
		// A gap hides the failures, which must not make the instance look healthy.
		names := r.bucket.names()
		name := names[len(names)-4]
		body := r.bucket.objects[name]
		delete(r.bucket.objects, name)
		if got := r.wantRecompute(l, rebuild.Request{Apply: true}, ""); got.Inconclusive || got.Coverage.MissingSeconds != 30 {
			t.Errorf("Recompute = %+v, want it to use the evidence after a gap of 30 s", got)
		}
		r.bucket.objects[name] = body
		r.wantRecompute(l, rebuild.Request{Apply: true}, "i1 quarantined>half-open")
		if l.hasQuarantineAlert() || l.View("s").InRotation() != 3 {
			t.Errorf("alerts = %v and view = %+v, want no quarantine", l.ServiceAlerts("s"), l.View("s"))
		}
		r.wantRecompute(l, rebuild.Request{Window: time.Minute}, "") // a shorter window does not undo it
	})
}

func TestRecompute_ObeysGuardAndOverrides(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		l.reportTraffic(70, nil)
		for _, id := range []string{"i1", "i2", "i3"} {
			r.hosts.set(id, fleet.InstanceStarting)
		}
		l.reportTraffic(3, nil)
		r.hosts.run(4)
		l.reportTraffic(40, nil)
		r.override(time.Hour, 2)
		c := eligibility.DefaultContract()
		c.RecoveryPeriod = 300
		r.setContract(c)
		l.reportTraffic(3, nil)
		got := r.wantRecompute(l, rebuild.Request{Apply: true}, "i1 serving>self-reported-unready, i2 serving>self-reported-unready")
		if got.Skipped[rebuild.Overridden] != 1 || got.Services["s"] != (rebuild.HealthyCounts{Instances: 4, Before: 3, After: 1}) {
			t.Errorf("Recompute = %+v, want one override, and one of four instances healthy", got)
		}
		r.wantVerdicts(l, "i1 ineligible self-reported-unready, i2 ineligible self-reported-unready, i3 ineligible operator-ejected, i4 eligible serving")
		if n := l.View("s").InRotation(); n != 3 {
			t.Errorf("%d instances are in rotation, want the fraction guard to keep 3", n)
		}
	})
}

func TestRecompute_UsesEvidenceThatArrivesMeanwhile(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		l := r.startLeader()
		defer l.stop()
		l.reportTraffic(70, nil)
		l.corrupt("i1")
		free := r.bucket.block()
		go func() {
			time.Sleep(2 * time.Second)
			if _, err := r.rebuilder(l).Recompute(r.t.Context(), rebuild.Request{}); errcode.CodeOf(err) != errcode.Conflict {
				t.Errorf("concurrent Recompute = %v, want Conflict", err)
			}
			r.hosts.set("i1", fleet.InstanceStarting)
			r.hosts.set("i2", fleet.InstanceStarting)
			time.Sleep(23 * time.Second) // some of this evidence moves to the bucket
			free()
		}()
		r.wantRecompute(l, rebuild.Request{Apply: true}, "i1 quarantined>self-reported-unready")
	})
}

func TestRebuild_EndsWithLeadership(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		l.reportTraffic(70, nil)
		l.corrupt("i1")
		leader := r.rebuilder(l)
		defer r.bucket.block()()
		errs := make(chan error, 2)
		go func() { _, err := leader.Drill(r.t.Context()); errs <- err }()
		go func() { _, err := leader.Recompute(r.t.Context(), rebuild.Request{Apply: true}); errs <- err }()
		time.Sleep(5 * time.Second)
		l.stop()
		synctest.Wait()
		if len(errs) != 2 || errcode.CodeOf(<-errs) != errcode.Unavailable || errcode.CodeOf(<-errs) != errcode.Unavailable {
			t.Error("the drill and the recomputation did not both end with Unavailable")
		}
	})
}

func TestRecompute_RejectsBadInput(t *testing.T) {
	withFixture(t, func(r *fixture) {
		l := r.startLeader()
		defer l.stop()
		for code, req := range map[errcode.Code]rebuild.Request{errcode.Invalid: {Window: time.Second}, errcode.NotFound: {Service: "other"}} {
			if _, err := r.rebuilder(l).Recompute(r.t.Context(), req); errcode.CodeOf(err) != code {
				t.Errorf("Recompute(%+v) = %v, want %s", req, err, code)
			}
		}
		r.wantDrill(l, rebuild.Inconclusive, rebuild.NoInstances)
	})
}
