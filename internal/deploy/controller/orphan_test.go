package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// resetStore replaces the store with an empty one.
func (r *fixture) resetStore() {
	r.t.Helper()
	r.disk = memory.New(memory.Options{})
	r.store = r.disk.Open()
}

func TestOrphan_KeepsServingAndRaisesAlert(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		a.stop()
		r.resetStore()
		stop := r.forbidOutage("hello", "g1")
		b := r.start(options{})
		r.within(10*time.Second, "the alert is raised", func() bool {
			return b.hasAlert(condition.OrphanedService.Reason, "service", "hello", "gateways", "g1")
		})
		time.Sleep(10 * time.Minute) // long enough for unassigned instances to be stopped
		if len(r.live("hello-00001")) != 1 {
			t.Error("stopped an instance that a gateway routes to")
		}
		stop()
	})
}

// publishHostNames sets a service's host names, and waits until gateway g1 has them.
func (r *fixture) publishHostNames(name string, hosts ...string) {
	r.t.Helper()
	r.write(name, func(d *service.Desired) { d.HostNames = hosts })
	r.within(time.Minute, "the host names are published", func() bool {
		route, _ := r.gateways.Gateway("g1").Table().Route(name)
		return len(route.Hosts) > 0 && slices.Equal(slices.DeleteFunc(slices.Clone(route.Hosts), naming.IsLocalHost), hosts)
	})
}

func TestOrphan_CanBeDeleted(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.publishHostNames("hello", "shop.example")
		a.stop()
		r.resetStore()
		b := r.start(options{})
		r.within(10*time.Second, "the alert is raised", func() bool { return b.hasAlert(condition.OrphanedService.Reason, "service", "hello") })
		r.put(store.Key{Kind: service.KindReservation.Name, Name: "hello"}, 0, service.Reservation{Holder: "hello"})
		reserved := func() bool {
			_, found := get[service.Reservation](r, service.KindReservation.Name, "hello")
			return found
		}
		r.write("hello", func(d *service.Desired) { d.Deleted = true })
		r.within(time.Minute, "the gateways drop the route", func() bool {
			for _, g := range []string{"g1", "g2"} {
				if route, ok := r.gateways.Gateway(g).Table().Route("hello"); ok && !route.Deleted {
					return false
				}
			}
			return true
		})
		r.within(5*time.Minute, "the service and its routes are deleted", func() bool {
			_, routes := get[service.Routes](r, service.KindRoutes.Name, "hello")
			return r.recordCount("hello") == 0 && !routes && len(r.hosts.Running()) == 0 && len(b.Alerts()) == 0 && !reserved()
		})
	})
}

func TestNeedsOperator_ReportsRejectedRoute(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.gateways.Gateway("g2").RejectRoutes("hello", "not understood")
		r.deploy("hello", "two")
		r.within(20*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").FailedStep == "routes" })
		r.within(20*time.Second, "manual action is requested", func() bool { return strings.Contains(c.NeedsOperator("hello"), "gateway g2 rejected") })
		r.gateways.Gateway("g2").RejectRoutes("hello", "")
		r.awaitServing(3*time.Minute, "hello", "hello-00002")
		r.within(5*time.Second, "the problem is resolved", func() bool { return c.NeedsOperator("hello") == "" })
		one()
		two()
	})
}

func TestOrphan_ProcessesAreNotAdopted(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		a.stop()
		r.resetStore()
		r.start(options{})
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.awaitServing(20*time.Second, "hello", "hello-00002")
		for _, i := range r.live("hello-00002") {
			if i.Slot == "hello-00001.0" {
				t.Errorf("an old process serves: %+v", i)
			}
		}
		stop()
	})
}
