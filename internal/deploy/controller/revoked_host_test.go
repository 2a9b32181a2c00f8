package controller_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func (r *fixture) revokeHost(name string) {
	r.put(store.Key{Kind: identity.KindRevocation.Name, Name: "host." + name}, 0, struct{}{})
	r.hosts.Disconnect(name)
}

func (r *fixture) slotRevoked(slot service.Slot) bool {
	route, _ := r.gateways.Gateway("g1").Table().Route("hello")
	return route.IsRevoked(slot.ID)
}

// startWithState starts a control plane and returns the interface that discovery would use.
func (r *fixture) startWithState() controller.State {
	leads := make(chan controller.State, 1)
	r.start(options{peer: func(_ context.Context, _ *leader.Term, s controller.State) { leads <- s }})
	return <-leads
}

func TestRevokeHost_ReplacesInstancesBeforeLeaseExpires(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		leadership := r.startWithState()
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		slot := r.revision("hello-00001").Slots[0]
		r.revokeHost(slot.Host)
		r.within(time.Second, "the slot is revoked", func() bool {
			return r.slotRevoked(slot) && leadership.HasInstancesOnExcludedHosts("hello")
		})
		r.within(10*time.Second, "the slot is replaced", func() bool {
			return r.revision("hello-00001").Slots[0].Host != slot.Host && !leadership.HasInstancesOnExcludedHosts("hello")
		})
	})
}

func TestRevokeHost_ExclusiveServiceWaitsForRetirement(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		slot := r.revision("hello-00001").Slots[0]
		r.admit(c, slot.Host)
		r.revokeHost(slot.Host)
		r.within(time.Second, "the slot is revoked", func() bool { return r.slotRevoked(slot) })
		time.Sleep(2 * time.Minute)
		c.stop()
		c = r.start(options{}) // restarts the host's lease
		time.Sleep(10 * time.Second)
		if got := r.revision("hello-00001").Slots[0]; got != slot || !r.slotRevoked(slot) {
			r.t.Fatalf("slot = %+v, want %+v and revoked", got, slot)
		}
		if err := c.RetireHost(r.t.Context(), slot.Host); err != nil {
			r.t.Fatal(err)
		}
		r.within(10*time.Second, "the replacement runs", func() bool {
			host := r.revision("hello-00001").Slots[0].Host
			return host != slot.Host && r.liveOn(host, "hello-00001") == 1
		})
	})
}

func TestRetireHost_RevokesSlotsWithoutSpareHost(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		slot := r.revision("hello-00001").Slots[0]
		r.admit(c, slot.Host)
		r.hosts.Disconnect("a")
		r.hosts.Disconnect("b")
		time.Sleep(time.Minute)
		if r.slotRevoked(slot) {
			r.t.Fatal("the slot was revoked before the retirement")
		}
		if err := c.RetireHost(r.t.Context(), slot.Host); err != nil {
			r.t.Fatal(err)
		}
		r.within(time.Second, "the slot is revoked", func() bool { return r.slotRevoked(slot) })
		c.stop()
		if leadership := r.startWithState(); !leadership.HasInstancesOnExcludedHosts("hello") {
			r.t.Error("a new leader does not report the eviction")
		}
	})
}

// lateReports hides the hosts' reports while pending is set.
type lateReports struct {
	controller.Hosts
	pending *atomic.Bool
}

func (h lateReports) ChangesSince(version uint64) fleet.HostChanges {
	changes := h.Hosts.ChangesSince(version)
	states := changes.Hosts
	for i := range states {
		states[i].Reported = states[i].Reported && !h.pending.Load()
	}
	return changes
}

func TestScale_AssignsSlotPlacedBeforeHostsFirstReport(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var pending atomic.Bool
		r.start(options{edit: func(c *controller.Config) { c.Hosts = lateReports{c.Hosts, &pending} }})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		time.Sleep(time.Minute)
		host := func() string { return r.revision("hello-00001").Slots[0].Host }
		old := host()
		pending.Store(true)
		r.revokeHost(old)
		time.Sleep(500 * time.Millisecond)
		pending.Store(false)
		r.within(10*time.Second, "the replacement runs", func() bool {
			return host() != old && r.liveOn(host(), "hello-00001") == 1
		})
	})
}
