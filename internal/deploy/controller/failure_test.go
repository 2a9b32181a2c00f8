package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

var crashes = hosttest.Behaviour{NeverListens: true, ExitAfter: 50 * time.Millisecond}

// hostError is a platform failure: the host cannot launch the process.
var hostError = hosttest.Behaviour{NeverListens: true, ExitAfter: time.Millisecond, HostError: true}

// breakRelease applies b to one release and makes all others healthy.
func (r *fixture) breakRelease(release string, b hosttest.Behaviour) {
	r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		if runs(a, release) {
			return b
		}
		return hosttest.Behaviour{}
	})
}

func (r *fixture) retry(name string) {
	r.t.Helper()
	r.update(name, func(d service.Desired) (service.Desired, error) {
		return service.Retry(d, list[saga.Record](r, service.KindSaga.Name, name))
	})
}

func (r *fixture) awaitFailure(limit time.Duration, kind string, state saga.State, code saga.Code) {
	r.t.Helper()
	r.within(limit, kind+" is "+string(state)+" with "+string(code), func() bool {
		s := r.saga("hello", kind)
		return s.State == state && s.Code == code
	})
}

// staysUp fails the test if the revision's only process is replaced within two minutes.
func (r *fixture) staysUp(revision string) {
	r.t.Helper()
	r.awaitServing(time.Second, "hello", revision)
	before := r.live(revision)[0].ID
	time.Sleep(2 * time.Minute)
	if now := r.hosts.Running(); len(now) != 1 || now[0].ID != before || r.queueing("hello", "g1") {
		r.t.Fatalf("running = %+v, want only %s, with no queued requests", now, before)
	}
}

func TestDeploy_ReleaseFailureIsNotRetried(t *testing.T) {
	for code, tc := range map[saga.Code]struct {
		behaviour hosttest.Behaviour
		limit     time.Duration
	}{
		service.FailureCrashLoop:   {crashes, 5 * time.Second},
		service.FailureNotReady:    {hosttest.Behaviour{NeverListens: true}, 15 * time.Second},
		service.FailureCannotStart: {hosttest.Behaviour{RejectReason: "no such command"}, time.Second},
	} {
		t.Run(string(code), func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				r.breakRelease("two", tc.behaviour)
				r.deployExclusive("hello", "two")
				r.awaitFailure(tc.limit, service.WorkDeploy, saga.Failed, code)
				r.breakRelease("two", hosttest.Behaviour{})
				r.staysUp("hello-00001")
				r.retry("hello")
				r.awaitServing(10*time.Second, "hello", "hello-00003")
			})
		})
	}
}

func TestDeploy_FailedReleaseSurvivesRestartsAndEdits(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.breakRelease("two", crashes)
		r.edit("hello", "two", func(*service.Desired) {})
		r.awaitFailure(5*time.Second, service.WorkDeploy, saga.Compensating, service.FailureCrashLoop)
		c.stop()
		r.breakRelease("two", hosttest.Behaviour{})
		c = r.start(options{})
		edits := append([]func(){
			func() { r.scaleTo("hello", 2) },
			func() { c.stop(); r.start(options{}) },
			func() { r.update("hello", service.Pause) },
			func() { r.update("hello", service.Resume) },
			func() { r.traffic("hello", service.Target{Percent: 100, Tag: "stable"}) },
			func() { r.scaleTo("hello", 1) },
		}, slices.Repeat([]func(){func() { r.restart("hello") }}, service.MaxFinishedSagas+10)...)
		for _, edit := range edits {
			edit()
			r.awaitPrimary(time.Minute, "hello", "hello-00001")
			if got, want := len(r.live("hello-00001")), r.desired("hello").Instances; got != want {
				t.Fatalf("live instances = %d, want %d", got, want)
			}
		}
		r.staysUp("hello-00001")
		if r.revision("hello-00002").Code == "" {
			t.Error("the failed revision has no reason code")
		}
		if got := r.revision("hello-00002").State; got != service.RevisionFailed {
			t.Errorf("revision state = %s, want failed", got)
		}
	})
}

func TestDeploy_PlatformFailureResumesTheSameRevision(t *testing.T) {
	for code, behaviour := range map[saga.Code]hosttest.Behaviour{
		service.FailureHostError:       hostError,
		service.FailureHostUnreachable: {ReadyAfter: 2 * time.Second},
	} {
		t.Run(string(code), func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.breakRelease("run", behaviour)
				r.write("hello", func(d *service.Desired) { d.Template.ReadyTimeout = 10 * time.Second })
				time.Sleep(time.Second)
				if code == service.FailureHostUnreachable {
					r.hosts.Disconnect(r.revision("hello-00001").Slots[0].Host)
				}
				r.awaitFailure(25*time.Second, service.WorkDeploy, saga.Waiting, code) // after trying both hosts
				r.breakRelease("run", hosttest.Behaviour{})
				r.awaitServing(time.Minute, "hello", "hello-00001")
			})
		})
	}
}

func TestRollback_CrashingRevisionIsNotRetried(t *testing.T) {
	for name, tc := range map[string]struct {
		resolve func(*fixture)
		want    string
	}{
		"retry":   {func(r *fixture) { r.retry("hello") }, "hello-00001"},
		"abort":   {func(r *fixture) { _ = r.abort("hello") }, "hello-00002"},
		"traffic": {func(r *fixture) { r.traffic("hello", service.Target{Percent: 100}) }, "hello-00002"},
		"deploy":  {func(r *fixture) { r.edit("hello", "three", func(*service.Desired) {}) }, "hello-00003"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				r.deployExclusive("hello", "two")
				r.awaitServing(10*time.Second, "hello", "hello-00002")
				r.breakRelease("one", crashes)
				if _, err := r.rollback("hello", ""); err != nil {
					t.Fatal(err)
				}
				r.awaitFailure(5*time.Second, service.WorkTraffic, saga.Failed, service.FailureCrashLoop)
				r.breakRelease("one", hosttest.Behaviour{})
				r.scaleTo("hello", 1)
				r.staysUp("hello-00002")
				tc.resolve(r)
				r.awaitPrimary(10*time.Second, "hello", tc.want)
				r.staysUp(tc.want)
			})
		})
	}
}
