package engine

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// reportTraffic reports n seconds of traffic from three gateways. failing gives the failures per 20
// requests, by instance.
func (l *runningEngine) reportTraffic(n int, failing map[string]uint32) {
	const per = 20
	var reporters []*ClientReceiver
	for i := range 3 {
		reporters = append(reporters, l.NewClientReceiver(fmt.Sprint("gateway/", i)))
	}
	for range n {
		time.Sleep(time.Second)
		l.sequence++
		all, _ := l.InstanceStatuses("s")
		for _, r := range reporters {
			var seen []outcome.Observation
			for _, s := range all {
				if s.Verdict != "ineligible" {
					seen = append(seen, outcome.Observation{Instance: s.ID, OK: per - failing[s.ID], Failed: failing[s.ID]})
				}
			}
			r.submit(l.sequence, seen)
		}
	}
}

// withIncidents calls f after a history that includes request failures, a readiness failure, a failover
// and an instance replacement.
func (r *fixture) withIncidents(f func(l *runningEngine)) {
	r.hosts.run(4)
	first := r.startLeader()
	first.reportTraffic(45, nil)
	first.reportTraffic(40, map[string]uint32{"i1": 7})
	r.hosts.set("i2", fleet.InstanceStarting)
	first.reportTraffic(5, nil)
	r.hosts.set("i2", fleet.InstanceLive)
	first.reportTraffic(60, map[string]uint32{"i3": 3}) // below the ejection threshold
	first.stop()
	l := r.startLeader()
	defer l.stop()
	synctest.Wait()
	r.hosts.edit(func() { r.hosts.all[3].State = fleet.InstanceExited })
	l.reportTraffic(3, nil)
	r.hosts.edit(func() { r.hosts.all[3].ID, r.hosts.all[3].State = "i5", fleet.InstanceLive })
	l.reportTraffic(40, map[string]uint32{"i3": 3})
	synctest.Wait()
	f(l)
}

func (l *runningEngine) mustReplay(t *testing.T, c eligibility.Contract, since time.Duration) ReplayResult {
	t.Helper()
	out, err := l.ReplayContract(context.Background(), "s", c, since)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func TestReplay_CurrentContractReproducesHistory(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.withIncidents(func(l *runningEngine) {
			for _, since := range []time.Duration{time.Hour, 100 * time.Second, 50 * time.Second} {
				got := l.mustReplay(t, eligibility.DefaultContract(), since)
				if got.RecordedChanges == 0 || got.ReproducedChanges != got.RecordedChanges || got.MissingSeconds != 0 {
					t.Errorf("over %s: %d of %d recorded changes are reproduced, %d of %d s lost", since, got.ReproducedChanges, got.RecordedChanges, got.MissingSeconds, got.Seconds)
				}
				if got.HasRegressions() || len(got.AvoidedEjections) != 0 {
					t.Errorf("over %s: current contract differs from itself: %+v", since, got)
				}
			}
			got := l.mustReplay(t, eligibility.DefaultContract(), time.Hour)
			var removed []string
			for _, x := range got.Ejections {
				removed = append(removed, x.Instance+" "+x.Rule.String())
			}
			if fmt.Sprint(removed) != "[i1 failing-requests i2 self-reported-unready]" {
				t.Errorf("ejections = %v, want i1 and i2", removed)
			}
			for _, x := range got.Ejections { // times must match the history
				for _, h := range r.history() {
					if h.Instance == x.Instance && h.Rule == x.Rule && h.To == eligibility.Ineligible && !h.At.Equal(x.At) {
						t.Errorf("%s was ejected at %s, but the replay reports %s", x.Instance, h.At, x.At)
					}
				}
			}
		})
	})
}

func TestReplay_StartsFromRecordedState(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(10 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting) // for longer than the replay's warm-up
		time.Sleep((replayWarmupTicks + 100) * time.Second)
		r.hosts.set("i2", fleet.InstanceLive)
		time.Sleep(40 * time.Second)
		synctest.Wait()
		got := l.mustReplay(t, eligibility.DefaultContract(), 60*time.Second)
		if got.RecordedChanges != 1 || got.ReproducedChanges != 1 || len(got.Ejections) != 0 {
			t.Errorf("ReproducedChanges = %d, Ejections = %+v, want 1 and none", got.ReproducedChanges, got.Ejections)
		}
	})
}

func TestReplay_ExtraRemovalIsRegression(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.withIncidents(func(l *runningEngine) {
			c := eligibility.DefaultContract()
			c.ErrorRateThreshold, c.DegradedThreshold, c.RecoveryThreshold, c.OutlierMargin = 60, 60, 50, 50 // i3 has 15% errors
			got := l.mustReplay(t, c, time.Hour)
			if !got.HasRegressions() {
				t.Fatalf("no regression reported: %+v", got)
			}
			var i3 *ReplayedEjection
			for i, x := range got.Ejections {
				if x.Instance == "i3" {
					i3 = &got.Ejections[i]
				}
			}
			if i3 == nil || i3.UnderBothContracts || i3.Rule != eligibility.FailingRequests || i3.Reason == "" || i3.At.IsZero() {
				t.Errorf("ejections = %+v, want i3 with its time, rule and reason", got.Ejections)
			}
			lenient := eligibility.DefaultContract()
			lenient.ErrorRateThreshold, lenient.DegradedThreshold = 999, 900
			if got := l.mustReplay(t, lenient, time.Hour); got.HasRegressions() || len(got.AvoidedEjections) != 1 || got.AvoidedEjections[0].Instance != "i1" {
				t.Errorf("lenient contract: HasRegressions = %t, AvoidedEjections = %+v, want false and i1", got.HasRegressions(), got.AvoidedEjections)
			}
		})
	})
}

func TestReplay_GuardTripIsRegression(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(40 * time.Second)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute }) // the instances stay healthy but unobserved
		time.Sleep(40 * time.Second)
		synctest.Wait()
		got := l.mustReplay(t, failWhenStaleContract(), time.Hour)
		if !got.HasRegressions() || len(got.GuardActivations) != 1 || got.GuardActivations[0].Counted != 4 || got.GuardActivations[0].InRotation >= 2 || got.GuardActivations[0].UnderBothContracts {
			t.Errorf("guard activations = %+v, want one new activation", got.GuardActivations)
		}
		if got := l.mustReplay(t, eligibility.DefaultContract(), time.Hour); got.HasRegressions() || len(got.GuardActivations) != 0 {
			t.Errorf("trips under the current contract = %+v, want none", got.GuardActivations)
		}
	})
}

func TestReplay_ReportsLostEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.withIncidents(func(l *runningEngine) {
			r.bucket.setBroken(true)
			if _, err := l.ReplayContract(context.Background(), "s", eligibility.DefaultContract(), time.Hour); err != nil {
				t.Fatalf("cannot replay unarchived evidence: %v", err)
			}
			r.bucket.setBroken(false)
			names := r.bucket.names()
			if err := r.bucket.Delete(context.Background(), names[1]); err != nil {
				t.Fatal(err)
			}
			if got := l.mustReplay(t, eligibility.DefaultContract(), time.Hour); got.MissingSeconds != 30 {
				t.Errorf("MissingSeconds = %d, want 30", got.MissingSeconds)
			} else if reason := got.Inconclusive(); reason != "" {
				t.Errorf("inconclusive with only 30s of %ds lost: %s", got.Seconds, reason)
			}
			whole := l.mustReplay(t, eligibility.DefaultContract(), time.Hour)
			for _, name := range names[:len(names)-1] { // including the segment that starts the window
				if err := r.bucket.Delete(context.Background(), name); err != nil {
					t.Fatal(err)
				}
			}
			got := l.mustReplay(t, eligibility.DefaultContract(), time.Hour)
			if got.Seconds != whole.Seconds || 2*got.MissingSeconds < got.Seconds || got.Inconclusive() == "" {
				t.Errorf("lost %ds of %ds, Inconclusive = %q, want a mostly lost, inconclusive replay", got.MissingSeconds, got.Seconds, got.Inconclusive())
			}
		})
	})
}

// replaceContract stores a contract and its change record, as the API does.
func (r *fixture) replaceContract(old, next eligibility.Contract) {
	r.t.Helper()
	r.applied++
	change := history.PolicyChange{Service: "s", At: time.Now(), Kind: "contract", OldContract: records.Replacement(KindContract, "s", old).Body}
	_, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint("contract ", r.applied), Writes: []store.Write{
		records.Replacement(KindContract, "s", next),
		records.Replacement(history.KindPolicyChange, fmt.Sprint("s.", r.applied), change),
	}})
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestReplay_AcrossContractChanges(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(5)
		l := r.startLeader()
		defer l.stop()
		l.reportTraffic(40, nil)
		l.reportTraffic(60, map[string]uint32{"i1": 4}) // 20% errors: degraded
		time.Sleep(500 * time.Millisecond)
		lower := eligibility.DefaultContract()
		lower.ErrorRateThreshold, lower.DegradedThreshold = 150, 120
		r.replaceContract(eligibility.DefaultContract(), lower)
		l.reportTraffic(60, map[string]uint32{"i1": 4}) // ejected under the lower threshold
		middle := lower
		middle.RecoveryPeriod = 20
		r.replaceContract(lower, middle)
		l.reportTraffic(60, nil)
		synctest.Wait()
		out := 0
		for _, x := range r.history() {
			if x.To == eligibility.Ineligible {
				out++
			}
		}
		if out == 0 {
			t.Fatal("stricter contract ejected no instance")
		}
		got := l.mustReplay(t, middle, time.Hour)
		if got.RecordedChanges == 0 || got.ReproducedChanges != got.RecordedChanges {
			t.Errorf("%d of %d recorded changes are reproduced", got.ReproducedChanges, got.RecordedChanges)
		}
		mild := l.mustReplay(t, eligibility.DefaultContract(), time.Hour)
		if mild.ReproducedChanges != mild.RecordedChanges || len(mild.Ejections) != 0 || len(mild.AvoidedEjections) != out {
			t.Errorf("original contract: %d of %d reproduced, removals %v, avoided %v", mild.ReproducedChanges, mild.RecordedChanges, mild.Ejections, mild.AvoidedEjections)
		}
	})
}

func TestReplay_ReportsAvoidedRemovals(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.newProber(l, "p1"), r.newProber(l, "p2")
		calls := func(n int, failing map[string]uint32) {
			for range n {
				one.reportAll(eligibility.Good, nil)
				two.reportAll(eligibility.Good, nil)
				l.reportTraffic(1, failing)
			}
		}
		calls(30, nil)
		calls(20, map[string]uint32{"i1": 10})
		synctest.Wait()
		c := eligibility.DefaultContract()
		c.MinWeightOnErrors = 500
		got := l.mustReplay(t, c, time.Hour)
		if len(got.Ejections) != 0 || len(got.AvoidedEjections) != 1 || got.AvoidedEjections[0].Instance != "i1" {
			t.Errorf("replay = %+v, want only an avoided removal of i1", got)
		}
	})
}
