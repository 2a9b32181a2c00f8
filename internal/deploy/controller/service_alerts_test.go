package controller_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestAllServiceAlerts_ReportsCrashLoopButNotDeploy(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		for i, revision := range []string{"hello-00001", "hello-00002"} {
			r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{[]string{"zero", "one"}[i]}, 1 })
			for range 100 {
				time.Sleep(100 * time.Millisecond)
				if all, _ := c.AllServiceAlerts(""); len(all["hello"]) > 0 {
					t.Fatalf("alerts during a deploy = %v", all)
				}
			}
			r.awaitServing(10*time.Second, "hello", revision)
		}
		r.breakRelease("one", hosttest.Behaviour{ExitAfter: time.Second, EarlyExits: 5})
		r.hosts.Kill(r.live("hello-00002")[0].ID)
		r.within(2*time.Minute, "the service has an alert", func() bool {
			all, _ := c.AllServiceAlerts("")
			return len(all["hello"]) == 1 && all["hello"][0].Reason == "NoHealthyInstances"
		})
		r.breakRelease("one", hosttest.Behaviour{EarlyExits: 5})
		r.within(2*time.Minute, "the alert ends before the instance is stable", func() bool {
			all, _ := c.AllServiceAlerts("")
			live := r.live("hello-00002")
			return len(all["hello"]) == 0 && len(live) == 1 && live[0].CrashLooping()
		})
	})
}

func TestAllServiceAlerts_NewLeaderWaitsForHosts(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		c.stop()
		r.hosts.Disconnect("b")
		c = r.start(options{})
		r.within(time.Minute, "the service is loaded", func() bool { all, _ := c.AllServiceAlerts(""); return len(all) > 0 })
		unsupervised := func() bool {
			all, _ := c.AllServiceAlerts("")
			return slices.ContainsFunc(all["hello"], func(a condition.Alert) bool { return a.Reason == condition.InstancesUnsupervised.Reason })
		}
		if time.Sleep(3 * time.Second); unsupervised() {
			t.Error("the alert was raised before the host had time to find the new leader")
		}
		r.within(15*time.Second, "the alert is raised", unsupervised)
	})
}

func TestConcernsAnother_KeepsOnlyTheWorkloadsOwnVolumes(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetVolumes("a", "data")
		c := r.start(options{})
		r.write("db", func(d *service.Desired) { d.Template = volumeTemplate("data") })
		r.awaitServing(time.Minute, "db", "db-00001")
		for volume, want := range map[string]bool{"": false, "data": false, "other": true} {
			if got := c.ConcernsAnother("db", condition.VolumeDataLost.Raise("{volume}", volume)); got != want {
				t.Errorf("ConcernsAnother for volume %q = %t, want %t", volume, got, want)
			}
		}
		if orphaned := condition.OrphanedService.Raise("{service}", "web"); !c.ConcernsAnother("db", orphaned) || c.ConcernsAnother("web", orphaned) {
			t.Error("an orphaned service's alert must concern only that service")
		}
	})
}
