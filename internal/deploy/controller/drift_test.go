package controller_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// redirectTo returns a function that points a route at the revision.
func redirectTo(revision string) func(routing.Route) routing.Route {
	return func(r routing.Route) routing.Route {
		r.Splits = []routing.Split{{Revision: revision, Percent: 100, Group: revision, Allowed: []string{revision}}}
		return r
	}
}

func repairCount(t *testing.T, reg *prometheus.Registry, desc string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() != "fairlead_control_repairs_total" {
			continue
		}
		for _, m := range f.GetMetric() {
			if m.GetLabel()[0].GetValue() == desc {
				return m.GetCounter().GetValue()
			}
		}
	}
	return 0
}

func TestDrift_RepairedByNextPass(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		reg := prometheus.NewRegistry()
		r.start(options{edit: func(c *controller.Config) { c.Metrics = reg }})
		for _, name := range []string{"hello", "other"} {
			r.deploy(name, name)
			r.awaitServing(10*time.Second, name, name+"-00001")
		}
		g := r.gateways.Gateway("g2")
		g.CorruptRoute("hello", redirectTo("hello-00009"))
		if route, _ := g.Table().Route("hello"); route.Splits[0].Revision != "hello-00009" {
			t.Fatal("CorruptRoute did not change the route")
		}
		r.within(2100*time.Millisecond, "the next pass repairs the routes", func() bool { return r.inconsistency("hello") == "" })
		const wantEvent = "the routes on gateway g2 differed from the published table"
		r.within(time.Second, "the repair is counted and each service has an event", func() bool {
			return repairCount(t, reg, "gateway") == 1 && r.countEvents("hello", "repair", wantEvent) == 1 && r.countEvents("other", "repair", wantEvent) == 1
		})
		// Drift on disk is detected when the gateway reconnects.
		g.Stop()
		g.CorruptRoute("hello", redirectTo("hello-00009"))
		g.Start()
		r.within(2100*time.Millisecond, "the second repair is counted", func() bool { return r.inconsistency("hello") == "" && repairCount(t, reg, "gateway") == 2 })
		if r.countEvents("hello", "repair", wantEvent) != 1 {
			t.Error("want only one repair event per gateway per minute")
		}
		time.Sleep(time.Minute)
		if n := repairCount(t, reg, "gateway"); n != 2 {
			t.Errorf("repairs = %v, want 2", n)
		}
	})
}

func TestDrift_BlocksCollection(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		// The gateway routes to the old revision and applies updates slowly.
		g := r.gateways.Gateway("g1")
		g.SetLag(2 * time.Minute)
		g.CorruptRoute("hello", redirectTo("hello-00001"))
		time.Sleep(90 * time.Second)
		if len(r.live("hello-00001")) != 1 {
			t.Error("collected a revision that the gateway routes to")
		}
		if a := c.Alerts(); len(a) != 1 || !c.hasAlert(condition.GatewayRouteDrift.Reason, "gateway", "g1") {
			t.Errorf("alerts = %q, want only route drift on g1", a)
		}
		r.awaitServing(time.Minute, "hello", "hello-00002")
		g.SetLag(0)
		r.within(time.Minute, "the old revision is collected", func() bool {
			return len(r.live("hello-00001")) == 0 && len(c.Alerts()) == 0 && r.revision("hello-00001").State == service.RevisionRetired
		})
	})
}

func TestDrift_AlertCountsOccurrences(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		g := r.gateways.Gateway("g1")
		g.SetLag(5 * time.Second) // delays the repair
		for n := range 3 {
			g.CorruptRoute("hello", redirectTo("hello-00009"))
			r.within(3*time.Second, "the alert is raised", func() bool { return c.hasAlert(condition.GatewayRouteDrift.Reason, "gateway", "g1") })
			if !c.hasAlert(condition.GatewayRouteDrift.Reason, "count", fmt.Sprint(n+1)) {
				t.Errorf("want count %d, got alerts %q", n+1, c.Alerts())
			}
			r.within(20*time.Second, "the routes are repaired", func() bool { return r.inconsistency("hello") == "" && len(c.Alerts()) == 0 })
		}
	})
}
