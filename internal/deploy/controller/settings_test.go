package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// edit requests a deploy as the API does, with further changes to the desired state.
func (r *fixture) edit(name, release string, more func(d *service.Desired)) {
	r.t.Helper()
	r.update(name, func(d service.Desired) (service.Desired, error) {
		e := service.DeployEdit{Template: d.Template, HostNames: d.HostNames}
		e.Template.Command, e.Template.ReadyTimeout = []string{release}, 5*time.Second
		next, err := service.Deploy(&d, name, e, r.catalog(name), list[service.Revision](r, service.KindRevision.Name, name))
		more(&next)
		return next, err
	})
}

// During a 10% canary, a manifest changes the release, traffic, instance count and host names. None
// of these may affect the serving revisions until the new release is ready.
func TestDeploy_SettingsApplyOnlyWithTheRelease(t *testing.T) {
	canary := []service.Target{{Revision: "hello-00001", Percent: 90}, {Percent: 10}}
	manifest := func(d *service.Desired) {
		d.Traffic, d.Instances, d.HostNames = nil, 1, []string{"new.example"}
	}
	setup := func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "broken")}
		})
		r.start(options{warm: time.Hour})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Instances, d.HostNames = []string{"one"}, 3, []string{"old.example"}
		})
		r.awaitServing(20*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		r.traffic("hello", canary...)
		r.awaitPrimary(5*time.Second, "hello", "hello-00001")
	}
	untouched := func(r *fixture, when string) {
		r.t.Helper()
		c := r.catalog("hello")
		if len(c.Traffic) != 2 || c.Traffic[0].Percent != 90 || !slices.Contains(c.HostNames, "old.example") || slices.Contains(c.HostNames, "new.example") {
			r.t.Errorf("%s: traffic = %v, hosts = %v; want both unchanged", when, c.Traffic, c.HostNames)
		}
		if one, two := len(r.live("hello-00001")), len(r.live("hello-00002")); one != 3 || two != 3 {
			r.t.Errorf("%s: live instances = %d and %d, want 3 each", when, one, two)
		}
	}
	t.Run("abort after failure", func(t *testing.T) {
		withCluster(t, 1, func(r *fixture) {
			setup(r)
			stop := r.forbidOutage("hello", "g1")
			r.edit("hello", "broken", manifest)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			time.Sleep(20 * time.Second)
			untouched(r, "after the failure")
			if err := r.abort("hello"); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			untouched(r, "aborted")
			if d := r.desired("hello"); !slices.Equal(d.Traffic, canary) || d.Instances != 3 || !slices.Equal(d.HostNames, []string{"old.example"}) || d.PreviousSettings != nil {
				t.Errorf("desired state = %+v, want the previous settings", d)
			}
			stop()
		})
	})
	t.Run("rollback after failure", func(t *testing.T) {
		withCluster(t, 1, func(r *fixture) {
			setup(r)
			r.edit("hello", "broken", manifest)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			if _, err := r.rollback("hello", ""); err != nil {
				t.Fatal(err)
			}
			r.awaitPrimary(20*time.Second, "hello", "hello-00001")
			if d := r.desired("hello"); d.Instances != 3 || !slices.Equal(d.HostNames, []string{"old.example"}) || len(r.live("hello-00001")) != 3 {
				t.Errorf("desired state = %+v, want the previous settings", d)
			}
		})
	})
	t.Run("edit after failure", func(t *testing.T) {
		withCluster(t, 1, func(r *fixture) {
			setup(r)
			r.edit("hello", "broken", manifest)
			r.within(time.Minute, "the release fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
			r.traffic("hello", service.Target{Revision: "hello-00001", Percent: 100})
			r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(2, service.Author{}) })
			r.within(20*time.Second, "the edits apply to the serving revision", func() bool {
				c := r.catalog("hello")
				return len(c.Traffic) == 1 && c.Serves("hello-00001") && len(r.live("hello-00001")) == 2
			})
		})
	})
	t.Run("success", func(t *testing.T) {
		withCluster(t, 1, func(r *fixture) {
			setup(r)
			r.edit("hello", "three", manifest)
			r.awaitServing(20*time.Second, "hello", "hello-00003")
			if c := r.catalog("hello"); len(c.Traffic) != 1 || !slices.Contains(c.HostNames, "new.example") || slices.Contains(c.HostNames, "old.example") || len(r.live("hello-00003")) != 1 {
				t.Errorf("catalog = %+v, instances = %d; want the new settings", c, len(r.live("hello-00003")))
			}
		})
	})
}

func TestDeploy_NewReleaseSkipsUndoBackoff(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stopOverlapCheck := r.forbidMixedRevisions("hello")
		// Only a platform failure makes the compensation back off.
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hostError })
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 5*time.Second
		})
		r.within(5*time.Minute, "the undo fails", func() bool { return r.deploySaga("hello").Effects["undo"] != "" })
		r.within(time.Hour, "the backoff exceeds 5m", func() bool { return r.deploySaga("hello").Backoff > 5*time.Minute })
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		r.deploy("hello", "three")
		r.awaitServing(time.Minute, "hello", "hello-00003")
		stopOverlapCheck()
	})
}

func TestPause_ServingRevisionIsStillMaintained(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.edit("hello", "two", func(*service.Desired) {})
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.update("hello", service.Pause)
		r.within(10*time.Second, "the deploy pauses", func() bool { return r.deploySaga("hello").PauseReason != "" })
		stop := r.forbidOutage("hello", "g1")
		r.hosts.PowerOff(r.revision("hello-00001").Slots[0].Host)
		r.within(2*time.Minute, "the lost instance is replaced", func() bool { return len(r.live("hello-00001")) == 2 })
		r.overwriteRoutes("hello", "hello-00002")
		r.within(time.Minute, "the routes are repaired", func() bool { return r.inconsistency("hello") == "" })
		r.update("hello", func(d service.Desired) (service.Desired, error) { return d.Scale(3, service.Author{}) })
		r.within(time.Minute, "the scale finishes", func() bool { return len(r.live("hello-00001")) == 3 })
		if s := r.deploySaga("hello"); s.CurrentStep() != "routes" || s.PauseReason == "" {
			t.Errorf("saga = %+v, want paused before routes", s)
		}
		stop()
		r.update("hello", service.Resume)
		r.awaitServing(time.Minute, "hello", "hello-00002")
	})
}

func TestWarm_WindowStartsWhenTrafficStops(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: 10 * time.Minute})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.traffic("hello", service.Target{Revision: "hello-00001", Percent: 10}, service.Target{Revision: "hello-00002", Percent: 90})
		r.awaitPrimary(10*time.Second, "hello", "hello-00002")
		time.Sleep(time.Hour)
		r.traffic("hello", service.Target{Percent: 100})
		r.awaitPrimary(10*time.Second, "hello", "hello-00002")
		time.Sleep(9 * time.Minute)
		choice, err := r.rollback("hello", "")
		if err != nil || !choice.Warm || choice.Revision != "hello-00001" || len(r.live("hello-00001")) != 1 {
			t.Fatalf("%+v, %v", choice, err)
		}
	})
}

func TestEvents_BoundedUnderSupersededDeploys(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "first")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		peak := 0
		for i := range 400 {
			r.deploy("hello", "release-"+string(rune('a'+i%26))+string(rune('a'+i/26)))
			time.Sleep(700 * time.Millisecond)
			peak = max(peak, len(list[alert.Event](r, alert.KindEvent.Name, "hello")))
		}
		if peak > service.MaxEvents+200 {
			t.Errorf("the history grew to %d events", peak)
		}
	})
}
