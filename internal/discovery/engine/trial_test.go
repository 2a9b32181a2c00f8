package engine

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// callers call every instance of the service for n seconds, each of them so
// many times a second; failing says how many of those fail at an instance.
func (l *leading) callers(n int, failing map[string]uint32) {
	const per = 20
	var reporters []*Reporter
	for i := range 3 {
		reporters = append(reporters, l.Reporter(fmt.Sprint("gateway/", i)))
	}
	for range n {
		time.Sleep(time.Second)
		l.number++
		all, _ := l.InstanceStatuses("s")
		for _, r := range reporters {
			var seen []outcome.Observation
			for _, s := range all {
				if s.Verdict != "ineligible" {
					seen = append(seen, outcome.Observation{Instance: s.ID, OK: per - failing[s.ID], Failed: failing[s.ID]})
				}
			}
			r.Submit(l.number, seen)
		}
	}
}

// troubled is a plane in whose past an instance failed a third of its calls,
// one fell silent for its ready path, one was replaced, and a leader changed.
func (r *rig) troubled(f func(l *leading)) {
	r.hosts.run(4)
	first := r.begin()
	first.callers(45, nil)
	first.callers(40, map[string]uint32{"i1": 7})
	r.hosts.set("i2", workload.InstanceStarting)
	first.callers(5, nil)
	r.hosts.set("i2", workload.InstanceLive)
	first.callers(60, map[string]uint32{"i3": 3}) // a tremor that is no reason
	first.stop()
	l := r.begin()
	defer l.stop()
	synctest.Wait()
	r.hosts.edit(func() { r.hosts.all[3].State = workload.InstanceExited })
	l.callers(3, nil)
	r.hosts.edit(func() { r.hosts.all[3].ID, r.hosts.all[3].State = "i5", workload.InstanceLive })
	l.callers(40, map[string]uint32{"i3": 3})
	synctest.Wait()
	f(l)
}

func (l *leading) try(t *testing.T, c eligibility.Contract, since time.Duration) ReplayResult {
	t.Helper()
	out, err := l.ReplayContract(context.Background(), "s", c, since)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func TestTheContractInForceReproducesTheDecisionsThatWereTaken(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.troubled(func(l *leading) {
			for _, since := range []time.Duration{time.Hour, 100 * time.Second, 50 * time.Second} {
				got := l.try(t, DefaultContract(), since)
				if got.Recorded == 0 || got.Reproduced != got.Recorded || got.Lost != 0 {
					t.Errorf("over %s: %d of %d recorded changes are reproduced, %d of %d s lost", since, got.Reproduced, got.Recorded, got.Lost, got.Seconds)
				}
				if got.HasRegressions() || len(got.AvoidedRemovals) != 0 {
					t.Errorf("over %s the contract in force is condemned: %+v", since, got)
				}
			}
			got := l.try(t, DefaultContract(), time.Hour)
			var removed []string
			for _, x := range got.Removals {
				removed = append(removed, x.Instance+" "+x.Rule.String())
			}
			if fmt.Sprint(removed) != "[i1 failing-requests i2 self-reported-unready]" {
				t.Errorf("removed are %v", removed)
			}
			for _, x := range got.Removals { // dated as it happened
				for _, h := range r.history() {
					if h.Instance == x.Instance && h.Rule == x.Rule && h.To == eligibility.Ineligible && !h.At.Equal(x.At) {
						t.Errorf("%s left at %s, and is said to have at %s", x.Instance, h.At, x.At)
					}
				}
			}
		})
	})
}

func TestATrialBeginsWithWhatWasRecordedBeforeItsWindow(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(2)
		l := r.begin()
		defer l.stop()
		time.Sleep(10 * time.Second)
		r.hosts.set("i2", workload.InstanceStarting) // for longer than what a trial folds before its window
		time.Sleep((warmupTicks + 100) * time.Second)
		r.hosts.set("i2", workload.InstanceLive)
		time.Sleep(40 * time.Second)
		synctest.Wait()
		got := l.try(t, DefaultContract(), 60*time.Second)
		if got.Recorded != 1 || got.Reproduced != 1 || len(got.Removals) != 0 {
			t.Errorf("of its one return %d is reproduced; removed are %+v", got.Reproduced, got.Removals)
		}
	})
}

func TestAContractThatIsWrongOnPurposeIsCondemnedByWhomItWouldHaveRemoved(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.troubled(func(l *leading) {
			c := DefaultContract()
			c.ErrorRateThreshold, c.DegradedThreshold, c.RecoveryThreshold, c.OutlierMargin = 60, 60, 50, 50 // i3 fails a seventh
			got := l.try(t, c, time.Hour)
			if !got.HasRegressions() {
				t.Fatalf("it is not condemned: %+v", got)
			}
			var i3 *Removal
			for i, x := range got.Removals {
				if x.Instance == "i3" {
					i3 = &got.Removals[i]
				}
			}
			if i3 == nil || i3.AlsoCurrent || i3.Rule != eligibility.FailingRequests || i3.Reason == "" || i3.At.IsZero() {
				t.Errorf("who would have been removed, when and by which rule is not said: %+v", got.Removals)
			}
			lenient := DefaultContract()
			lenient.ErrorRateThreshold, lenient.DegradedThreshold = 999, 900
			if got := l.try(t, lenient, time.Hour); got.HasRegressions() || len(got.AvoidedRemovals) != 1 || got.AvoidedRemovals[0].Instance != "i1" {
				t.Errorf("a lenient contract: condemned %t, spared %+v", got.HasRegressions(), got.AvoidedRemovals)
			}
		})
	})
}

func TestAContractUnderWhichTheGuardWouldHaveTrippedIsCondemned(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		l := r.begin()
		defer l.stop()
		time.Sleep(40 * time.Second)
		r.hosts.edit(func() { r.hosts.silent = time.Minute }) // nobody is seen any more, which is no fault of theirs
		time.Sleep(40 * time.Second)
		synctest.Wait()
		got := l.try(t, forbidding(), time.Hour)
		if !got.HasRegressions() || len(got.Trips) != 1 || got.Trips[0].Counted != 4 || got.Trips[0].InRotation >= 2 || got.Trips[0].AlsoCurrent {
			t.Errorf("the guard's trips are %+v", got.Trips)
		}
		if got := l.try(t, DefaultContract(), time.Hour); got.HasRegressions() || len(got.Trips) != 0 {
			t.Errorf("under the contract in force it trips: %+v", got.Trips)
		}
	})
}

func TestWhatIsLostOfTheEvidenceIsSaidInATrial(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.troubled(func(l *leading) {
			r.bucket.breaks(true)
			if _, err := l.ReplayContract(context.Background(), "s", DefaultContract(), time.Hour); err != nil {
				t.Fatalf("what waits to be written is evidence too: %v", err)
			}
			r.bucket.breaks(false)
			names := r.bucket.names()
			if err := r.bucket.Delete(context.Background(), names[1]); err != nil {
				t.Fatal(err)
			}
			if got := l.try(t, DefaultContract(), time.Hour); got.Lost != 30 {
				t.Errorf("%d seconds are said to be lost, want 30", got.Lost)
			} else if reason := got.Inconclusive(); reason != "" {
				t.Errorf("30 of %d s are lost, and it says that %s", got.Seconds, reason)
			}
			whole := l.try(t, DefaultContract(), time.Hour)
			for _, name := range names[:len(names)-1] { // the first too, with which the window would begin
				if err := r.bucket.Delete(context.Background(), name); err != nil {
					t.Fatal(err)
				}
			}
			got := l.try(t, DefaultContract(), time.Hour)
			if got.Seconds != whole.Seconds || 2*got.Lost < got.Seconds || got.Inconclusive() == "" {
				t.Errorf("%d of %d s are lost of all but the last segment, and it says %q", got.Lost, got.Seconds, got.Inconclusive())
			}
		})
	})
}

// replaces has a contract in force in place of another, as the API writes it.
func (r *rig) replaces(was, ok eligibility.Contract) {
	r.t.Helper()
	r.applied++
	change := history.PolicyChange{Service: "s", At: time.Now(), Kind: "contract", Before: encode(was)}
	_, err := r.store.Apply(context.Background(), store.Apply{ID: fmt.Sprint("contract ", r.applied), Writes: []store.Write{
		{Key: store.Key{Kind: KindContract, Name: "s"}, Unconditional: true, Body: encode(ok)},
		{Key: store.Key{Kind: history.KindPolicyChange, Name: fmt.Sprint("s.", r.applied)}, Unconditional: true, Body: encode(change)},
	}})
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestATrialAcrossAChangeOfContractReproducesTheDecisionsOfEach(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(5)
		l := r.begin()
		defer l.stop()
		l.callers(40, nil)
		l.callers(60, map[string]uint32{"i1": 4}) // a fifth: degraded, and never out
		time.Sleep(500 * time.Millisecond)
		lower := DefaultContract()
		lower.ErrorRateThreshold, lower.DegradedThreshold = 150, 120
		r.replaces(DefaultContract(), lower)
		l.callers(60, map[string]uint32{"i1": 4}) // and now it is out
		middle := lower
		middle.RecoveryPeriod = 20
		r.replaces(lower, middle)
		l.callers(60, nil)
		synctest.Wait()
		out := 0
		for _, x := range r.history() {
			if x.To == eligibility.Ineligible {
				out++
			}
		}
		if out == 0 {
			t.Fatal("the contract in force took nobody out")
		}
		got := l.try(t, middle, time.Hour)
		if got.Recorded == 0 || got.Reproduced != got.Recorded {
			t.Errorf("%d of %d recorded changes are reproduced", got.Reproduced, got.Recorded)
		}
		mild := l.try(t, DefaultContract(), time.Hour)
		if mild.Reproduced != mild.Recorded || len(mild.Removals) != 0 || len(mild.AvoidedRemovals) != out {
			t.Errorf("by the contract of before: %d of %d reproduced, removals %v, spared %v", mild.Reproduced, mild.Recorded, mild.Removals, mild.AvoidedRemovals)
		}
	})
}

func TestATrialSaysWhoWouldHaveStayedIfCallersDidNotDecideAlone(t *testing.T) {
	inRegion(t, func(r *rig) {
		r.hosts.run(4)
		l := r.begin()
		defer l.stop()
		time.Sleep(2 * time.Second)
		one, two := r.watcher(l, "p1"), r.watcher(l, "p2")
		calls := func(n int, failing map[string]uint32) {
			for range n {
				one.says(eligibility.Good, nil)
				two.says(eligibility.Good, nil)
				l.callers(1, failing)
			}
		}
		calls(30, nil)
		calls(20, map[string]uint32{"i1": 10})
		synctest.Wait()
		c := DefaultContract()
		c.MinWeightOnErrors = 500
		got := l.try(t, c, time.Hour)
		if len(got.Removals) != 0 || len(got.AvoidedRemovals) != 1 || got.AvoidedRemovals[0].Instance != "i1" {
			t.Errorf("the trial is %+v", got)
		}
	})
}
