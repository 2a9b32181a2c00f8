package controller_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// crashHostDuringInstall deploys a second release on two hosts and crashes host a during Prepare.
func crashHostDuringInstall(r *fixture) {
	r.start(options{})
	r.write("hello", func(d *service.Desired) { d.Instances = 2 })
	r.awaitServing(10*time.Second, "hello", "hello-00001")
	r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		if a.Slot == "" && runs(a, "two") {
			return hosttest.Behaviour{CommandDelay: time.Second}
		}
		return hosttest.Behaviour{}
	})
	r.deploy("hello", "two")
	r.within(5*time.Second, "the deploy reaches the install step", func() bool { return r.deploySaga("hello").CurrentStep() == "install" })
	time.Sleep(300 * time.Millisecond)
	r.hosts.Crash("a")
}

func (r *fixture) awaitFirstAttemptDone(within time.Duration, revision string) {
	r.t.Helper()
	r.within(within, revision+" is deployed", func() bool { return r.catalog("hello").Latest == revision })
	if s := r.deploySaga("hello"); s.Subject != revision || s.Attempt != 1 || s.State != saga.Done {
		r.t.Errorf("attempt %d of %s is %s (%s), want attempt 1 done", s.Attempt, s.Subject, s.State, s.Error)
	}
}

func TestDeploy_ToleratesBriefHostOutage(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		crashHostDuringInstall(r)
		time.Sleep(3 * time.Second)
		if s := r.deploySaga("hello"); s.State != saga.Running || s.CurrentStep() != "install" {
			t.Fatalf("the deploy did not wait for the host: %s at %s, %s", s.State, s.CurrentStep(), s.Error)
		}
		r.hosts.Connect("a")
		r.awaitFirstAttemptDone(10*time.Second, "hello-00002")
		if slots := r.revision("hello-00002").Slots; slots[0].Host == slots[1].Host {
			t.Error("no slot was placed on the reconnected host")
		}
	})
}

func TestDeploy_ReplacesHostLostDuringInstall(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		crashHostDuringInstall(r)
		r.awaitFirstAttemptDone(25*time.Second, "hello-00002")
		for _, s := range r.revision("hello-00002").Slots {
			if s.Host != "b" {
				t.Errorf("slot %s is on the lost host", s.ID)
			}
		}
	})
}

func TestDeploy_RetriesAssignWithUnknownResult(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if a.Slot != "" {
				return hosttest.Behaviour{CommandDelay: time.Second}
			}
			return hosttest.Behaviour{}
		})
		r.deploy("hello", "one")
		r.within(5*time.Second, "the deploy reaches the instances step", func() bool { return r.deploySaga("hello").CurrentStep() == "instances" })
		time.Sleep(300 * time.Millisecond)
		r.hosts.Crash("a")
		time.Sleep(3 * time.Second)
		r.hosts.Connect("a")
		r.awaitFirstAttemptDone(15*time.Second, "hello-00001")
	})
}

func TestDeploy_SupersededDuringHostCommand(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if a.Slot == "" && runs(a, "two") {
				return hosttest.Behaviour{CommandDelay: time.Minute}
			}
			return hosttest.Behaviour{}
		})
		r.deploy("hello", "two")
		r.within(5*time.Second, "the deploy reaches the install step", func() bool { return r.deploySaga("hello").CurrentStep() == "install" })
		time.Sleep(time.Second)
		r.deploy("hello", "three")
		r.within(time.Second, "the older deploy is superseded", func() bool {
			for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
				if s.Subject == "hello-00002" {
					return s.State == saga.Superseded
				}
			}
			return false
		})
		r.awaitServing(10*time.Second, "hello", "hello-00003")
	})
}

func TestDeploy_ScaleDoesNotShortenTheBackoff(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.breakRelease("two", hostError)
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 5*time.Second
		})
		r.within(20*time.Second, "the deploy waits for a retry", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		failed := r.deploySaga("hello")
		r.write("hello", func(d *service.Desired) {
			d.Instances, d.RequestedGeneration = 2, d.Generation-1 // as a scale does
		})
		r.within(10*time.Second, "the serving revision is scaled", func() bool { return len(r.live("hello-00001")) == 2 })
		time.Sleep(10 * time.Second)
		s := r.deploySaga("hello")
		if s.Attempt != failed.Attempt || s.State != saga.Waiting || !s.RetryAt.Equal(failed.RetryAt) {
			t.Errorf("the scale changed the retry: attempt %d, %s, at %s", s.Attempt, s.State, s.RetryAt)
		}
		if s.Generation != r.desired("hello").Generation {
			t.Errorf("saga generation = %d, want the desired generation", s.Generation)
		}
		r.within(40*time.Second, "the deploy is retried", func() bool { return r.deploySaga("hello").Attempt == failed.Attempt+1 })
		// An explicit retry skips the backoff.
		r.within(20*time.Second, "the deploy waits for a retry", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if wait := r.deploySaga("hello").Backoff; wait != time.Minute {
			t.Errorf("backoff = %s, want 1m", wait)
		}
		again := r.deploySaga("hello").Attempt
		r.retry("hello")
		r.within(5*time.Second, "the deploy is retried", func() bool { return r.deploySaga("hello").Attempt == again+1 })
	})
}

// unavailableHosts fails every assignment with a retryable error while the hosts stay reachable.
type unavailableHosts struct{ controller.Hosts }

func (unavailableHosts) Assign(context.Context, view.Epoch, string, workload.Assignment) error {
	return errcode.New(errcode.Unavailable, "", "host is busy")
}

func TestDeploy_RetriesOnReachableHostAreBounded(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{edit: func(c *controller.Config) { c.Hosts = unavailableHosts{c.Hosts} }})
		r.deploy("hello", "one")
		r.within(15*time.Second, "the attempt fails with the host's error", func() bool {
			s := r.deploySaga("hello")
			return s.State == saga.Waiting && strings.Contains(s.Error, "host is busy")
		})
	})
}

func TestScale_DownloadDelaysOnlyItsHostAndOutlastsReadyTimeout(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Source, d.Template.ReadyTimeout = "sha256:"+strings.Repeat("0", 64), 5*time.Second
		})
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		cached := r.revision("hello-00001").Slots[0].Host
		r.hosts.SetBehaviour(func(host string, a workload.Assignment) hosttest.Behaviour {
			if host != cached && a.Slot == "" {
				return hosttest.Behaviour{CommandDelay: 30 * time.Second}
			}
			return hosttest.Behaviour{}
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 4 })
		time.Sleep(25 * time.Second)
		if n := len(r.live("hello-00001")); n != 2 {
			t.Errorf("%d instances are live during the download, want the 2 on host %s", n, cached)
		}
		r.within(10*time.Second, "the service is scaled", func() bool { return r.catalog("hello").Instances == 4 })
		for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
			if s.Attempt > 1 || s.Error != "" {
				t.Errorf("%s needed %d attempts: %s", s.Kind, s.Attempt, s.Error)
			}
		}
	})
}
