package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

func TestVerdict_FollowsHostReports(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(3)
		r.hosts.set("i3", fleet.InstanceStarting)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.wantVerdicts(l, "i1 eligible serving, i2 eligible serving, i3 unknown starting")
		r.hosts.set("i1", fleet.InstanceStarting) // its ready path fails
		r.hosts.set("i2", fleet.InstanceDraining)
		r.hosts.set("i3", fleet.InstanceLive)
		time.Sleep(2 * time.Second)
		r.wantVerdicts(l, "i1 ineligible self-reported-unready, i2 ineligible self-reported-draining, i3 eligible serving")
		r.hosts.set("i2", fleet.InstanceExited)
		time.Sleep(2 * time.Second)
		r.wantVerdicts(l, "i1 ineligible self-reported-unready, i2 ineligible exited, i3 eligible serving")
		r.hosts.edit(func() { r.hosts.all = r.hosts.all[2:] }) // i1 and i2 are no longer listed
		time.Sleep(30 * time.Second)
		r.wantVerdicts(l, "i3 eligible serving")
		if v := l.View("s"); len(v.Endpoints) != 1 || v.Version.IsZero() {
			t.Errorf("view = %+v, want a version and one endpoint", v)
		}
	})
}

func TestHistory_RecordsTransitionsWithEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		r.hosts.set("i1", fleet.InstanceStarting)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		var got []string
		for _, x := range r.history() {
			got = append(got, x.From.String()+" "+x.To.String()+" "+x.Rule.String())
			if x.StoredLate || x.Reason == "" || len(x.EvidenceSummary) != 3 || x.Next == "" || x.State.EvaluatedAt != x.Tick || x.Registration.ID != "i1" || x.At.IsZero() {
				t.Errorf("incomplete or late record: %+v", x)
			}
		}
		if d := cmp.Diff([]string{"unknown eligible serving", "eligible ineligible self-reported-unready"}, got); d != "" {
			t.Error(d)
		}
	})
}

// comparableStatuses returns the instance statuses without the fields that a new term does not restore
// immediately.
func (l *runningEngine) comparableStatuses() (out []InstanceStatus) {
	all, _ := l.InstanceStatuses("s")
	for _, s := range all {
		s.Instance = registry.Instance{ID: s.ID, NumericID: s.NumericID, EverReady: s.EverReady}
		s.SignalWarnings = nil
		out = append(out, s)
	}
	return out
}

func TestFailover_RebuildsSameState(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(4)
		first := r.startLeader()
		time.Sleep(40 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting)
		time.Sleep(20 * time.Second)
		r.hosts.set("i3", fleet.InstanceStarting)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute }) // no more reports
		time.Sleep(3 * time.Second)
		synctest.Wait()
		before, history := first.comparableStatuses(), r.history()
		first.stop()
		second := r.startLeader()
		defer second.stop()
		synctest.Wait()
		if d := cmp.Diff(before, second.comparableStatuses()); d != "" {
			t.Errorf("statuses (-old +rebuilt):\n%s", d)
		}
		r.hosts.edit(func() { r.hosts.sinceLastSeen = 0 })
		time.Sleep(3 * time.Second)
		r.wantVerdicts(second, "i1 eligible serving, i2 ineligible self-reported-unready, i3 ineligible self-reported-unready, i4 eligible serving")
		for _, x := range r.history()[len(history):] {
			if x.Instance != "i3" { // the first leader missed the change to i3
				t.Errorf("failover changed a verdict: %+v", x)
			}
		}
	})
}

func TestFailover_KeepsVerdictsWhenEvidenceIsLost(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(10 * time.Second)
		r.hosts.set("i2", fleet.InstanceStarting)
		time.Sleep(2 * time.Second)
		r.bucket.setBroken(true)
		first.stop()
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute })
		second := r.startLeader()
		defer second.stop()
		synctest.Wait()
		r.wantVerdicts(second, "i1 eligible serving, i2 ineligible self-reported-unready")
		if n := len(r.bucket.names()); n != 0 {
			t.Errorf("unavailable bucket has %d segments, want 0", n)
		}
		if last := r.history()[0].Tick; second.firstTick() <= last {
			t.Errorf("ticks went back from %d to %d", last, second.firstTick())
		}
	})
}

func TestFailover_DeposedLeaderCannotWrite(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		first := r.startLeader()
		time.Sleep(3 * time.Second)
		synctest.Wait()
		second := r.startLeader() // the first leader keeps running
		before, segments := len(r.history()), len(r.bucket.names())
		second.stop()
		r.hosts.set("i1", fleet.InstanceStarting)
		time.Sleep(40 * time.Second)
		synctest.Wait()
		r.wantVerdicts(first, "i1 ineligible self-reported-unready")
		first.stop()
		if first.fake.rejected == 0 {
			t.Fatal("deposed leader did not attempt a write")
		}
		if n := len(r.history()); n != before {
			t.Errorf("deposed leader recorded %d transitions", n-before)
		}
		if n := len(r.bucket.names()); n > segments+1 { // the second leader wrote one
			t.Errorf("%d new segments, want at most 1", n-segments)
		}
	})
}

func TestEvidence_ArchivedEvery30Seconds(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		time.Sleep(95 * time.Second)
		synctest.Wait()
		if n := len(r.bucket.names()); n != 3 {
			t.Errorf("%d segments after 95 s, want 3", n)
		}
		l.stop()
		if n := len(r.bucket.names()); n != 4 {
			t.Errorf("%d segments after stopping, want 4", n)
		}
	})
}

func failWhenStaleContract() eligibility.Contract {
	c := eligibility.DefaultContract()
	c.FailWhenStale = true
	return c
}

func (r *fixture) setContract(c eligibility.Contract) {
	r.t.Helper()
	body, err := json.Marshal(c)
	if err != nil {
		r.t.Fatal(err)
	}
	w := store.Write{Key: store.Key{Kind: KindContract.Name, Name: "s"}, Unconditional: true, Body: body}
	if _, err := r.store.Apply(context.Background(), store.Transaction{ID: fmt.Sprint("contract ", time.Now().Unix()), Writes: []store.Write{w}}); err != nil {
		r.t.Fatal(err)
	}
}

func TestFailover_RestartsStalenessTimer(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.setContract(failWhenStaleContract())
		r.hosts.run(2)
		first := r.startLeader()
		time.Sleep(40 * time.Second)
		r.hosts.edit(func() { r.hosts.sinceLastSeen = time.Minute })
		time.Sleep(20 * time.Second)
		first.stop()
		second := r.startLeader()
		defer second.stop()
		time.Sleep(time.Duration(failWhenStaleContract().StaleAfter-2) * time.Second)
		r.wantVerdicts(second, "i1 eligible serving, i2 eligible serving")
		time.Sleep(10 * time.Second)
		r.wantVerdicts(second, "i1 ineligible fail-when-stale, i2 ineligible fail-when-stale")
	})
}

func TestContract_AppliesOnNextTick(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		c := eligibility.DefaultContract()
		c.Profile = eligibility.SignalSet{Outcomes: true}
		r.setContract(c)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		all, _ := l.InstanceStatuses("s")
		if got := all[0].Explanation.Signals[1]; got != "self-report: disabled in the health contract" {
			t.Errorf("unexpected self-report signal %q", got)
		}
		if v := l.View("s"); !v.Endpoints[0].HealthUnknown {
			t.Errorf("HealthUnknown is not set: %+v", v)
		}
	})
}

func TestPublish_SlowStoreDoesNotDelayView(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(3 * time.Second)
		unblock := l.fake.blockCommits()
		r.hosts.set("i1", fleet.InstanceStarting)
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if e, _ := l.View("s").Endpoint("i1"); e.Verdict != view.Ineligible && len(l.View("s").Zones) == 0 {
			t.Errorf("view was not updated while the store was blocked: %+v", l.View("s"))
		}
		if n := len(r.history()); n != 1 {
			t.Fatalf("%d transitions are recorded, want 1", n)
		}
		unblock()
		time.Sleep(time.Second)
		synctest.Wait()
		h := r.history()
		if len(h) != 2 || !h[1].StoredLate || h[0].StoredLate {
			t.Errorf("history = %+v, want two records with only the second late", h)
		}
	})
}

func (l *runningEngine) firstTick() int64 { return l.currentLeaderState().firstTick }

func TestInstanceStatuses_IncludeStatsAndEvidence(t *testing.T) {
	withFixture(t, func(r *fixture) {
		r.hosts.run(1)
		l := r.startLeader()
		defer l.stop()
		time.Sleep(10*time.Second + 300*time.Millisecond)
		timing := &outcome.Timing{BusyMicros: 500, Latency: outcome.Histogram{9*32 + 2}}
		l.NewClientReceiver("gateway/a").submit(1, []outcome.Observation{{Instance: "i1", OK: 9, Failed: 1, Timing: timing}})
		time.Sleep(time.Second)
		all, _ := l.InstanceStatuses("s")
		if len(all) != 1 {
			t.Fatalf("got %d instances, want 1", len(all))
		}
		if s := all[0].RequestStats; s.Requests != 10 || s.Errors != 1 || s.BusyMicros != 500 || !slices.Equal(s.Latency, timing.Latency) {
			t.Errorf("stats = %+v", s)
		}
		if s := all[0].Explanation.Summary; s.Requests != 10 || s.Errors != 100 || s.Reporters != 1 || s.OutcomeAge != 0 {
			t.Errorf("summary = %+v", s)
		}
	})
}
