package controller_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// callbackLog records a replica's OnChange and SetGateways calls in order.
type callbackLog struct {
	mu    sync.Mutex
	lines []string
}

func (o *callbackLog) add(format string, args ...any) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lines = append(o.lines, fmt.Sprintf(format, args...))
}

func (o *callbackLog) all() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.lines)
}

func (o *callbackLog) options(address string) options {
	return options{standby: true, elect: func(c *leader.Config) {
		c.Address = address
		c.OnChange = func(leading bool) { o.add("leader: %v", leading) }
	}, edit: func(c *controller.Config) {
		c.SetGateways = func(e view.Epoch, gs []service.Gateway) { o.add("epoch %d, gateways %d", e.Number, len(gs)) }
	}}
}

func TestTerm_CallbackOrder(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var a, b callbackLog
		first := r.start(a.options("10.0.0.1:7700"))
		r.within(5*time.Second, "SetGateways reports the gateway", func() bool { return slices.Contains(a.all(), "epoch 1, gateways 1") })
		if got := a.all(); got[0] != "leader: true" || got[1] != "epoch 1, gateways 0" {
			t.Errorf("callbacks = %q, want OnChange and then SetGateways", got)
		}
		second := r.start(b.options("10.0.0.2:7700"))
		r.within(5*time.Second, "the standby sees the leader", func() bool { return second.Leader().Address == "10.0.0.1:7700" })
		time.Sleep(time.Minute)
		if l := second.Leader(); l.Holder != "c0" || l.LeaseAge > 3*time.Second {
			t.Errorf("Leader() = %+v, want c0 with a fresh lease", l)
		}
		if l := first.Leader(); l != (leader.Info{}) {
			t.Errorf("Leader() on the leader = %+v, want zero", l)
		}
		_, err := second.AdmitHost(r.t.Context(), fleet.Host{Name: "z"}, view.Epoch{})
		var other interface{ Leader() string }
		if !errors.Is(err, errcode.Unavailable) || !errors.As(err, &other) || other.Leader() != "10.0.0.1:7700" || !strings.Contains(err.Error(), "c0") {
			t.Errorf("AdmitHost on a standby = %v, want a redirect to c0", err)
		}
		if len(b.all()) != 0 {
			t.Errorf("standby callbacks = %q, want none", b.all())
		}
		first.stop()
		if got := a.all(); got[len(got)-1] != "leader: false" {
			t.Errorf("callbacks = %q, want OnChange(false) last", got)
		}
		r.within(10*time.Second, "the new leader runs its callbacks", func() bool {
			return len(b.all()) >= 2 && b.all()[0] == "leader: true" && b.all()[1] == "epoch 2, gateways 1"
		})
	})
}

func TestTerm_RaisedEpochReachesSetGateways(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var a callbackLog
		c := r.start(a.options(""))
		r.within(5*time.Second, "the replica is the leader", c.Leading)
		peerEpoch := view.Epoch{Incarnation: r.store.Incarnation(), Number: 40, Nonce: "other"}
		if _, err := c.AdmitHost(r.t.Context(), fleet.Host{Name: "z"}, peerEpoch); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "SetGateways reports the new epoch", func() bool { return slices.Contains(a.all(), "epoch 41, gateways 1") })
	})
}

// unreachableStore fails reads while down is set.
type unreachableStore struct {
	store.Store
	down atomic.Bool
}

func (u *unreachableStore) Get(ctx context.Context, k store.Key) (store.Document, error) {
	if u.down.Load() {
		return store.Document{}, errors.New("no connection")
	}
	return u.Store.Get(ctx, k)
}

func TestStandby_LeaseAgeGrowsWithoutStore(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{standby: true})
		r.within(time.Second, "the replica is the leader", a.Leading)
		u := &unreachableStore{}
		b := r.start(options{standby: true, wrap: func(s store.Store) store.Store { u.Store = s; return u }})
		r.within(5*time.Second, "the standby sees the leader", func() bool { return b.Leader().Holder != "" })
		u.down.Store(true)
		time.Sleep(time.Minute)
		if l := b.Leader(); l.LeaseAge < 50*time.Second {
			t.Errorf("Leader() = %+v, want a lease age of at least 50s", l)
		}
	})
}
