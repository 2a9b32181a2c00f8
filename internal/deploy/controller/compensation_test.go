package controller_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func makeReleaseTwoUnready(r *fixture) {
	r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{NeverListens: runs(a, "two")}
	})
}

func TestDeploy_FailedFinalizeIsUndoneAndRetried(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{from: writes(service.KindRevision.Name, "hello-00002"), at: 7, mode: errorBeforeCommit}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		s := r.deploySaga("hello")
		if s.FailedStep != "finalize" || s.Effects["published"] == "" {
			t.Fatalf("saga = %+v, want a failure after publication", s)
		}
		for range 12 { // longer than the collection delay
			if problem := r.inconsistency("hello"); problem != "" || r.catalog("hello").Traffic[0].Revision != "hello-00001" {
				t.Fatalf("after the failure: %s", problem)
			}
			time.Sleep(time.Second)
		}
		if n := len(r.live("hello-00002")); n != 0 {
			t.Errorf("live instances of the new revision = %d, want 0", n)
		}
		r.awaitServing(time.Minute, "hello", "hello-00002")
		if s := r.deploySaga("hello"); s.Attempt != 2 || s.State != saga.Done {
			t.Errorf("saga = %+v, want done in attempt 2", s)
		}
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n != 2 {
			t.Errorf("revisions = %d, want 2", n)
		}
		stop()
	})
}

func TestDeploy_UndoKeepsInstancesOfStaleGateway(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		p := &faultStore{from: writes(service.KindRevision.Name, "hello-00002"), at: 7, mode: errorBeforeCommit}
		cut := false
		p.hook = func(n int, _ store.Transaction) {
			if n == 6 && !cut { // the routes are acknowledged, and the catalog is written next
				cut = true
				r.gateways.Gateway("g2").Partition()
			}
		}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.deploy("hello", "two")
		r.within(20*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if s := r.deploySaga("hello"); s.FailedStep != "finalize" {
			t.Fatalf("saga = %+v, want a failure after publication", s)
		}
		route, _ := r.gateways.Gateway("g2").Table().Route("hello")
		if route.Splits[0].Revision != "hello-00002" || len(r.live("hello-00002")) != 1 {
			t.Errorf("g2 routes to %s, live instances = %d; want hello-00002, 1", route.Splits[0].Revision, len(r.live("hello-00002")))
		}
		time.Sleep(15 * time.Second)
		r.gateways.Gateway("g2").Heal()
		r.awaitServing(time.Minute, "hello", "hello-00002")
		one()
		two()
	})
}

func TestDeploy_SupersededAfterPublication(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.gateways.Gateway("g1").SetLag(3 * time.Second)
		r.deploy("hello", "two")
		r.within(10*time.Second, "the routes are published", func() bool {
			s := r.deploySaga("hello")
			return s.Subject == "hello-00002" && s.Effects["published"] != ""
		})
		r.deploy("hello", "three")
		r.awaitServing(30*time.Second, "hello", "hello-00003")
		r.within(time.Minute, "the superseded revision stops", func() bool { return len(r.live("hello-00002")) == 0 })
		stop()
	})
}

// routeRejectingStore can reject route writes and the commit that finalizes hello-00002.
type routeRejectingStore struct {
	store.Store
	reject atomic.Bool
}

func (n *routeRejectingStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	catalog := writes(service.KindCatalog.Name, "hello")(a) && !writes(service.KindDesired.Name, "")(a) && len(a.Checks) > 1
	if n.reject.Load() && (writes(service.KindRoutes.Name, "")(a) || catalog && writes(service.KindRevision.Name, "hello-00002")(a)) {
		return store.Result{}, errInjected
	}
	return n.Store.Apply(ctx, a)
}

func TestDeploy_FailedUndoKeepsBothRevisions(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var n *routeRejectingStore
		c := r.start(options{wrap: func(s store.Store) store.Store { n = &routeRejectingStore{Store: s}; return n }})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.gateways.Gateway("g1").SetLag(time.Second)
		r.deploy("hello", "two")
		r.within(10*time.Second, "the routes are published", func() bool {
			s := r.deploySaga("hello")
			return s.Subject == "hello-00002" && s.Effects["published"] != ""
		})
		n.reject.Store(true)
		r.within(10*time.Second, "the undo failed", func() bool { return c.NeedsOperator("hello") != "" })
		time.Sleep(25 * time.Second)
		if len(r.live("hello-00001")) != 1 || len(r.live("hello-00002")) != 1 {
			t.Errorf("live instances = %d old and %d new, want 1 each", len(r.live("hello-00001")), len(r.live("hello-00002")))
		}
		n.reject.Store(false)
		r.within(time.Minute, "the routes match the catalog", func() bool { return r.inconsistency("hello") == "" && c.NeedsOperator("hello") == "" })
		r.awaitServing(2*time.Minute, "hello", "hello-00002")
		stop()
	})
}

func TestDelete_InterruptsDeploy(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		makeReleaseTwoUnready(r)
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.delete("hello")
		r.within(time.Minute, "the service is deleted", func() bool {
			n := 0
			for _, h := range r.hosts.States() {
				n += len(h.Instances)
			}
			return r.recordCount("hello") == 0 && n == 0
		})
	})
}

func TestDeploy_ConcurrentDeploysResumeAfterCrash(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: 2 * time.Second}
		})
		p := &faultStore{}
		r.startKillable(p)
		r.within(5*time.Second, "g1 has the initial table", func() bool { return r.gateways.Gateway("g1").Table() != nil })
		r.gateways.Gateway("g1").SetLag(5 * time.Second)
		r.deploy("s0", "r0")
		r.within(20*time.Second, "s0 reaches the routes step", func() bool { return r.deploySaga("s0").CurrentStep() == "routes" })
		r.deploy("s1", "r1")
		r.within(time.Second, "s1 reaches the ready step", func() bool { return r.deploySaga("s1").CurrentStep() == "ready" })
		p.die()
		if a, b := r.deploySaga("s0").CurrentStep(), r.deploySaga("s1").CurrentStep(); a != "routes" || b != "ready" {
			t.Fatalf("steps = %s and %s, want routes and ready", a, b)
		}
		<-r.replicas[0].done
		r.replicas[0].port.Close()
		again := &faultStore{hook: func(_ int, a store.Transaction) {
			routes, _ := get[service.Routes](r, service.KindRoutes.Name, "s1")
			if writes(service.KindRoutes.Name, "s1")(a) && len(routes.Current.Splits) > 0 && len(r.live("s1-00001")) == 0 {
				t.Error("s1 was published before it was ready")
			}
		}}
		r.start(options{wrap: func(s store.Store) store.Store { again.Store = s; return again }})
		for i := range 2 {
			r.awaitServing(20*time.Second, fmt.Sprintf("s%d", i), fmt.Sprintf("s%d-00001", i))
		}
	})
}
