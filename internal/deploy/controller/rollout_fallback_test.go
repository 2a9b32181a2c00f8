package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// releaseAndServe deploys a release without steps, and waits until it has all traffic.
func (r *rolloutFixture) releaseAndServe(release string) (revision string) {
	r.t.Helper()
	revision = workload.RevisionName("hello", r.catalog("hello").LastRevision+1)
	r.release(release, service.Strategy{})
	r.awaitShare(15*time.Second, revision, 100)
	return revision
}

func (r *rolloutFixture) releaseWithoutTraffic(release string) {
	r.t.Helper()
	if err := r.tryRelease(release, func(e *service.DeployEdit) { e.NoTraffic = true }); err != nil {
		r.t.Fatal(err)
	}
}

// awaitSettled checks that the revision gets all traffic, keeps it, and has n instances.
func (r *rolloutFixture) awaitSettled(limit time.Duration, revision string, n int) {
	r.t.Helper()
	r.awaitShare(limit, revision, 100)
	time.Sleep(2 * time.Minute)
	r.awaitShare(0, revision, 100)
	if got := len(r.live(revision)); got != n {
		r.t.Errorf("%s has %d instances, want %d", revision, got, n)
	}
}

// crash makes every process of the release exit soon after it starts.
func (r *rolloutFixture) crash(release, revision string) {
	r.breakRelease(release, hosttest.Behaviour{NeverListens: true, ExitAfter: 100 * time.Millisecond, EarlyExits: 5})
	for _, i := range r.live(revision) {
		r.hosts.Kill(i.ID)
	}
}

// crashOnce kills one process of the revision, which starts again.
func (r *rolloutFixture) crashOnce(revision string) {
	before := r.live(revision)
	r.hosts.Kill(before[0].ID)
	time.Sleep(time.Second)
	r.within(time.Minute, "the process is restarted", func() bool { return len(r.live(revision)) == len(before) })
}

// The second revision has worked, and may have an endpoint that the first lacks. The third replaces it before it is verified.
func TestAutoRollback_TriesAWorkingPredecessorFirst(t *testing.T) {
	errorsIn := func(revisions string) func(*rolloutFixture) {
		return func(r *rolloutFixture) { r.set(rolloutHealth{bad: revisions}) }
	}
	crashes := func(r *rolloutFixture) { r.crash("three", rev3) }
	for name, tc := range map[string]struct {
		before, after func(r *rolloutFixture) // the third release
		want          string
	}{
		"errors":                 {after: errorsIn(rev3), want: rev2},
		"crashes":                {after: crashes, want: rev2},
		"both return errors":     {after: errorsIn(rev2 + rev3), want: rev1},
		"it has crashed once":    {before: func(r *rolloutFixture) { r.crashOnce(rev2) }, after: crashes, want: rev2},
		"it has had no requests": {before: func(r *rolloutFixture) { r.set(rolloutHealth{idle: true}) }, after: crashes, want: rev2},
		"it keeps crashing":      {after: func(r *rolloutFixture) { r.crashOnce(rev2); r.crashOnce(rev2); r.crashOnce(rev2); crashes(r) }, want: rev1},
		"after an outage of all": {after: func(r *rolloutFixture) {
			r.set(rolloutHealth{bothFailing: true})
			r.awaitShare(30*time.Second, rev1, 10)
			r.set(rolloutHealth{})
			r.awaitShare(10*time.Second, rev3, 100)
			time.Sleep(time.Minute)
			errorsIn(rev3)(r)
		}, want: rev2},
		"it fails after the rollback": {after: func(r *rolloutFixture) {
			crashes(r)
			r.awaitShare(15*time.Second, rev2, 100)
			errorsIn(rev2)(r)
		}, want: rev1},
		"every predecessor fails": {after: func(r *rolloutFixture) {
			r.releaseAndServe("four")
			time.Sleep(time.Minute)
			r.set(rolloutHealth{bad: "hello-00004" + rev3 + rev2})
		}, want: rev1},
		"both crash": {after: func(r *rolloutFixture) {
			r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
				if runs(a, "one") {
					return hosttest.Behaviour{}
				}
				return hosttest.Behaviour{NeverListens: true, ExitAfter: 100 * time.Millisecond, EarlyExits: 5}
			})
			for _, i := range slices.Concat(r.live(rev3), r.live(rev2)) {
				r.hosts.Kill(i.ID)
			}
		}, want: rev1},
		"an operator has rejected it": {before: func(r *rolloutFixture) {
			r.traffic("hello", service.Target{Revision: rev1, Percent: 100})
			r.awaitShare(15*time.Second, rev1, 100)
			r.releaseWithoutTraffic("three")
			time.Sleep(10 * time.Second)
			r.traffic("hello", service.Target{Percent: 100})
		}, after: crashes, want: rev1},
		"it has another account": {before: func(r *rolloutFixture) {
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				d.Generation, d.Template.User = d.Generation+1, "root"
				return d, nil
			})
			r.awaitShare(15*time.Second, rev3, 100)
			time.Sleep(5 * time.Second)
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				d.Generation, d.Template.User = d.Generation+1, ""
				return d, nil
			})
			r.awaitShare(15*time.Second, "hello-00004", 100)
		}, after: errorsIn("hello-00004"), want: rev2},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				time.Sleep(5 * time.Second)
				if tc.before != nil {
					tc.before(r)
				}
				if r.catalog("hello").LastRevision == 2 {
					r.release("three", service.Strategy{})
				}
				time.Sleep(10 * time.Second)
				tc.after(r)
				r.awaitSettled(30*time.Second, tc.want, 2)
				r.wantAlert("ReleaseRolledBack", true)
			})
		})
	}
}

func TestAutoRollback_CheckGoesNoFurtherBackWithoutCause(t *testing.T) {
	for name, then := range map[string]rolloutHealth{"the errors have stopped": {}, "it lacks an endpoint": {bad: rev3, unfit: true}} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				time.Sleep(5 * time.Second)
				r.releaseAndServe("three")
				r.set(rolloutHealth{undecided: true})
				r.awaitShare(15*time.Second, rev2, 10)
				r.set(then)
				for range 90 {
					time.Sleep(time.Second)
					r.awaitShare(0, rev1, 0)
				}
				r.awaitShare(0, rev3, 100)
			})
		})
	}
}

func TestAutoRollback_ErrorsThatHaveStoppedStartNoCheck(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.startCheck()
		r.update("hello", func(d service.Desired) (service.Desired, error) { return service.EndCheck(d), nil })
		r.awaitStatus(5*time.Second, service.PhaseWatching, service.ReasonSuspected)
		time.Sleep(50 * time.Second) // the next check is due after a minute
		r.set(rolloutHealth{pastErrors: true})
		time.Sleep(9 * time.Second)
		if got := r.awaitStatus(0, service.PhaseWatching, service.ReasonSuspected); !strings.Contains(got.Message, "none in its last") {
			t.Errorf("message = %q, want it to say that the errors have stopped", got.Message)
		}
		time.Sleep(time.Minute)
		if got := r.catalog("hello").Rollout.Checks; got != 1 {
			t.Errorf("got %d checks, want 1", got)
		}
	})
}

// An operator's command fails because its target does not start, so the second revision keeps the traffic.
func TestAutoRollback_AfterAFailedCommand(t *testing.T) {
	commands := map[string]func(r *rolloutFixture){
		"rollback": func(r *rolloutFixture) {
			if _, err := r.rollback("hello", ""); err != nil {
				r.t.Fatal(err)
			}
		},
		"traffic": func(r *rolloutFixture) { r.traffic("hello", service.Target{Revision: rev1, Percent: 100}) },
	}
	sequels := map[string]struct {
		do   func(r *rolloutFixture)
		want string
	}{
		"nothing": {func(*rolloutFixture) {}, rev2},
		"crashes": {func(r *rolloutFixture) { r.crash("two", rev2) }, rev1},
		"errors":  {func(r *rolloutFixture) { r.set(rolloutHealth{bad: rev2}) }, rev1},
		"retry": {func(r *rolloutFixture) {
			r.update("hello", func(d service.Desired) (service.Desired, error) {
				return service.Retry(d, list[saga.Record](r.fixture, service.KindSaga.Name, "hello"))
			})
		}, rev1},
	}
	for command, give := range commands {
		for name, sequel := range sequels {
			t.Run(command+"/"+name, func(t *testing.T) {
				withRollout(t, 2, func(d *service.Desired) { d.Template.ReadyTimeout = 15 * time.Second }, func(r *rolloutFixture) {
					r.releaseAndServe("two")
					r.breakRelease("one", hosttest.Behaviour{ReadyAfter: 30 * time.Second})
					for _, i := range r.live(rev1) {
						r.hosts.Kill(i.ID)
					}
					time.Sleep(time.Second)
					give(r)
					time.Sleep(20 * time.Second)
					r.breakRelease("one", hosttest.Behaviour{})
					time.Sleep(30 * time.Second)
					r.wantAlert("TrafficChangeFailed", true)
					r.awaitStatus(0, service.PhaseWatching, service.ReasonWatching)
					sequel.do(r)
					r.awaitSettled(30*time.Second, sequel.want, 2)
					r.wantAlert("TrafficChangeFailed", sequel.want == rev2)
					if last := r.catalog("hello").LastRevision; last != 2 {
						t.Errorf("revision %d was deployed", last)
					}
					if name != "retry" { // which leaves the operator's pin
						r.releaseAndServe("three")
					}
				})
			})
		}
	}
}

func TestAutoRollback_ReturnsToTheLastVerifiedRevision(t *testing.T) {
	bothBad := rolloutHealth{bad: rev2 + rev3}
	for name, tc := range map[string]struct {
		do   func(r *rolloutFixture) // the second revision has all traffic, and is not verified yet
		want string
	}{
		"two bad releases": {func(r *rolloutFixture) {
			r.releaseAndServe("three")
			r.within(time.Minute, "the first revision stops", func() bool { return len(r.live(rev1)) == 0 })
			r.leader.stop()
			r.startLeader()
			r.set(bothBad)
		}, rev1},
		"more releases than the history holds": {func(r *rolloutFixture) {
			var all string
			for i := range 2 * service.MaxRetiredRevisions {
				all += r.releaseAndServe(fmt.Sprint("release", i))
				time.Sleep(5 * time.Second)
			}
			r.set(rolloutHealth{bad: all})
		}, rev1},
		"the second was verified": {func(r *rolloutFixture) {
			r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonVerified)
			r.releaseAndServe("three")
			r.set(rolloutHealth{bad: rev3})
		}, rev2},
		"past a release without rollback": {func(r *rolloutFixture) {
			r.release("three", service.Strategy{AutoRollback: new(false)})
			r.awaitShare(15*time.Second, rev3, 100)
			r.set(rolloutHealth{bad: r.releaseAndServe("four")})
		}, rev3},
		"never to an account that was given up": {func(r *rolloutFixture) {
			for _, user := range []string{"root", ""} {
				r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonVerified)
				r.update("hello", func(d service.Desired) (service.Desired, error) {
					d.Generation, d.Template.User = d.Generation+1, user
					return d, nil
				})
				r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonWatching)
			}
			r.set(rolloutHealth{bad: r.releaseAndServe("five")})
		}, "hello-00004"},
		"a bad canary returns to the serving revision": {func(r *rolloutFixture) {
			r.release("three", canaryAt(10))
			r.awaitShare(15*time.Second, rev3, 10)
			r.awaitShare(0, rev2, 90)
			r.set(rolloutHealth{bad: rev3})
		}, rev2},
		"both fail during a canary": {func(r *rolloutFixture) {
			r.release("three", canaryAt(10))
			r.awaitShare(15*time.Second, rev3, 10)
			r.set(bothBad)
		}, rev1},
		"both fail after a canary": {func(r *rolloutFixture) {
			r.release("three", canaryAt(10))
			r.awaitShare(time.Minute, rev3, 100)
			r.set(bothBad)
		}, rev1},
		"errors after a deploy without traffic": {func(r *rolloutFixture) {
			r.releaseWithoutTraffic("three")
			r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonNoTraffic)
			r.set(rolloutHealth{bad: rev2})
			r.awaitStatus(15*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
			r.wantAlert("ReleaseRolledBack", true)
			if got := r.catalog("hello").Latest; got != rev3 {
				r.t.Errorf("the latest revision is %s", got)
			}
		}, rev1},
		"crashes after a deploy without traffic": {func(r *rolloutFixture) {
			r.releaseWithoutTraffic("three")
			r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonNoTraffic)
			r.crash("two", rev2)
		}, rev1},
		"verified after a deploy without traffic": {func(r *rolloutFixture) {
			r.releaseWithoutTraffic("three")
			time.Sleep(watchPeriod + 30*time.Second)
			r.traffic("hello", service.Target{Revision: rev3, Percent: 100})
			r.awaitShare(15*time.Second, rev3, 100)
			r.set(rolloutHealth{bad: rev3})
		}, rev2},
		"the latest is watched after an earlier rollback": {func(r *rolloutFixture) {
			r.releaseWithoutTraffic("three")
			r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonNoTraffic)
			r.set(rolloutHealth{bad: rev2})
			r.awaitStatus(15*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
			r.traffic("hello", service.Target{Percent: 100})
			r.awaitStatus(15*time.Second, service.PhaseWatching, service.ReasonWatching)
			r.set(bothBad)
		}, rev1},
		"two unverified revisions share the traffic": {func(r *rolloutFixture) {
			r.releaseAndServe("three")
			r.traffic("hello", service.Target{Revision: rev2, Percent: 50}, service.Target{Revision: rev3, Percent: 50})
			r.awaitShare(15*time.Second, rev2, 50)
			r.set(bothBad)
		}, rev1},
		"a manual rollback to an unverified revision": {func(r *rolloutFixture) {
			r.releaseAndServe("three")
			if _, err := r.rollback("hello", ""); err != nil {
				r.t.Fatal(err)
			}
			r.awaitShare(15*time.Second, rev2, 100)
			r.set(bothBad)
		}, rev1},
		"an operator overrules the rollback": {func(r *rolloutFixture) {
			r.set(rolloutHealth{bad: rev2})
			r.awaitStatus(15*time.Second, service.PhaseRolledBack, "ErrorRateRegression")
			if _, err := r.rollback("hello", rev2); err != nil {
				r.t.Fatal(err)
			}
		}, rev2},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				tc.do(r)
				r.awaitSettled(30*time.Second, tc.want, 2)
			})
		})
	}
}

// The third revision is a canary, and its baseline was never verified.
func TestCanary_ReplacesAnUnverifiedBaselineThatCrashes(t *testing.T) {
	exits, never := hosttest.Behaviour{ExitAfter: 4 * time.Second, EarlyExits: 5}, hosttest.Behaviour{NeverListens: true}
	exitsAtOnce := hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second}
	dead := hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second, EarlyExits: 5}
	for name, tc := range map[string]struct {
		broken  string
		restart hosttest.Behaviour
		spared  string // the suffix of a slot that keeps working
		want    map[string]int
	}{
		"both crash":            {broken: rev2 + rev3, restart: exits, want: map[string]int{rev1: 100}},
		"neither starts again":  {broken: rev2 + rev3, restart: never, want: map[string]int{rev1: 100}},
		"it is dead at once":    {broken: rev2, restart: dead, want: map[string]int{rev1: 50, rev3: 50}},
		"half of it crashes":    {broken: rev2, restart: exits, spared: ".0", want: map[string]int{rev1: 50, rev3: 50}},
		"it cannot start again": {broken: rev2, restart: never, want: map[string]int{rev1: 50, rev3: 50}},
		"all three crash":       {broken: rev1 + rev2 + rev3, restart: exitsAtOnce, want: map[string]int{rev2: 50, rev3: 50}},
		"none starts again":     {broken: rev1 + rev2 + rev3, restart: never, want: map[string]int{rev2: 50, rev3: 50}},
	} {
		for _, after := range []time.Duration{0, 3 * time.Minute} { // by when the verified revision has stopped
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				withRollout(t, 2, nil, func(r *rolloutFixture) {
					r.releaseAndServe("two")
					r.release("three", service.Strategy{Canary: []int{50}, StepDuration: time.Hour})
					r.awaitShare(15*time.Second, rev3, 50)
					time.Sleep(after)
					fails := func(revision, slot string) bool {
						return strings.Contains(tc.broken, revision) && (tc.spared == "" || !strings.HasSuffix(slot, tc.spared))
					}
					r.hosts.SetBehaviour(func(_ string, a workload.Assignment) (b hosttest.Behaviour) {
						if fails(a.Revision, a.Slot) {
							return tc.restart
						}
						return b
					})
					for _, i := range r.hosts.Running() {
						if fails(i.Revision, i.Slot) {
							r.hosts.Kill(i.ID)
						}
					}
					check := func() {
						t.Helper()
						time.Sleep(4 * time.Minute)
						for revision, percent := range tc.want {
							r.awaitShare(0, revision, percent)
						}
						r.wantAlert("ReleaseRolledBack", tc.want[rev3] == 0)
					}
					check()
					r.breakRelease("", hosttest.Behaviour{}) // the end of a shared outage must not change the result
					check()
				})
			})
		}
	}
}

// A new slot has had no exits, which must not make the baseline look better than the release.
func TestAutoRollback_BaselineThatMovesInASharedOutage(t *testing.T) {
	for name, strategy := range map[string]service.Strategy{"watched": {}, "canary": {Canary: []int{50}, StepDuration: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				r.release("two", strategy)
				r.within(time.Minute, "the release has traffic", func() bool { return r.share(rev2) > 0 })
				time.Sleep(5 * time.Second)
				first, began := r.revision(rev1).Slots[0], time.Now()
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
					b := hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second}
					if a.Slot == first.ID && time.Since(began) > 8*time.Second {
						b.EarlyExits = 5
					}
					return b
				})
				for _, i := range r.hosts.Running() {
					r.hosts.Kill(i.ID)
				}
				time.Sleep(2 * time.Minute)
				if strategy.Canary != nil && r.revision(rev1).Slots[0] == first {
					t.Fatal("the baseline has not moved")
				}
				r.wantAlert(service.ReasonBothFailing, true)
				r.breakRelease("", hosttest.Behaviour{})
				time.Sleep(3 * time.Minute)
				if r.wantAlert("ReleaseRolledBack", false); r.share(rev2) == 0 {
					t.Error("the release was rolled back")
				}
			})
		})
	}
}

// Hosts restart processes after different delays, so the first revision to recover from an outage is no better than the others.
func TestAutoRollback_RevisionsRecoverOneAfterAnother(t *testing.T) {
	step := service.Strategy{Canary: []int{50}, StepDuration: time.Hour}
	for name, tc := range map[string]struct {
		releases []service.Strategy
		want     map[string]int
	}{
		"a watched release":                    {[]service.Strategy{{}}, map[string]int{rev2: 100}},
		"a canary":                             {[]service.Strategy{step}, map[string]int{rev1: 50, rev2: 50}},
		"a release after an unverified one":    {[]service.Strategy{{}, {}}, map[string]int{rev3: 100}},
		"a canary with an unverified baseline": {[]service.Strategy{{}, step}, map[string]int{rev2: 50, rev3: 50}},
	} {
		for _, first := range []string{rev1, rev2, rev3} {
			t.Run(name+", first "+first, func(t *testing.T) {
				withRollout(t, 1, nil, func(r *rolloutFixture) {
					for i, strategy := range tc.releases {
						r.release(fmt.Sprint("release", i), strategy)
						time.Sleep(30 * time.Second)
					}
					end := time.Now().Add(100 * time.Second)
					r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
						switch {
						case time.Now().Before(end):
							return hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second, EarlyExits: 5}
						case a.Revision == first:
							return hosttest.Behaviour{}
						}
						return hosttest.Behaviour{ReadyAfter: 30 * time.Second, EarlyExits: 5}
					})
					for _, i := range r.hosts.Running() {
						r.hosts.Kill(i.ID)
					}
					time.Sleep(6 * time.Minute)
					for revision, percent := range tc.want {
						if got := r.share(revision); got != percent {
							t.Errorf("%s has %d%%, want %d%%: %s", revision, got, percent, r.catalog("hello").Rollout.Message)
						}
					}
					r.wantAlert("ReleaseRolledBack", false)
				})
			})
		}
	}
}

// A new leader learns of old exits when hosts report, and must not take them for new ones.
func TestCanary_NewLeaderAfterASharedOutage(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{50}, StepDuration: time.Hour})
		r.awaitShare(15*time.Second, rev2, 50)
		end := time.Now().Add(20 * time.Second)
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			switch {
			case time.Now().Before(end):
				return hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second, EarlyExits: 5}
			case a.Revision == rev1:
				return hosttest.Behaviour{}
			}
			return hosttest.Behaviour{ReadyAfter: 20 * time.Second, EarlyExits: 5}
		})
		for _, i := range r.hosts.Running() {
			r.hosts.Kill(i.ID)
		}
		time.Sleep(time.Until(end))
		r.within(2*time.Minute, "the canary recovers", func() bool { return len(r.live(rev2)) == 1 })
		time.Sleep(5 * time.Second)
		host := r.revision(rev2).Slots[0].Host
		r.leader.stop()
		r.hosts.Disconnect(host)
		r.hosts.Forget(host)
		r.startLeader()
		time.Sleep(3 * time.Second)
		r.hosts.Connect(host)
		time.Sleep(2 * time.Minute)
		r.awaitShare(0, rev2, 50)
	})
}

// The rollback waits for the first revision, which fails for a while too. Only the third keeps crashing.
func TestAutoRollback_ResumesIfTheReleaseOutlastsAnOutage(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseAndServe("two")
		r.releaseAndServe("three")
		r.within(time.Minute, "the first revision stops", func() bool { return len(r.live(rev1)) == 0 })
		exits := hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second}
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return exits })
		for _, i := range r.hosts.Running() {
			r.hosts.Kill(i.ID)
		}
		time.Sleep(100 * time.Second)
		r.breakRelease("three", exits)
		r.awaitShare(80*time.Second, rev1, 100)
	})
}

func TestAutoRollback_BaselineThatHasRecovered(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.releaseAndServe("two")
		for range 4 {
			r.crashOnce(rev1)
		}
		time.Sleep(time.Minute)
		r.crash("two", rev2)
		r.awaitShare(5*time.Second, rev1, 100)
	})
}

// A service that sleeps gets no requests during the window, and does not keep its baseline running.
func TestAutoRollback_FirstRequestsAfterTheWindow(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{idle: true})
		r.releaseAndServe("two")
		r.awaitStatus(watchPeriod+10*time.Second, service.PhaseComplete, service.ReasonInconclusive)
		time.Sleep(time.Hour)
		r.set(rolloutHealth{fewErrors: true})
		r.awaitStatus(5*time.Second, service.PhaseComplete, service.ReasonSuspected)
		r.set(rolloutHealth{bad: rev2})
		r.awaitRollback(15*time.Second, "ErrorRateRegression", 1)
	})
}

func TestAutoRollback_InconclusiveResultCountsComparedRequests(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.set(rolloutHealth{fewCompared: true})
		r.releaseAndServe("two")
		r.traffic("hello", service.Target{Revision: rev1, Percent: 10}, service.Target{Revision: rev2, Percent: 90})
		time.Sleep(watchPeriod + time.Minute)
		events := list[alert.Event](r.fixture, alert.KindEvent.Name, "hello")
		if !slices.ContainsFunc(events, func(e alert.Event) bool { return strings.Contains(e.Text, " 2 of the 100 ") }) {
			t.Errorf("no result has the number of compared requests: %v", events)
		}
	})
}

// Requests for a revision without instances reach none, so no client reports their failure.
func TestAutoRollback_InstancesThatDoNotStartAgain(t *testing.T) {
	never, slowly := hosttest.Behaviour{NeverListens: true}, hosttest.Behaviour{ReadyAfter: 40 * time.Second}
	for name, tc := range map[string]struct {
		strategy service.Strategy
		after    time.Duration
		restart  hosttest.Behaviour
		shared   bool // the baseline does not start either
		want     string
	}{
		"watched":                  {restart: never, want: rev1},
		"canary":                   {strategy: canaryAt(50), restart: never, want: rev1},
		"at the end of the window": {after: watchPeriod - 20*time.Second, restart: never, want: rev1},
		"slow to start":            {restart: slowly, want: rev2},
		"both revisions":           {restart: never, shared: true, want: rev2},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				r.release("two", tc.strategy)
				r.within(time.Minute, "the release has traffic", func() bool { return r.share(rev2) > 0 })
				r.set(rolloutHealth{idle: true})
				time.Sleep(tc.after + time.Second)
				victims := r.live(rev2)
				if r.breakRelease("two", tc.restart); tc.shared {
					r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return tc.restart })
					victims = append(victims, r.live(rev1)...)
				}
				for _, i := range victims {
					r.hosts.Kill(i.ID)
				}
				time.Sleep(80 * time.Second)
				r.awaitShare(0, tc.want, 100)
				r.wantAlert("ReleaseRolledBack", tc.want == rev1)
				r.wantAlert(service.ReasonBothFailing, tc.shared)
			})
		})
	}
}

func TestAlerts_ServiceThatMaySleepDoesNotStart(t *testing.T) {
	withRollout(t, 1, func(d *service.Desired) { d.Autoscaling = service.Autoscaling{Max: 3, IdleTimeout: time.Hour} }, func(r *rolloutFixture) {
		r.breakRelease("one", hosttest.Behaviour{NeverListens: true})
		r.hosts.Kill(r.live(rev1)[0].ID)
		for range 11 { // as the alert manager does, within the ready timeout
			time.Sleep(5 * time.Second)
			r.wantAlert("NoHealthyInstances", false)
		}
		time.Sleep(11 * time.Second)
		r.wantAlert("NoHealthyInstances", true)
	})
}

func TestAlerts_OutagesThatDiscoveryCannotSee(t *testing.T) {
	never := hosttest.Behaviour{NeverListens: true}
	for name, cause := range map[string]func(r *rolloutFixture){
		"a dead revision in a split": func(r *rolloutFixture) {
			r.release("two", service.Strategy{AutoRollback: new(false)})
			r.awaitShare(15*time.Second, rev2, 100)
			r.traffic("hello", service.Target{Revision: rev1, Percent: 50}, service.Target{Revision: rev2, Percent: 50})
			r.awaitShare(15*time.Second, rev1, 50)
			r.breakRelease("one", never)
			r.hosts.Kill(r.live(rev1)[0].ID)
		},
		"a long handover": func(r *rolloutFixture) {
			r.breakRelease("two", never)
			r.write("hello", func(d *service.Desired) {
				d.Template.Command, d.Template.Handover, d.Template.ReadyTimeout = []string{"two"}, workload.HandoverExclusive, time.Hour
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, nil, func(r *rolloutFixture) {
				cause(r)
				for range 11 {
					time.Sleep(5 * time.Second)
					r.wantAlert("NoHealthyInstances", false)
				}
				time.Sleep(11 * time.Second)
				r.wantAlert("NoHealthyInstances", true)
			})
		})
	}
}

func TestAlerts_HandoverThatDeploysKeepReplacing(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{NeverListens: true} })
		for attempt := range 3 {
			r.write("hello", func(d *service.Desired) {
				d.Template.Command, d.Template.Handover = []string{"two"}, workload.HandoverExclusive
				d.Template.ReadyTimeout = time.Duration(1+attempt) * time.Hour
			})
			for range 5 {
				time.Sleep(5 * time.Second)
				r.leader.AllServiceAlerts("")
			}
			r.wantAlert("NoHealthyInstances", attempt == 2)
		}
	})
}

// The release crashes, its baseline does not start, and then the cause goes away.
func TestAutoRollback_AfterItHasStalled(t *testing.T) {
	keep := func(r *rolloutFixture) { r.traffic("hello", service.Target{Revision: rev2, Percent: 100}) }
	for name, tc := range map[string]struct {
		command func(r *rolloutFixture)
		want    string
	}{
		"no command": {func(*rolloutFixture) {}, rev2},
		"only the baseline recovers": {func(r *rolloutFixture) {
			r.breakRelease("two", hosttest.Behaviour{ExitAfter: time.Second})
			for _, i := range r.live(rev2) {
				r.hosts.Kill(i.ID)
			}
		}, rev1},
		"promote": {func(r *rolloutFixture) { r.promote(false) }, rev2},
		"traffic": {keep, rev2},
		"traffic, then a deploy without traffic": {func(r *rolloutFixture) {
			keep(r)
			time.Sleep(5 * time.Second)
			r.releaseWithoutTraffic("three")
		}, rev2},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 1, func(d *service.Desired) { d.Template.ReadyTimeout = 15 * time.Second }, func(r *rolloutFixture) {
				r.releaseAndServe("two")
				cured := time.Now().Add(80 * time.Second)
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) (b hosttest.Behaviour) {
					if runs(a, "one") {
						b.ReadyAfter = max(time.Until(cured), 0)
					} else if time.Until(cured) > 20*time.Second {
						b.ExitAfter = time.Second
					}
					return b
				})
				r.hosts.Kill(r.live(rev1)[0].ID)
				r.hosts.Kill(r.live(rev2)[0].ID)
				time.Sleep(time.Until(cured))
				if s := r.awaitStatus(0, service.PhaseRollingBack, "CrashLoop"); !s.Waiting {
					t.Fatalf("the rollback has not stalled: %+v", s)
				}
				tc.command(r)
				time.Sleep(time.Minute)
				r.awaitShare(0, tc.want, 100)
				r.wantAlert("ReleaseRolledBack", tc.want == rev1)
			})
		})
	}
}

func TestAutoRollback_DuringAnotherOperation(t *testing.T) {
	slowToStart := func(r *rolloutFixture, release string) {
		r.breakRelease(release, hosttest.Behaviour{ReadyAfter: 50 * time.Second})
	}
	for name, tc := range map[string]struct {
		start func(r *rolloutFixture)
		final string
		n     int
	}{
		"deploy":                 {func(r *rolloutFixture) { slowToStart(r, "three"); r.release("three", service.Strategy{}) }, rev3, 2},
		"canary":                 {func(r *rolloutFixture) { slowToStart(r, "three"); r.release("three", canaryAt(50)) }, rev3, 2},
		"deploy without traffic": {func(r *rolloutFixture) { slowToStart(r, "three"); r.releaseWithoutTraffic("three") }, rev1, 2},
		"scale": {func(r *rolloutFixture) {
			slowToStart(r, "two")
			r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(3, service.Author{}) })
		}, rev1, 3},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				defer r.forbidOutage("hello", "g1")()
				r.releaseAndServe("two")
				tc.start(r)
				time.Sleep(3 * time.Second)
				r.set(rolloutHealth{bad: rev2})
				r.awaitShare(10*time.Second, rev1, 100)
				time.Sleep(2 * time.Minute)
				r.awaitSettled(time.Minute, tc.final, tc.n)
				if slices.ContainsFunc(list[saga.Record](r.fixture, service.KindSaga.Name, "hello"), func(s saga.Record) bool { return s.Open() || s.Attempt > 1 }) {
					t.Errorf("an operation is unfinished or was repeated\n%s", r.dump())
				}
			})
		})
	}
}

func TestRollout_LatencyIsNotJudgedDuringTheWarmUp(t *testing.T) {
	strict := new(true)
	for name, tc := range map[string]struct {
		strategy service.Strategy
		slowFor  time.Duration
	}{
		"canary":           {service.Strategy{Canary: []int{10}}, 20 * time.Second},
		"short steps":      {service.Strategy{Canary: []int{10}, StepDuration: 5 * time.Second, OnInconclusive: service.InconclusiveRollback}, 27 * time.Second},
		"slow start":       {service.Strategy{SlowStart: true, RollbackOnLatency: strict}, 20 * time.Second},
		"ordinary deploy":  {service.Strategy{RollbackOnLatency: strict}, 20 * time.Second},
		"a longer warm-up": {service.Strategy{Canary: []int{10}, WarmUp: 2 * time.Minute}, 100 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withRollout(t, 2, nil, func(r *rolloutFixture) {
				r.set(rolloutHealth{slow: rev2})
				r.release("two", tc.strategy)
				r.within(15*time.Second, "it gets traffic", func() bool { return r.share(rev2) > 0 })
				time.Sleep(tc.slowFor)
				r.set(rolloutHealth{})
				r.awaitSettled(2*time.Minute, rev2, 2)
			})
		})
	}
}

func TestRollout_DeadBaselineSkipsTheSteps(t *testing.T) {
	for name, strategy := range map[string]service.Strategy{
		"canary":     {Canary: []int{5, 50}, PauseAt: []int{5}, StepDuration: time.Hour},
		"surge":      {MaxSurge: "1"},
		"slow start": {SlowStart: true},
	} {
		for _, when := range []string{"before the deploy", "during the deploy", "during the steps"} {
			t.Run(name+"/"+when, func(t *testing.T) {
				withRollout(t, 4, nil, func(r *rolloutFixture) {
					if when == "before the deploy" {
						r.crash("one", rev1)
						time.Sleep(time.Minute)
					}
					r.release("two", strategy)
					if when == "during the steps" {
						r.within(15*time.Second, "it gets traffic", func() bool { return r.share(rev2) > 0 })
					}
					if when != "before the deploy" {
						r.crash("one", rev1)
					}
					r.awaitSettled(20*time.Second, rev2, 4)
					if got := r.catalog("hello").Verified; got != rev2 {
						t.Errorf("the fallback is %s, want the revision that works", got)
					}
				})
			})
		}
	}
}

func TestCanary_RepeatedWithoutSteps(t *testing.T) {
	for _, after := range []time.Duration{time.Second, time.Minute} { // while its instances start, and at its first step
		withRollout(t, 4, nil, func(r *rolloutFixture) {
			defer r.trace(4)()
			r.breakRelease("two", hosttest.Behaviour{ReadyAfter: 5 * time.Second})
			r.release("two", service.Strategy{Canary: []int{5}, StepDuration: time.Hour})
			time.Sleep(after)
			r.release("two", service.Strategy{Immediate: true})
			r.awaitSettled(30*time.Second, rev2, 4)
		})
	}
}

func TestAutoRollback_AppliesTheScalingThatRevealedTheCrash(t *testing.T) {
	withRollout(t, 1, nil, func(r *rolloutFixture) {
		r.fixture.scaleTo("hello", 0)
		time.Sleep(time.Minute)
		r.breakRelease("two", hosttest.Behaviour{NeverListens: true, ExitAfter: 100 * time.Millisecond})
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.Instances, e.ZeroInstances = 0, true }); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		r.fixture.scaleTo("hello", 2)
		result := r.watch(r.leader, state.Target{Service: "hello", Generation: r.desired("hello").Generation, Kind: service.WorkScale})
		r.awaitStatus(2*time.Minute, service.PhaseRolledBack, alert.Reason(service.FailureCrashLoop))
		r.within(time.Minute, "the generation is applied", func() bool {
			return r.catalog("hello").ObservedGeneration == r.desired("hello").Generation && len(r.live(rev1)) == 2
		})
		if failed := r.deploySaga("hello").Generation; failed == r.desired("hello").Generation {
			t.Errorf("the failure covers generation %d, which then counts as applied only if that was recorded first", failed)
		}
		if got := result(); got == nil || !strings.Contains(got.Reason, rev2) {
			t.Errorf("result = %+v, want the rollback of %s", got, rev2)
		}
		r.wantAlert("ReleaseRolledBack", true)
	})
}

func TestAutoRollback_NamesTheSecretsThatGoBack(t *testing.T) {
	secret := func(version int) []workload.SecretRef {
		return []workload.SecretRef{{Name: "password", Env: "PASSWORD", ResolvedVersion: version}}
	}
	withRollout(t, 1, func(d *service.Desired) { d.Template.Secrets = secret(1) }, func(r *rolloutFixture) {
		if err := r.tryRelease("two", func(e *service.DeployEdit) { e.Template.Secrets = secret(2) }); err != nil {
			t.Fatal(err)
		}
		r.awaitShare(15*time.Second, rev2, 100)
		r.crash("two", rev2)
		got := r.awaitStatus(time.Minute, service.PhaseRolledBack, alert.Reason(service.FailureCrashLoop))
		want := service.SecretsRolledBack(r.revision(rev2).Template, r.revision(rev1).Template, "hello", false)
		if len(want) != 1 || !strings.Contains(got.Message, want[0].Message) {
			t.Errorf("message = %q, want it to have %v", got.Message, want)
		}
	})
}
