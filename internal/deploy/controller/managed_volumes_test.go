package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// share deploys two instances that share the volumes, without waiting.
func (r *volumeFixture) share(name string, volumes ...string) {
	r.write(name, func(d *service.Desired) {
		d.Instances, d.Template = 2, service.Template{Command: []string{"run"}}
		for _, v := range volumes {
			d.Template.Volumes = append(d.Template.Volumes, service.VolumeMount{Name: v, Path: v, Shared: true})
		}
	})
}

func TestManagedVolume_ExistsOnOneHostOnly(t *testing.T) {
	onB := func(r *volumeFixture) {
		r.hosts.SetUnschedulable("a", "busy")
		r.share("web", "x")
		time.Sleep(time.Minute)
		r.hosts.SetUnschedulable("a", "")
	}
	for name, tc := range map[string]struct {
		act     func(r *volumeFixture)
		running int
		copies  string // the hosts that have managed volumes; "1" stands for either
	}{
		"concurrent deploys": {func(r *volumeFixture) {
			r.share("one", "y", "x")
			r.share("two", "x", "y")
			r.share("three", "x")
			r.share("four", "y")
		}, 8, "1"},
		"a later volume joins its group": {func(r *volumeFixture) {
			onB(r)
			r.share("two", "x", "y")
			r.share("three", "y")
		}, 6, "b"},
		"recreated": {func(r *volumeFixture) { onB(r); r.remove("web"); r.elect(); r.share("web", "x") }, 2, "b"},
		"drained": {func(r *volumeFixture) {
			onB(r)
			if err := r.leader.DrainHost(r.t.Context(), "b", true); err != nil {
				r.t.Fatal(err)
			}
			time.Sleep(time.Minute)
			if a := r.leader.ClusterState().DrainStatus("b"); a.Reason != "DrainBlocked" || a.Details["volume"] != "x" {
				r.t.Errorf("the drain's status does not name the volume: %v", a)
			}
		}, 2, "b"},
		"host returns": {func(r *volumeFixture) {
			onB(r)
			r.hosts.PowerOff("b")
			time.Sleep(5 * time.Minute)
			r.hosts.Connect("b")
		}, 2, "b"},
		"host retired": {func(r *volumeFixture) { onB(r); r.retire("b"); r.share("two", "x") }, 0, "b"},
		"host lost its disk": {func(r *volumeFixture) {
			onB(r)
			r.hosts.PowerOff("b")
			r.hosts.EraseDisk("b")
			r.hosts.Connect("b")
			time.Sleep(time.Minute)
			if problem := r.leader.NeedsOperator("web"); !strings.Contains(problem, "volume import x") {
				r.t.Errorf("the alert %q does not say how to continue", problem)
			}
			r.share("two", "x")
		}, 0, ""},
		"declaring host is away": {func(r *volumeFixture) {
			r.hosts.SetVolumes("b", "x")
			time.Sleep(time.Minute)
			r.hosts.PowerOff("b")
			r.elect("b")
			r.share("web", "x")
		}, 0, ""},
		"declaring host is retired": {func(r *volumeFixture) {
			r.hosts.SetVolumes("b", "x")
			time.Sleep(time.Second)
			onB(r)
			r.retire("b")
		}, 0, ""},
		"bucket":   {func(r *volumeFixture) { r.share("web", "gs:x") }, 0, ""},
		"restored": {func(r *volumeFixture) { r.saveBackup(); onB(r); r.remove("web"); r.restore(); r.share("two", "x") }, 2, "b"},
		"restored without its host": {func(r *volumeFixture) {
			r.saveBackup()
			onB(r)
			r.remove("web")
			r.restore("b")
			r.share("two", "x")
			time.Sleep(5 * time.Minute)
			r.hosts.Connect("b")
		}, 2, "b"},
	} {
		t.Run(name, func(t *testing.T) {
			withVolumes(t, func(r *volumeFixture) {
				tc.act(r)
				time.Sleep(3 * time.Minute)
				var copies []string
				for _, h := range r.hosts.States() {
					if len(h.ManagedVolumes) > 0 {
						copies = append(copies, h.Name)
					}
				}
				lost := name == "host retired" || name == "host lost its disk"
				if got := r.leader.hasAlert("VolumeDataLost"); got != lost {
					t.Errorf("VolumeDataLost is active = %t", got)
				}
				running := r.hosts.Running()
				if len(running) != tc.running || strings.Join(copies, "") != tc.copies && (tc.copies != "1" || len(copies) != 1) {
					t.Errorf("%d instances run, and the volumes are on %q; want %d and %q\n%s", len(running), copies, tc.running, tc.copies, r.dump())
				}
				for _, i := range running {
					if !slices.Contains(copies, i.Host) {
						t.Errorf("%s runs away from its volumes", i.Slot)
					}
				}
			})
		})
	}
}
