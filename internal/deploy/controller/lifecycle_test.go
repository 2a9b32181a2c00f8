package controller_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func (r *fixture) revision(name string) service.Revision {
	v, _ := get[service.Revision](r, service.KindRevision.Name, name)
	return v
}

func TestScale_UpAndDown(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.write("hello", func(d *service.Desired) { d.Instances = 4 })
		r.within(10*time.Second, "the service has 4 instances", func() bool {
			return len(r.live("hello-00001")) == 4 && r.catalog("hello").ObservedGeneration == 2
		})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(60*time.Second, "the service has 2 instances", func() bool {
			rev := r.revision("hello-00001")
			return len(r.live("hello-00001")) == 2 && len(rev.Slots) == 2 && len(rev.Leaving) == 0 && r.catalog("hello").ObservedGeneration == 3
		})
		hosts := map[string]bool{}
		for _, i := range r.live("hello-00001") {
			hosts[i.Host] = true
		}
		if len(hosts) != 2 {
			t.Errorf("hosts in use = %v, want 2", hosts)
		}
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(10*time.Second, "the service has 3 instances", func() bool { return len(r.live("hello-00001")) == 3 })
		for _, s := range r.revision("hello-00001").Slots {
			if s.ID == "hello-00001.2" || s.ID == "hello-00001.3" {
				t.Errorf("slot %s was reused", s.ID)
			}
		}
		stop()
	})
}

func TestRestart_ReplacesOneSlotAtATime(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		before := map[string]bool{}
		for _, i := range r.live("hello-00001") {
			before[i.ID] = true
		}
		stop := r.forbidOutage("hello", "g1")
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		old := func() (n int) {
			for _, i := range r.live("hello-00001") {
				if before[i.ID] {
					n++
				}
			}
			return n
		}
		r.within(6*time.Second, "one slot is replaced before the others", func() bool { return old() == 2 })
		r.within(60*time.Second, "all instances are replaced", func() bool {
			return old() == 0 && len(r.live("hello-00001")) == 3 && r.catalog("hello").ObservedGeneration == 2 && r.revision("hello-00001").RestartGeneration == 1
		})
		stop()
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n != 1 {
			t.Errorf("revisions = %d, want 1", n)
		}
	})
}

func TestHostNames_ArePublishedAndReleased(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.put(store.Key{Kind: service.KindHostName.Name, Name: "shop.example.com"}, 0, service.HostNameClaim{Service: "hello"})
		r.write("hello", func(d *service.Desired) { d.HostNames = []string{"shop.example.com"} })
		r.within(5*time.Second, "the host name is routed", func() bool {
			route, _ := r.gateways.Gateway("g1").Table().Route("hello")
			return slices.Contains(route.Hosts, "shop.example.com") && slices.Contains(r.catalog("hello").HostNames, "shop.example.com")
		})
		r.write("hello", func(d *service.Desired) { d.HostNames = nil })
		r.within(10*time.Second, "the host name is released", func() bool {
			_, claimed := get[service.HostNameClaim](r, service.KindHostName.Name, "shop.example.com")
			return !claimed
		})
	})
}

// delete writes a tombstone.
func (r *fixture) delete(name string) {
	r.t.Helper()
	r.write(name, func(d *service.Desired) { d.Deleted = true })
}

// recordCount returns the number of the service's records, excluding its routes.
func (r *fixture) recordCount(name string) (n int) {
	docs, _, _ := r.store.List(r.t.Context(), store.Query{})
	for _, d := range docs {
		if slices.Contains([]string{service.KindRoutes.Name, leader.Kind.Name, service.KindGateway.Name, service.KindHost.Name, engine.KindTombstone.Name}, d.Kind) {
			continue
		}
		if d.Name == name || len(d.Name) > len(name) && d.Name[:len(name)] == name && (d.Name[len(name)] == '.' || d.Name[len(name)] == '-') {
			n++
		}
	}
	return n
}

func TestDelete_RecreationRunsEveryStep(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		first := r.deploySaga("hello").ID
		r.delete("hello")
		r.within(60*time.Second, "the service is deleted", func() bool { return r.recordCount("hello") == 0 && len(r.live("hello-00001")) == 0 })
		if route, ok := r.gateways.Gateway("g1").Table().Route("hello"); ok && !route.Deleted {
			t.Errorf("the gateway still has the route: %+v", route)
		}
		start := time.Now()
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if took := time.Since(start); took < 3*time.Second {
			t.Errorf("recreating the service took only %s, so steps were skipped", took)
		}
		if s := r.deploySaga("hello"); s.ID == first || s.State != saga.Done {
			t.Errorf("saga = %+v, want a new, finished saga", s)
		}
	})
}

func TestDelete_WaitsForHostReportsAfterRestart(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		c.stop()
		hosts := r.hosts.States()
		for _, h := range hosts {
			r.hosts.Disconnect(h.Name)
		}
		r.start(options{})
		r.delete("hello")
		time.Sleep(2 * time.Second)
		for _, h := range hosts {
			r.hosts.Connect(h.Name)
		}
		r.within(10*time.Second, "the service is deleted", func() bool { return r.recordCount("hello") == 0 && len(r.live("hello-00001")) == 0 })
	})
}

func TestDelete_WaitsForGatewayToPersist(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g2").FailPersist(fmt.Errorf("no space left"))
		r.delete("hello")
		time.Sleep(2 * time.Minute)
		if len(r.live("hello-00001")) != 1 || r.recordCount("hello") == 0 {
			t.Error("the service was deleted while g2 has its routes on disk")
		}
		waiting := false
		for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
			waiting = waiting || s.Kind == service.WorkDelete && strings.Contains(s.Error, "gateway g2 may still route to it")
		}
		if !waiting {
			t.Error("the deletion does not name the gateway")
		}
		r.gateways.Gateway("g2").FailPersist(nil)
		r.deploy("other", "one") // makes the gateway persist a new table
		r.within(10*time.Minute, "the service and its routes are deleted", func() bool {
			_, ok := get[service.Routes](r, service.KindRoutes.Name, "hello")
			return !ok && r.recordCount("hello") == 0
		})
	})
}

func TestDelete_KeepsConcurrentDeploy(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		erased := 0
		p := &faultStore{}
		p.hook = func(_ int, a store.Transaction) {
			if len(a.Writes) > 50 && a.OnlyDeletes() {
				if erased++; erased == 2 { // the history is being erased
					r.deploy("hello", "two")
				}
			}
		}
		r.startKillable(p)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		for i := range 500 {
			r.put(store.Key{Kind: alert.KindEvent.Name, Name: fmt.Sprintf("hello.0%025d", i)}, 0, alert.Event{Service: "hello", Text: "padding"})
		}
		r.delete("hello")
		r.within(60*time.Second, "the newer generation is applied", func() bool {
			s := r.deploySaga("hello")
			return s.State == saga.Done && s.Generation == 3 && r.inconsistency("hello") == ""
		})
		d, ok := get[service.Desired](r, service.KindDesired.Name, "hello")
		if !ok || d.Deleted || d.Generation != 3 {
			t.Errorf("desired state = %+v, want generation 3", d)
		}
		if n := len(r.live("hello-00001")); n != 1 {
			t.Errorf("instances = %d, want 1", n)
		}
	})
}

func TestDeploy_RecordCountIsBounded(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "r0")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		for i := 1; i < 30; i++ {
			r.deploy("hello", fmt.Sprintf("r%d", i))
			r.awaitServing(10*time.Second, "hello", workload.RevisionName("hello", int32(i+1)))
			time.Sleep(12 * time.Second)
		}
		time.Sleep(time.Minute)
		stop()
		revs, sagas := list[service.Revision](r, service.KindRevision.Name, "hello"), list[saga.Record](r, service.KindSaga.Name, "hello")
		events := list[alert.Event](r, alert.KindEvent.Name, "hello")
		if len(revs) > 26 || len(sagas) > 26 || len(events) > 550 {
			t.Errorf("too many records: %d revisions, %d sagas, %d events", len(revs), len(sagas), len(events))
		}
		n := 0
		for _, h := range r.hosts.States() {
			n += len(h.Instances)
		}
		if n != 1 {
			t.Errorf("instances = %d, want 1", n)
		}
		routes, _ := get[service.Routes](r, service.KindRoutes.Name, "hello")
		if len(routes.Earlier) > 2 {
			t.Errorf("earlier plans = %d, want at most 2", len(routes.Earlier))
		}
	})
}
