package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestVolume_HasOneWriterOnOneHost(t *testing.T) {
	const local, network = "data", "nas:/data"
	must := func(r *fixture, err error) {
		if err != nil {
			r.t.Fatal(err)
		}
	}
	deploy := func(r *fixture, volume, release string) {
		r.write("solo", func(d *service.Desired) {
			d.Template.Command = []string{release}
			d.Template.Container = service.Container{Image: "db", Volumes: []service.VolumeMount{{Name: volume, Path: "/data"}}}
		})
	}
	remove := func(r *fixture) {
		r.write("solo", func(d *service.Desired) { d.Deleted = true })
		time.Sleep(2 * time.Minute)
	}
	for name, tc := range map[string]struct {
		volume string
		act    func(r *fixture, c *replica)
		host   string // of the writer in the end, if there is one
	}{
		"redeploy": {local, func(r *fixture, _ *replica) { deploy(r, local, "two") }, "a"},
		"restart":  {local, func(r *fixture, _ *replica) { r.restart("solo") }, "a"},
		"rollback": {local, func(r *fixture, _ *replica) {
			deploy(r, local, "two")
			r.awaitServing(time.Minute, "solo", "solo-00002")
			_, err := r.rollback("solo", "")
			must(r, err)
		}, "a"},
		"recreate under a new leader": {local, func(r *fixture, c *replica) {
			remove(r)
			c.stop()
			r.start(options{})
			r.hosts.SetUnschedulable("a", "busy")
			deploy(r, local, "two")
			time.Sleep(time.Minute)
			r.hosts.SetUnschedulable("a", "")
		}, "a"},
		"drain":         {local, func(r *fixture, c *replica) { must(r, c.DrainHost(r.t.Context(), "a", true)) }, "a"},
		"lost host":     {local, func(r *fixture, _ *replica) { r.hosts.Crash("a") }, "a"},
		"host shutdown": {local, func(r *fixture, _ *replica) { r.hosts.StartShutdown("a") }, ""},
		"retired host": {local, func(r *fixture, c *replica) {
			r.hosts.PowerOff("a")
			time.Sleep(time.Minute)
			must(r, c.RetireHost(r.t.Context(), "a"))
		}, ""},
		"drain with network storage": {network, func(r *fixture, c *replica) { must(r, c.DrainHost(r.t.Context(), "a", true)) }, "b"},
		"recreate with network storage and a lost host": {network, func(r *fixture, c *replica) {
			r.hosts.Crash("a")
			remove(r)
			c.stop()
			r.hosts.Forget("a")
			r.start(options{})
			deploy(r, network, "two")
		}, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.hosts.SetVolumes("a", local, network)
				r.hosts.SetVolumes("b", local, network)
				r.hosts.SetBehaviour(func(string, service.Assignment) hosttest.Behaviour {
					return hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 8 * time.Second}
				})
				c := r.start(options{warm: time.Hour})
				deploy(r, tc.volume, "one")
				r.awaitServing(10*time.Second, "solo", "solo-00001")
				r.admit(c, "a")
				r.admit(c, "b")
				defer r.forbidOverlap(1)()
				tc.act(r, c)
				time.Sleep(3 * time.Minute)
				host := ""
				for _, i := range r.hosts.Running() {
					host += i.Host
				}
				if host != tc.host {
					t.Errorf("the writer is on %q, want %q\n%s", host, tc.host, r.dump())
				}
			})
		})
	}
}
