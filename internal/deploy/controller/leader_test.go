package controller_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// stalledStore can silently drop lease renewals, so that its replica loses the lease without
// noticing.
type stalledStore struct {
	store.Store
	mu      sync.Mutex
	stalled bool
	deposed bool // another replica is the leader
	written int  // successful writes since being deposed
}

func (a *stalledStore) Apply(ctx context.Context, ap store.Transaction) (store.Result, error) {
	a.mu.Lock()
	stalled := a.stalled
	a.mu.Unlock()
	if stalled && writes(leader.Kind.Name, "heartbeat")(ap) {
		return store.Result{}, nil
	}
	res, err := a.Store.Apply(ctx, ap)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err == nil && a.deposed {
		a.written++
	}
	return res, err
}

func (a *stalledStore) stall() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stalled = true
}

func TestLeader_StandbyTakesOverAfterLeaseExpires(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		a := r.start(options{standby: true, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		r.within(time.Second, "replica a is the leader", a.Leading)
		b := r.start(options{standby: true})
		time.Sleep(time.Minute)
		if !a.Leading() || b.Leading() || a.Epoch().Number != 1 {
			t.Fatalf("Leading = %v and %v, want only a, in epoch 1", a.Leading(), b.Leading())
		}
		p.mu.Lock()
		p.dead = true // like SIGKILL: the lease is not released
		p.mu.Unlock()
		died := time.Now()
		a.stop()
		r.within(10*time.Second, "replica b is the leader", b.Leading)
		if took := time.Since(died); took < 4*time.Second {
			t.Errorf("failover took %s, less than the lease duration", took)
		}
		if b.Epoch().Number != 2 {
			t.Errorf("epoch = %v, want 2", b.Epoch())
		}
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
	})
}

func TestLeader_GracefulStopHandsOverPromptly(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{standby: true})
		r.within(time.Second, "replica a is the leader", a.Leading)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		b := r.start(options{standby: true})
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		a.stop()
		r.within(1200*time.Millisecond, "replica b is the leader", b.Leading)
		if b.Epoch().Number != 2 {
			t.Errorf("epoch = %v, want 2", b.Epoch())
		}
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		b.stop()
		c := r.start(options{standby: true})
		r.within(100*time.Millisecond, "replica c is the leader", c.Leading)
	})
}

func TestLeader_StepsDownIfRenewalFails(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		a := r.start(options{standby: true, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		r.within(time.Second, "replica a is the leader", a.Leading)
		p.mu.Lock()
		p.dead = true
		p.mu.Unlock()
		r.within(5100*time.Millisecond, "the leader steps down", func() bool { return !a.Leading() })
		p.mu.Lock()
		p.dead = false
		p.mu.Unlock()
		r.within(10*time.Second, "the replica is re-elected with epoch 2", func() bool { return a.Epoch().Number == 2 })
	})
}

func TestLeader_DeposedLeaderIsFenced(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var stalled *stalledStore
		a := r.start(options{standby: true, wrap: func(s store.Store) store.Store { stalled = &stalledStore{Store: s}; return stalled }})
		r.within(time.Second, "replica a is the leader", a.Leading)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stalled.stall()
		b := r.start(options{standby: true})
		r.within(10*time.Second, "replica b is the leader", b.Leading)
		if !a.Leading() {
			t.Fatal("the stalled leader stepped down too early for this test")
		}
		if _, err := a.AdmitHost(r.t.Context(), fleet.Host{Name: "z", Zone: "z"}, view.Epoch{}); err == nil {
			t.Error("the store accepted a write from the deposed leader")
		}
		r.within(5*time.Second, "the gateway has epoch 2", func() bool {
			return r.gateways.Gateway("g1").Table().Epoch.Number == 2
		})
		stalled.mu.Lock()
		stalled.deposed = true
		stalled.mu.Unlock()
		known := len(r.hosts.Commands())
		stop := r.forbidOutage("hello", "g1")
		// Hosts learn the new epoch from the new leader, and must then reject the old one.
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		e := a.Epoch()
		if e.IsZero() {
			e = view.Epoch{Incarnation: r.store.Incarnation(), Number: 1}
		}
		for _, slot := range []string{"hello-00001.0", "hello-00002.0"} {
			for _, h := range []string{"a", "b"} {
				if err := r.hosts.Stop(r.t.Context(), e, h, r.stopCommand(slot)); err == nil && r.runsOn(h, slot) {
					t.Errorf("host %s let the deposed leader stop %s", h, slot)
				}
			}
		}
		for _, c := range r.hosts.Commands()[known:] {
			if c.Epoch.Number == 1 && c.Err == nil && r.acceptedEpoch(c.Host, 2) {
				t.Errorf("a host accepted a command from the deposed leader: %+v", c)
			}
		}
		r.within(10*time.Second, "the deposed leader steps down", func() bool { return !a.Leading() })
		if stalled.written > 0 {
			t.Errorf("writes by the deposed leader = %d, want 0", stalled.written)
		}
		stop()
	})
}

// runsOn reports whether the slot has a process on the host.
func (r *fixture) runsOn(host, slot string) bool {
	for _, h := range r.hosts.States() {
		for _, i := range h.Instances {
			if h.Name == host && i.Slot == slot && i.State != fleet.InstanceExited {
				return true
			}
		}
	}
	return false
}

// acceptedEpoch reports whether the host has accepted a command with the epoch number.
func (r *fixture) acceptedEpoch(host string, number uint64) bool {
	for _, c := range r.hosts.Commands() {
		if c.Host == host && c.Epoch.Number == number && c.Err == nil {
			return true
		}
	}
	return false
}

func TestLeader_AdvancesPastHigherPeerEpoch(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.within(time.Second, "replica a is the leader", a.Leading)
		r.deploy("hello", "one")
		r.within(time.Second, "the deploy has begun", func() bool { return r.deploySaga("hello").ID != "" })
		if latest := r.catalog("hello").Latest; latest != "" {
			t.Fatalf("the deploy of %s is no longer in progress", latest)
		}
		peerEpoch := view.Epoch{Incarnation: r.store.Incarnation(), Number: 7, Nonce: "another"}
		e, err := a.AdmitHost(r.t.Context(), fleet.Host{Name: "c", Zone: "z3"}, peerEpoch)
		if err != nil || e.Number != 8 {
			t.Fatalf("AdmitHost(higher epoch) = %v, %v; want epoch 8", e, err)
		}
		if len(a.Alerts()) != 1 || !a.hasAlert(condition.StoreRestored.Reason) {
			t.Errorf("alerts = %q, want only the restore alert", a.Alerts())
		}
		rival := view.Epoch{Incarnation: r.store.Incarnation(), Number: 8, Nonce: "rival"}
		if e, err := a.AdmitHost(r.t.Context(), fleet.Host{Name: "c", Zone: "z3"}, rival); err != nil || e.Number != 9 {
			t.Errorf("AdmitHost(other nonce) = %v, %v; want epoch 9", e, err)
		}
		foreign := view.Epoch{Incarnation: "elsewhere", Number: 70, Nonce: "x"}
		if e, err := a.AdmitHost(r.t.Context(), fleet.Host{Name: "d", Zone: "z3"}, foreign); err != nil || e.Number != 9 {
			t.Errorf("AdmitHost(other incarnation) = %v, %v; want epoch 9", e, err)
		}
		damaged := view.Epoch{Incarnation: r.store.Incarnation(), Number: 1<<64 - 1, Nonce: "x"}
		if _, err := a.AdmitHost(r.t.Context(), fleet.Host{Name: "e", Zone: "z3"}, damaged); !errors.Is(err, errcode.Invalid) || a.Epoch().Number != 9 {
			t.Errorf("AdmitHost(maximum epoch) = %v, epoch = %d; want Invalid, 9", err, a.Epoch().Number)
		}
		// The deploy in progress continues.
		r.awaitServing(10*time.Second, "hello", "hello-00001")
	})
}

func TestStandby_RejectsMembershipChanges(t *testing.T) {
	s := newStore(t)
	e := leader.New(leader.Config{Store: s})
	c := controller.NewForTest(e, controller.Config{Store: s})
	if e.Leading() || !e.Epoch().IsZero() || c.NeedsOperator("x") != "" {
		t.Error("a replica that never ran has leader state")
	}
	if _, err := c.AdmitGateway(t.Context(), routing.GatewayState{Name: "g"}); err == nil {
		t.Error("a gateway was admitted")
	}
	if _, err := c.AdmitHost(t.Context(), fleet.Host{Name: "h"}, view.Epoch{}); err == nil {
		t.Error("a host was admitted")
	}
	if c.DeregisterGateway(t.Context(), "g") == nil || c.RetireGateway(t.Context(), "g") == nil {
		t.Error("a gateway was removed")
	}
}

func TestLeader_OffersRoutesPromptlyAfterRestart(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		a.stop()
		g := r.gateways.Add("g2")
		b := r.start(options{})
		r.within(time.Second, "replica b is the leader", b.Leading)
		r.within(2*time.Second, "the new gateway has routes", func() bool {
			return r.available("hello", "g2") && g.Table().Epoch.Number == 2
		})
		if s := r.deploySaga("hello"); s.State != saga.Done || s.Attempt != 1 {
			t.Errorf("saga = %+v, want done in one attempt", s)
		}
		time.Sleep(time.Minute)
		if n := len(r.live("hello-00001")); n != 1 {
			t.Errorf("live instances = %d, want 1", n)
		}
	})
}
