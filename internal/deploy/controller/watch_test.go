package controller_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// watch follows a change as the CLI does. Call the result once the change should have ended; it returns nil if it has not.
func (r *fixture) watch(c *replica, target state.Target) func() *state.Result {
	ctx, cancel := context.WithCancel(r.t.Context())
	done := make(chan *state.Result)
	go func() {
		var result *state.Result
		_ = state.Watch(ctx, r.store, c, target, func(p state.Progress) error { result = p.Result; return nil })
		done <- result
	}()
	return func() *state.Result { cancel(); return <-done }
}

func TestWatch_FollowsADeployThatBeginsAfterLaterChanges(t *testing.T) {
	for name, tc := range map[string]struct {
		release           string
		interrupt         func(r *fixture)
		outcome, revision string
	}{
		"scale":           {"three", func(r *fixture) { r.scaleTo("web", 3) }, "done", "web-00003"},
		"restart":         {"three", func(r *fixture) { r.restart("web") }, "done", "web-00003"},
		"failing release": {"bad", func(r *fixture) { r.scaleTo("web", 3) }, "failed", "web-00003"},
		"another deploy":  {"three", func(r *fixture) { r.deploy("web", "four") }, "superseded", ""},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
					if runs(a, "bad") {
						return hosttest.Behaviour{ExitAfter: time.Millisecond}
					}
					return hosttest.Behaviour{DrainFor: 8 * time.Second}
				})
				c := r.start(options{warm: time.Hour})
				r.deploy("web", "one")
				r.awaitServing(time.Minute, "web", "web-00001")
				r.deploy("web", "two")
				r.awaitServing(time.Minute, "web", "web-00002")
				d := r.write("web", func(d *service.Desired) { d.Template.Command, d.Strategy.MaxSurge = []string{tc.release}, "1" })
				target := state.Target{Service: "web", Generation: d.Generation}
				first := r.watch(c, target)
				time.Sleep(time.Second)
				if r.deploySaga("web").Generation == d.Generation {
					t.Error("the deploy did not wait for the standby revision")
				}
				tc.interrupt(r)
				time.Sleep(time.Second)
				reconnected := r.watch(c, target)
				time.Sleep(5 * time.Minute)
				for _, got := range []*state.Result{first(), reconnected()} {
					if got == nil || got.Outcome != tc.outcome || got.Revision != tc.revision {
						t.Errorf("result = %+v, want %s for %q", got, tc.outcome, tc.revision)
					}
				}
			})
		})
	}
}

func TestScale_ShowsAFailedDownload(t *testing.T) {
	withVolumes(t, func(r *volumeFixture) {
		r.mount("db", "x")
		r.scaleTo("db", 0)
		time.Sleep(time.Minute)
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if a.Slot == "" { // the command is Prepare
				return hosttest.Behaviour{RejectReason: "connection refused"}
			}
			return hosttest.Behaviour{NeverListens: true}
		})
		r.scaleTo("db", 1)
		r.within(30*time.Second, "the operation names the cause", func() bool {
			return slices.ContainsFunc(list[saga.Record](r.fixture, service.KindSaga.Name, "db"), func(s saga.Record) bool {
				return strings.Contains(s.WaitingFor(), "connection refused")
			})
		})
	})
}

func TestWatch_InterruptedExclusiveRestartEndsOnceReady(t *testing.T) {
	for _, n := range []int{1, 2} {
		withCluster(t, 1, func(r *fixture) {
			c := r.startExclusive(1)
			defer r.forbidOverlap(n)()
			r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{ReadyAfter: 30 * time.Second}
			})
			r.restart("solo")
			target := state.Target{Service: "solo", Generation: r.desired("solo").Generation, Kind: service.WorkRestart}
			early, late := r.watch(c, target), r.watch(c, target)
			time.Sleep(15 * time.Second)
			r.scaleTo("solo", n)
			time.Sleep(5 * time.Second)
			if got := early(); got != nil {
				t.Errorf("scaled to %d: result = %+v while the instance is starting", n, got)
			}
			time.Sleep(time.Minute)
			if got := late(); got == nil || got.Outcome != "done" || len(r.live("solo-00001")) != n {
				t.Errorf("scaled to %d: result = %+v with %d live instances, want done", n, got, len(r.live("solo-00001")))
			}
		})
	}
}

func TestWatch_FollowsACommandThatIsOvertaken(t *testing.T) {
	restart := func(r *fixture) { r.restart("web") }
	scale := func(n int) func(*fixture) { return func(r *fixture) { r.scaleTo("web", n) } }
	pin := func(revision string) func(*fixture) {
		return func(r *fixture) { r.traffic("web", service.Target{Revision: revision, Percent: 100}) }
	}
	for name, tc := range map[string]struct {
		kind           string
		command, later func(*fixture)
		outcome        string
	}{
		"restart, scale":   {service.WorkRestart, restart, scale(3), "done"},
		"restart, restart": {service.WorkRestart, restart, restart, "done"},
		"traffic, scale":   {service.WorkTraffic, pin("web-00001"), scale(3), "done"},
		"traffic, traffic": {service.WorkTraffic, pin("web-00001"), pin("web-00002"), "superseded"},
		"scale, restart":   {service.WorkScale, scale(3), restart, "done"},
		"scale, scale":     {service.WorkScale, scale(3), scale(2), "superseded"},
	} {
		for _, begun := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/begun ", begun), func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					c := r.start(options{warm: time.Hour})
					r.deploy("web", "one")
					r.awaitServing(time.Minute, "web", "web-00001")
					r.deploy("web", "two")
					r.awaitServing(time.Minute, "web", "web-00002")
					r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
						return hosttest.Behaviour{ReadyAfter: 5 * time.Second}
					})
					r.hosts.Kill(r.live("web-00001")[0].ID) // so that a traffic change has to wait
					if time.Sleep(100 * time.Millisecond); !begun {
						c.stop()
					}
					tc.command(r)
					result := r.watch(c, state.Target{Service: "web", Generation: r.desired("web").Generation, Kind: tc.kind})
					time.Sleep(time.Second)
					if tc.later(r); !begun {
						r.start(options{})
					}
					time.Sleep(time.Minute)
					if got := result(); got == nil || got.Outcome != tc.outcome {
						t.Errorf("result = %+v, want %s", got, tc.outcome)
					}
				})
			})
		}
	}
}

func TestChanges_RecordAnAutomaticRollback(t *testing.T) {
	withRollout(t, 2, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{})
		r.awaitStatus(time.Minute, service.PhaseWatching, service.ReasonWatching)
		r.set(rolloutHealth{bad: rev2})
		r.awaitStatus(time.Minute, service.PhaseRolledBack, "ErrorRateRegression")
		changes := r.desired("hello").Changes
		if len(changes) != 2 || changes[1].Kind != service.ChangeAutoRollback {
			t.Fatalf("changes = %+v, want the deploy and its rollback", changes)
		}
		if o := changes[0].Outcome; o.State != service.ChangeFailed || o.Revision != rev2 || o.Code != service.FailureErrorRate {
			t.Errorf("the deploy's outcome = %+v, want the failure of %s", o, rev2)
		}
	})
}

func TestWatch_AbortOfACanaryEndsWithItsRollback(t *testing.T) {
	withRollout(t, 4, nil, func(r *rolloutFixture) {
		r.release("two", service.Strategy{Canary: []int{75}, StepDuration: time.Hour, MaxSurge: "1"})
		r.awaitShare(time.Minute, rev2, 75)
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		target := state.Target{Service: "hello", Generation: r.desired("hello").Generation, Kind: "abort"}
		early, late := r.watch(r.leader, target), r.watch(r.leader, target)
		r.scaleTo(5)
		r.within(time.Minute, "the traffic begins to move back", func() bool { return r.share(rev2) < 75 })
		if got := early(); got != nil {
			t.Errorf("result = %+v while the canary still has traffic", got)
		}
		time.Sleep(time.Minute)
		if got := late(); got == nil || got.Outcome != "done" || got.Revision != rev2 {
			t.Errorf("result = %+v, want done for %s", got, rev2)
		}
	})
}
