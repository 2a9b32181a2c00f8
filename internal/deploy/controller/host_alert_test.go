package controller_test

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
)

func TestHostAlert_LastsUntilHostReturnsOrIsRetired(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var metrics *prometheus.Registry
		start := func() *replica {
			metrics = prometheus.NewRegistry()
			return r.start(options{edit: func(c *controller.Config) { c.Metrics = metrics }})
		}
		c := start()
		expect := func(when string, want int) {
			r.t.Helper()
			for range 10 {
				time.Sleep(15 * time.Second)
				if alerts := c.Alerts(); len(alerts) != want {
					r.t.Fatalf("%s: alerts = %q, want %d", when, alerts, want)
				}
				if got := gauge(r.t, metrics, "fairlead_control_unreachable_hosts"); int(got) != want {
					r.t.Fatalf("%s: metric = %v, want %d", when, got, want)
				}
			}
		}
		expect("at first", 0)
		for _, host := range []string{"a", "b"} {
			r.admit(c, host)
			r.hosts.Disconnect(host)
		}
		expect("both disconnected", 2)

		c.stop()
		r.hosts.Forget("a")
		r.hosts.Forget("b")
		c = start()
		expect("after a restart", 2)

		r.hosts.Connect("a")
		expect("one returned", 1)
		if err := c.RetireHost(r.t.Context(), "b"); err != nil {
			r.t.Fatal(err)
		}
		expect("the other retired", 0)
	})
}
