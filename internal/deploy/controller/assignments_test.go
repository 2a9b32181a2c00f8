package controller_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

func TestRevocation_FollowsReplacementOfSlot(t *testing.T) {
	for _, cause := range []string{"lost", "drained"} {
		t.Run(cause, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.start(options{})
				r.admit(c, "b")
				r.write("hello", func(d *service.Desired) { d.Instances = 2 })
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				before := r.live("hello-00001")
				moved := before[slices.IndexFunc(before, func(i fleet.Instance) bool { return i.Host == "b" })]
				g := r.gateways.Gateway("g1")
				revoked := func(slot string) bool {
					route, _ := g.Table().Route("hello")
					return route.IsRevoked(slot)
				}

				if cause == "lost" {
					r.hosts.Disconnect("b")
				} else if err := c.DrainHost(r.t.Context(), "b", true); err != nil {
					r.t.Fatal(err)
				}
				r.within(time.Minute, "the slot is revoked", func() bool { return revoked(moved.Slot) })
				ready := slices.DeleteFunc(r.live("hello-00001"), func(i fleet.Instance) bool {
					return revoked(i.Slot) || i.LiveFor < time.Second
				})
				if len(ready) != 2 {
					r.t.Errorf("%d instances were ready at the revocation, want 2", len(ready))
				}

				time.Sleep(time.Second)
				c.stop()
				g.Restart()
				if !revoked(moved.Slot) || revoked("hello-00001.3") {
					r.t.Errorf("wrong revocations after a restart without the control plane: %+v", g.Table().Routes())
				}
			})
		})
	}
}

func TestAdmitHost_AddressIsPinnedWhileItHasSlots(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		admit := func(ip string, confirmed bool, want error) {
			h := fleet.Host{Name: "b", Zone: "z2", IP: ip, IPConfirmed: confirmed}
			if _, err := c.AdmitHost(r.t.Context(), h, view.Epoch{}); !errors.Is(err, want) {
				r.t.Errorf("AdmitHost(%+v) = %v, want %v", h, err, want)
			}
		}
		admit("10.0.0.1", false, nil)
		admit("10.0.0.2", false, nil)
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		admit("10.0.0.2", false, nil)
		admit("10.0.0.3", false, errcode.Forbidden)
		admit("10.0.0.3", true, nil)
	})
}

func TestAdmitHost_LoopbackAddressOnlyOnOneMachine(t *testing.T) {
	loopback := fleet.Host{Name: "a", IP: "127.0.0.1", Local: true}
	local, remote := fleet.Host{Name: "b", IP: "10.0.0.1", Local: true}, fleet.Host{Name: "c", IP: "10.0.0.2"}
	for name, tc := range map[string]struct {
		connected, joining fleet.Host
		want               error
	}{
		"same machine":        {loopback, local, nil},
		"no loopback address": {local, remote, nil},
		"remote host joins":   {loopback, remote, errcode.Forbidden},
		"loopback host joins": {remote, loopback, errcode.Forbidden},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				tc.joining.Name, r.hosts = "new", hosttest.NewSim(tc.connected)
				if _, err := r.start(options{}).AdmitHost(r.t.Context(), tc.joining, view.Epoch{}); !errors.Is(err, tc.want) {
					r.t.Errorf("got %v, want %v", err, tc.want)
				}
			})
		})
	}
}

// rejectingHosts rejects the reports of the matching instances.
type rejectingHosts struct {
	controller.Hosts
	matches func(*fleet.Instance) bool
}

func (h rejectingHosts) ChangesSince(version uint64) fleet.HostChanges {
	changes := h.Hosts.ChangesSince(version)
	states := changes.Hosts
	for k, s := range states {
		states[k].Instances = nil
		for _, i := range s.Instances {
			if h.matches(i) {
				states[k].Rejected = append(states[k].Rejected, *i)
			} else {
				states[k].Instances = append(states[k].Instances, i)
			}
		}
	}
	return changes
}

func TestRejectedInstance_RaisesAlertAndIsStopped(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		old := service.Revision{Name: "hello-00001", Service: "hello", UID: "old"}
		old.Template.Command = []string{"zero"}
		epoch := view.Epoch{Incarnation: "lost", Number: 1, Nonce: "n"}
		if err := r.hosts.Assign(r.t.Context(), epoch, "a", old.Assignment("hello-00001.0", 0)); err != nil {
			r.t.Fatal(err)
		}
		isOld := func(i *fleet.Instance) bool { return i.RevisionUID == "old" }
		c := r.start(options{edit: func(c *controller.Config) { c.Hosts = rejectingHosts{c.Hosts, isOld} }})
		r.deploy("hello", "one")
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		r.within(time.Minute, "an alert is raised", func() bool { return len(c.Alerts()) > 0 })
		r.within(3*time.Minute, "the instance is stopped", func() bool {
			return len(r.live("hello-00001")) == 0 && len(c.Alerts()) == 0
		})
	})
}

// The first assignment names an address that the host has given up.
func TestRejectedInstance_IsAssignedAgainDuringADeploy(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		assignedOnce := func(*fleet.Instance) bool {
			return len(slices.DeleteFunc(r.hosts.Commands(), func(c hosttest.Command) bool { return c.Kind != "assign" })) < 2
		}
		r.start(options{edit: func(c *controller.Config) { c.Hosts = rejectingHosts{c.Hosts, assignedOnce} }})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
	})
}
