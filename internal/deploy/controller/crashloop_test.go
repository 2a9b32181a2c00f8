package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// startCrashLoop makes release "one" crash until its restart delay is at the maximum.
func (r *fixture) startCrashLoop() {
	r.breakRelease("one", crashes)
	for _, i := range r.live("hello-00001") {
		r.hosts.Kill(i.ID)
	}
	time.Sleep(time.Minute)
}

func TestExclusive_DeployEndsWhenThePreviousRevisionAlsoCrashes(t *testing.T) {
	for _, want := range []string{"hello-00001", "hello-00003"} {
		t.Run(want, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				defer r.forbidMixedRevisions("hello")()
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return crashes })
				r.deployExclusive("hello", "two")
				r.awaitFailure(8*time.Second, service.WorkDeploy, saga.Failed, service.FailureCrashLoop)
				if want == "hello-00001" { // the cause goes away
					r.breakRelease("two", crashes)
				} else {
					r.breakRelease("one", crashes)
					r.deployExclusive("hello", "three")
				}
				time.Sleep(8 * time.Second)
				r.staysUp(want)
			})
		})
	}
}

func TestScaleAndRestart_FailFastOnCrashLoop(t *testing.T) {
	for name, tc := range map[string]struct {
		kind string
		ask  func(*fixture)
	}{
		"restart":    {service.WorkRestart, func(r *fixture) { r.restart("hello") }},
		"scale up":   {service.WorkScale, func(r *fixture) { r.scaleTo("hello", 3) }},
		"scale down": {service.WorkScale, func(r *fixture) { r.startCrashLoop(); r.scaleTo("hello", 1) }},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.start(options{})
				r.write("hello", func(d *service.Desired) {
					d.Template.Command, d.Instances = []string{"one"}, 2
				})
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				r.breakRelease("one", crashes)
				tc.ask(r)
				r.awaitFailure(8*time.Second, tc.kind, saga.Waiting, service.FailureCrashLoop)
			})
		})
	}
}

func TestRollback_DoesNotWaitForTheRestartDelayOfAWarmRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: time.Hour})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.startCrashLoop()
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.awaitFailure(5*time.Second, service.WorkTraffic, saga.Failed, service.FailureCrashLoop)
		time.Sleep(time.Minute)
		r.breakRelease("one", hosttest.Behaviour{})
		r.retry("hello")
		r.awaitPrimary(5*time.Second, "hello", "hello-00001")
		time.Sleep(time.Minute)
		if rev := r.revision("hello-00001"); rev.Reason != "" || len(r.live(rev.Name)) != 1 {
			t.Errorf("revision = %+v, want one instance and no reason", rev)
		}
	})
}
