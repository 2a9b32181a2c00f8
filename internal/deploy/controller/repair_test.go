package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// deadTarget returns a revision that is sent requests but has no live instances, or "".
func (r *fixture) deadTarget(name string) string {
	routes, _ := get[service.Routes](r, service.KindRoutes.Name, name)
	for _, s := range routes.Current.Splits {
		if !s.Hold && len(r.live(s.Revision)) == 0 {
			return s.Revision
		}
	}
	return ""
}

// delayStartup makes new processes take 20s to become ready.
func (r *fixture) delayStartup() {
	r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{ReadyAfter: 20 * time.Second}
	})
}

func TestRepair_QueuesRequestsWithoutLiveInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.delayStartup()
		for _, i := range r.live("hello-00001") {
			r.hosts.Kill(i.ID)
		}
		doc, err := r.store.Get(r.t.Context(), store.Key{Kind: service.KindRoutes.Name, Name: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		r.put(store.Key{Kind: service.KindRoutes.Name, Name: "hello"}, doc.Version, service.Routes{Service: "hello", Current: routing.Route{Service: "hello"}})
		queued := false
		r.within(15*time.Second, "the routes are republished", func() bool {
			routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
			queued = len(routes.Current.Splits) == 1 && routes.Current.Splits[0].Hold
			return len(routes.Current.Splits) > 0
		})
		if rev := r.deadTarget("hello"); !queued || rev != "" {
			t.Errorf("requests are not queued although %s has no live instances", rev)
		}
		r.awaitServing(time.Minute, "hello", "hello-00001")
		r.within(10*time.Second, "queueing stops", func() bool {
			routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
			return len(routes.Current.Splits) == 1 && !routes.Current.Splits[0].Hold
		})
	})
}

func TestDeploy_DoesNotPublishExitedInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		p.hook = func(_ int, a store.Transaction) {
			for _, w := range a.Writes {
				if w.Kind != service.KindSaga.Name || w.Delete {
					continue
				}
				var rec saga.Record
				decode(r.t, store.Document{Body: w.Body}, &rec)
				if rec.CurrentStep() == "routes" && rec.Attempt == 1 && rec.Subject == "hello-00002" && rec.State == saga.Running {
					r.delayStartup()
					for _, i := range r.live("hello-00002") {
						r.hosts.Kill(i.ID)
					}
				}
			}
		}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.awaitServing(5*time.Minute, "hello", "hello-00002")
		stop()
		if s := r.deploySaga("hello"); s.Attempt < 2 {
			t.Errorf("attempt %d succeeded although its instances had exited", s.Attempt)
		}
	})
}
