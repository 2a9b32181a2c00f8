package controller_test

import (
	"context"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// overwriteRoutes routes all traffic to the revision, bypassing the controller.
func (r *fixture) overwriteRoutes(name, revision string) {
	doc, err := r.store.Get(r.t.Context(), store.Key{Kind: service.KindRoutes.Name, Name: name})
	if err != nil {
		r.t.Fatal(err)
	}
	var routes service.Routes
	decode(r.t, doc, &routes)
	uid := r.revision(revision).UID
	routes.Current.Splits = []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}, RevisionUIDs: []string{uid}}}
	r.put(store.Key{Kind: service.KindRoutes.Name, Name: name}, doc.Version, routes)
}

// checkCatalogMatchesRoutes fails the test if the catalog and the routes have different primary
// revisions.
func (r *fixture) checkCatalogMatchesRoutes(name string) {
	c, p := r.catalog(name), service.Routes{}
	p, _ = get[service.Routes](r, service.KindRoutes.Name, name)
	if len(p.Current.Splits) == 0 || p.Current.Splits[0].Revision != service.Primary(c.Traffic) {
		r.t.Errorf("catalog traffic = %s, but published routes = %s", c.TrafficSummary(), service.RouteText(p.Current))
	}
}

func TestDeploy_FinalizeRepublishesChangedRoutes(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{from: writes(service.KindRevision.Name, "hello-00002")}
		edited := false
		p.hook = func(n int, a store.Transaction) {
			if n == 6 { // the routes are acknowledged, and the catalog is written next
				edited = true
				r.overwriteRoutes("hello", "hello-00001")
			} else if edited && writes(service.KindCatalog.Name, "hello")(a) {
				r.checkCatalogMatchesRoutes("hello")
			}
		}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		if s := r.deploySaga("hello"); !edited || s.Attempt != 1 {
			t.Errorf("edited = %v, saga = %+v; want an edit and one attempt", edited, s)
		}
	})
}

func TestRollback_RecordsOnlyPublishedRoutes(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var requested, edited bool
		p := &faultStore{from: func(a store.Transaction) bool { return requested && writes(service.KindRoutes.Name, "hello")(a) }}
		p.hook = func(n int, a store.Transaction) {
			if n == 2 { // the routes are acknowledged, and the catalog is written next
				edited = true
				r.overwriteRoutes("hello", "hello-00002")
			} else if edited && writes(service.KindCatalog.Name, "hello")(a) {
				r.checkCatalogMatchesRoutes("hello")
			}
		}
		c := r.start(options{warm: time.Hour, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		p.kill = c.cancel
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		requested = true
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.awaitPrimary(2*time.Minute, "hello", "hello-00001")
		if !edited {
			t.Error("the hook did not edit the routes")
		}
	})
}

func TestDeploy_UndoWaitsForGateways(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{from: writes(service.KindRevision.Name, "hello-00002"), at: 7, mode: errorBeforeCommit}
		p.hook = func(n int, _ store.Transaction) {
			if n == 6 { // the routes are acknowledged, and the catalog is written next
				r.gateways.Gateway("g1").SetLag(2 * time.Second)
			}
		}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if problem := r.inconsistency("hello"); problem != "" || r.deploySaga("hello").FailedStep != "finalize" {
			t.Errorf("after the failure: %s: %+v", problem, r.deploySaga("hello"))
		}
		stop()
	})
}

func TestExclusive_AllGatewaysQueueBeforeStop(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.deployExclusive("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").SetLag(2 * time.Second)
		r.deployExclusive("hello", "two")
		r.within(10*time.Second, "the old revision stops", func() bool {
			if len(r.live("hello-00001")) > 0 {
				return false
			}
			for _, g := range []string{"g1", "g2"} {
				if route, _ := r.gateways.Gateway(g).Table().Route("hello"); !route.Splits[0].Hold {
					t.Errorf("gateway %s does not queue requests: %s", g, service.RouteText(route))
				}
			}
			return true
		})
		r.awaitServing(30*time.Second, "hello", "hello-00002")
	})
}

func TestDeploy_ResumeReassignsLostSlot(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.within(2*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		e := a.Epoch()
		a.stop()
		r.loseSlot(e, "a", "hello-00001.0")
		if len(r.live("hello-00001")) != 0 {
			t.Fatal("the slot is still running")
		}
		r.start(options{})
		r.awaitServing(20*time.Second, "hello", "hello-00001")
		if s := r.deploySaga("hello"); s.Attempt != 1 {
			t.Errorf("saga = %+v, want one attempt", s)
		}
	})
}

// hookStore calls hooks before and after each Apply.
type hookStore struct {
	store.Store
	before, after func(a store.Transaction)
}

func (b *hookStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	b.before(a)
	res, err := b.Store.Apply(ctx, a)
	b.after(a)
	return res, err
}

func TestDeploy_FinalizeRetriesOnConcurrentWrite(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		records := 0
		recorded := func(a store.Transaction) bool {
			return writes(service.KindRevision.Name, "hello-00002")(a) && writes(service.KindCatalog.Name, "hello")(a)
		}
		b := &hookStore{
			before: func(a store.Transaction) {
				if recorded(a) {
					if records++; records == 2 { // the first commit creates the revision, the second finalizes it
						r.overwriteRoutes("hello", "hello-00001")
					}
				}
			},
			after: func(a store.Transaction) {
				if recorded(a) && records >= 2 {
					r.checkCatalogMatchesRoutes("hello")
				}
			},
		}
		r.start(options{wrap: func(s store.Store) store.Store { b.Store = s; return b }})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		if s := r.deploySaga("hello"); records < 3 || s.Attempt != 1 {
			t.Errorf("commits = %d, saga = %+v; want at least 3 commits in one attempt", records, s)
		}
	})
}

func TestDeploy_UnreadyServiceDoesNotBlockOthers(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		makeReleaseTwoUnready(r)
		r.start(options{})
		r.deploy("bad", "two")
		r.within(2*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("bad").CurrentStep() == "ready" })
		r.deploy("good", "one")
		r.awaitServing(10*time.Second, "good", "good-00001")
		if s := r.deploySaga("bad"); s.CurrentStep() != "ready" || s.State != saga.Running {
			t.Errorf("saga = %+v, want running at the ready step", s)
		}
	})
}

func TestScale_WaitsForAddedInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{ReadyAfter: 2 * time.Second}
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(20*time.Second, "the scale passes the ready step", func() bool {
			at := r.saga("hello", service.WorkScale).CurrentStep()
			return at != "place" && at != "ready"
		})
		for _, i := range r.live("hello-00001") {
			if i.LiveFor < 3*time.Second {
				t.Errorf("%s has been live for %s", i.Slot, i.LiveFor)
			}
		}
		if n := len(r.live("hello-00001")); n != 3 {
			t.Errorf("live instances = %d, want 3", n)
		}
	})
}
