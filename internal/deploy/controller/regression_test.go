package controller_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// These tests reproduce failures seen in other deployment systems.

func TestDeploy_RepeatedFailuresDoNotLeak(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if runs(a, "good") {
				return hosttest.Behaviour{}
			}
			return hosttest.Behaviour{ExitAfter: 700 * time.Millisecond}
		})
		r.start(options{})
		r.deploy("hello", "good")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		for i := range 20 {
			r.write("hello", func(d *service.Desired) {
				d.Template.Command, d.Template.ReadyTimeout = []string{"bad", string(rune('a' + i))}, 5*time.Second
			})
			time.Sleep(50 * time.Second) // long enough for an attempt and a retry
			if n := len(r.hosts.Running()); n > 3 {
				t.Fatalf("after %d generations: processes = %d, want at most 3", i+1, n)
			}
		}
		r.within(2*time.Minute, "the earlier failed revisions are retired", func() bool {
			left := 0
			for _, rev := range list[service.Revision](r, service.KindRevision.Name, "hello") {
				if rev.State != service.RevisionRetired {
					left++
				}
			}
			return left <= 2 && len(r.hosts.Running()) <= 2
		})
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n > service.MaxRetiredRevisions+7 {
			t.Errorf("too many revisions: %d", n)
		}
		stop()
	})
}

func TestDeploy_WaitsForLaggingGateway(t *testing.T) {
	for _, lag := range []time.Duration{5 * time.Second, 15 * time.Second} {
		withCluster(t, 2, func(r *fixture) {
			r.start(options{})
			r.deploy("hello", "one")
			r.awaitServing(10*time.Second, "hello", "hello-00001")
			one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
			r.gateways.Gateway("g2").SetLag(lag)
			r.deploy("hello", "two")
			r.within(5*time.Second, "the routes are published", func() bool {
				s := r.deploySaga("hello")
				return s.Subject == "hello-00002" && s.Effects["published"] != ""
			})
			time.Sleep(lag - time.Second)
			if r.catalog("hello").Latest != "hello-00001" || len(r.live("hello-00001")) != 1 {
				t.Errorf("the deploy did not wait for a gateway with a lag of %s", lag)
			}
			r.awaitServing(10*time.Second, "hello", "hello-00002")
			r.within(time.Minute, "the old revision is collected", func() bool { return len(r.live("hello-00001")) == 0 })
			one()
			two()
		})
	}
}

func TestDeploy_KilledInstanceKeepsItsRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(5*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.hosts.Kill(r.live("hello-00001")[0].ID)
		r.within(time.Second, "the killed instance is replaced", func() bool { return len(r.live("hello-00001")) == 2 })
		if len(r.live("hello-00002")) != 2 || r.catalog("hello").Latest != "hello-00001" {
			t.Error("the instance was replaced by one of the new revision")
		}
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		stop()
	})
}

func TestDelete_ImmediateRecreationServes(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.delete("hello")
		r.deploy("hello", "two")
		r.within(2*time.Minute, "the recreated service serves", func() bool {
			c := r.catalog("hello")
			return c.ObservedGeneration == 3 && r.inconsistency("hello") == "" && r.revision(c.Latest).Template.Command[0] == "two"
		})
		if d := r.desired("hello"); d.Deleted || d.Generation != 3 {
			t.Errorf("the newer desired state was lost: %+v", d)
		}
	})
}

func TestDelete_RetrySparesRecreatedService(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.gateways.Gateway("g1").FailPersist(errors.New("no space left"))
		r.delete("hello")
		r.within(2*time.Minute, "the deletion waits for a retry", func() bool { return r.saga("hello", service.WorkDelete).State == saga.Waiting })
		r.gateways.Gateway("g1").FailPersist(nil)
		r.deploy("hello", "two")
		r.within(2*time.Minute, "the recreated service serves", func() bool { return r.catalog("hello").ObservedGeneration == 3 && r.inconsistency("hello") == "" })
		latest := r.catalog("hello").Latest
		stop := r.forbidOutage("hello", "g1")
		time.Sleep(15 * time.Minute) // longer than any backoff
		if d := r.desired("hello"); d.Generation != 3 || r.catalog("hello").Latest != latest || len(r.live(latest)) != 1 {
			t.Errorf("the recreated service was modified: %+v", d)
		}
		stop()
	})
}

// divergeCatalog points the catalog at hello-00001, which has no live instances, while hello-00002 is
// published and serving.
func divergeCatalog(r *fixture) {
	r.t.Helper()
	r.deploy("hello", "one")
	r.awaitServing(10*time.Second, "hello", "hello-00001")
	r.deploy("hello", "two")
	r.awaitServing(10*time.Second, "hello", "hello-00002")
	r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
		return hosttest.Behaviour{NeverListens: runs(a, "one")}
	})
	r.hosts.Kill(r.live("hello-00001")[0].ID)
	k := store.Key{Kind: service.KindCatalog.Name, Name: "hello"}
	doc, _ := r.store.Get(r.t.Context(), k)
	cat := r.catalog("hello")
	cat.Traffic[0].Revision, cat.Traffic[0].Group, cat.Latest = "hello-00001", "hello-00001", "hello-00002"
	// Use one commit so that no traffic saga starts between the writes.
	desiredKey := store.Key{Kind: service.KindDesired.Name, Name: "hello"}
	stored, _ := r.store.Get(r.t.Context(), desiredKey)
	var d service.Desired
	decode(r.t, stored, &d)
	d.Generation++
	d.Traffic = []service.Target{{Revision: "hello-00001", Percent: 100}}
	r.putAll(map[store.Key]versioned{desiredKey: {stored.Version, d}, k: {doc.Version, cat}})
}

func TestRepair_KeepsRoutesIfCatalogRevisionIsDown(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{warm: time.Hour})
		divergeCatalog(r)
		stop := r.forbidOutage("hello", "g1")
		r.within(10*time.Second, "manual action is requested", func() bool { return strings.Contains(c.NeedsOperator("hello"), "has no live instances") })
		time.Sleep(time.Minute)
		if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); route.Splits[0].Revision != "hello-00002" || len(r.live("hello-00002")) != 1 {
			t.Error("the serving revision lost its routes or instances")
		}
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		stop()
	})
}
