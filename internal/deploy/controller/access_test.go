package controller_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// deployWithVisibility requests a release of hello as the API does.
func (r *fixture) deployWithVisibility(release string, clusterLocal bool) {
	r.t.Helper()
	r.update("hello", func(d service.Desired) (service.Desired, error) {
		edit := service.DeployEdit{Template: workload.Template{Command: []string{release}}, Visibility: service.StatedVisibility(clusterLocal, true)}
		return service.Deploy(&d, "hello", edit, r.catalog("hello"), list[service.Revision](r, service.KindRevision.Name, "hello"))
	})
}

func (r *fixture) awaitVisibility(want routing.Visibility) {
	r.t.Helper()
	r.within(time.Second, "the route is "+want.String(), func() bool {
		route, ok := r.gateways.Gateway("g1").Table().Route("hello")
		return ok && route.Visibility == want
	})
}

// staysPrivate lets two minutes pass, and fails if the gateway has a public route meanwhile.
func (r *fixture) staysPrivate(during string) {
	r.t.Helper()
	for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if route, ok := r.gateways.Gateway("g1").Table().Route("hello"); ok && route.Visibility == routing.Public {
			r.t.Fatalf("the route became public during %s", during)
		}
	}
}

func TestVisibility_OnlySuccessfulDeployMakesServicePublic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		leader := r.start(options{})
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "bad") || runs(a, "worse")}
		})
		r.write("hello", func(d *service.Desired) { d.ClusterLocal = true })
		r.staysPrivate("the first deploy")
		r.deployWithVisibility("two", false)
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.awaitVisibility(routing.Public)

		r.deployWithVisibility("bad", true)
		r.awaitVisibility(routing.Internal)
		r.staysPrivate("a failing private deploy")
		r.deployWithVisibility("worse", false)
		r.staysPrivate("a failing public deploy")
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.staysPrivate("an abort")
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.staysPrivate("a rollback")
		leader.stop()
		r.start(options{})
		r.staysPrivate("a leader change")

		r.deployWithVisibility("run", false)
		r.awaitVisibility(routing.Public)
		r.awaitServing(10*time.Second, "hello", "hello-00001")
	})
}

func TestVisibility_RestrictedServiceNeedsExposure(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.putRaw(store.Key{Kind: policy.Kind.Name, Name: "hello"}, 0, []byte(`{"allowedCallers": ["caller/a"]}`))
		r.deploy("hello", "one")
		r.staysPrivate("the first deploy")
		r.awaitVisibility(routing.Hidden)
		r.put(store.Key{Kind: policy.KindExposure.Name, Name: "hello"}, 0, policy.Exposure{Service: "hello", ClusterLocal: true})
		r.awaitVisibility(routing.Internal)

		r.write("hello", func(d *service.Desired) { d.Deleted = true })
		r.staysPrivate("the deletion")
		if _, found := get[policy.Exposure](r, policy.KindExposure.Name, "hello"); found {
			t.Error("the exposure outlived its service")
		}
	})
}

func TestViewAttributes_Application(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		leader := r.start(options{})
		expect := func(name, want string) {
			t.Helper()
			if got := leader.State().ViewAttributes(name, view.Attributes{}, routing.GatewayListeners{}).Application; got != want {
				t.Errorf("%s is published in application %q, want %q", name, got, want)
			}
		}
		r.write("shop-db", func(d *service.Desired) { d.Template.Application = "shop" })
		r.write("shop-payments", func(d *service.Desired) { d.Labels = map[string]string{"application": "shop"} })
		r.awaitServing(10*time.Second, "shop-db", "shop-db-00001")
		r.awaitServing(10*time.Second, "shop-payments", "shop-payments-00001")
		expect("shop-db", "shop")
		expect("shop-payments", "")
		expect("shop-vacant", "")

		// The first revision stays routed, because the second never starts.
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{NeverListens: true} })
		changed := leader.State().RoutesChanged()
		r.write("shop-db", func(d *service.Desired) { d.Template.Application = "" })
		select {
		case <-changed:
		case <-time.After(time.Second):
			t.Error("leaving the application was not announced")
		}
		expect("shop-db", "")
	})
}
