package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

func TestDeploy_WaitsForViewPublication(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &fakeCallers{}
		r.start(options{edit: func(c *controller.Config) { c.Callers = p }})
		p.setUnavailable(true)
		r.deploy("hello", "one")
		routed := func() bool {
			routes, ok := get[service.Routes](r, service.KindRoutes.Name, "hello")
			return ok && len(routes.Current.Splits) == 1
		}
		r.within(30*time.Second, "the routes are published", routed)
		time.Sleep(25 * time.Second)
		if c := r.catalog("hello"); c.Latest != "" || r.deploySaga("hello").State != saga.Running {
			t.Fatalf("the deploy finished before the view was published: %+v, %+v", c, r.deploySaga("hello"))
		}
		p.setUnavailable(false)
		r.within(time.Second, "the deploy finishes", func() bool { return r.catalog("hello").Latest == "hello-00001" })

		p.setUnavailable(true)
		r.deploy("hello", "two")
		r.within(time.Minute, "the deploy times out waiting for the view", func() bool {
			s := r.deploySaga("hello")
			return s.Subject == "hello-00002" && s.State == saga.Waiting && s.FailedStep == "routes" && strings.Contains(s.Error, "not updated with the new routes within 30s: discovery is still starting")
		})
		if problem := r.inconsistency("hello"); problem != "" || r.catalog("hello").Latest != "hello-00001" {
			t.Errorf("the deploy was not undone: %s, %+v", problem, r.catalog("hello"))
		}
	})
}
