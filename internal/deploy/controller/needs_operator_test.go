package controller_test

import (
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func gauge(t *testing.T, reg *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("metric %s not found", name)
	return 0
}

// countEvents counts the service's events with the given kind and text prefix.
func (r *fixture) countEvents(name, kind, prefix string) int {
	n := 0
	for _, e := range list[alert.Event](r, alert.KindEvent.Name, name) {
		if e.Kind == kind && strings.HasPrefix(e.Text, prefix) {
			n++
		}
	}
	return n
}

func hasOperatorHint(r *fixture) bool {
	needs := r.catalog("hello").NeedsOperator
	return strings.Contains(needs, "has no live instances") && strings.Contains(needs, "fairlead traffic hello hello-00002=100")
}

func TestNeedsOperator_PersistsUntilResolved(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{warm: time.Hour})
		divergeCatalog(r)
		stop := r.forbidOutage("hello", "g1")
		r.within(10*time.Second, "the problem is recorded with a hint", func() bool { return hasOperatorHint(r) })
		time.Sleep(5 * time.Minute)
		if n := r.countEvents("hello", "needs-operator", "manual action required: "); n != 1 {
			t.Errorf("events = %d, want 1", n)
		}
		a.stop()
		// With stalled hosts, the next leader cannot determine which instances are live.
		r.hosts.Stall("a")
		r.hosts.Stall("b")
		reg := prometheus.NewRegistry()
		b := r.start(options{warm: time.Hour, edit: func(c *controller.Config) { c.Metrics = reg }})
		r.within(5*time.Second, "replica b is the leader", b.Leading)
		if !hasOperatorHint(r) {
			t.Fatal("the new leader cleared the problem")
		}
		r.hosts.Connect("a")
		r.hosts.Connect("b")
		r.within(5*time.Second, "the new leader reports the problem", func() bool {
			return hasOperatorHint(r) && b.NeedsOperator("hello") == r.catalog("hello").NeedsOperator && gauge(t, reg, "fairlead_control_needs_operator_services") == 1
		})
		r.traffic("hello", service.Target{Revision: "hello-00002", Percent: 100})
		r.awaitPrimary(5*time.Second, "hello", "hello-00002")
		r.within(5*time.Second, "the problem is resolved", func() bool {
			return r.catalog("hello").NeedsOperator == "" && b.NeedsOperator("hello") == "" &&
				r.countEvents("hello", "needs-operator", "resolved: ") == 1 && gauge(t, reg, "fairlead_control_needs_operator_services") == 0
		})
		stop()
	})
}

func TestNeedsOperator_ClearsWithItsCause(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: time.Hour})
		divergeCatalog(r)
		r.within(10*time.Second, "the problem is recorded with a hint", func() bool { return hasOperatorHint(r) })
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		for _, i := range r.hosts.Running() {
			if i.Revision == "hello-00001" {
				r.hosts.Kill(i.ID)
			}
		}
		r.within(10*time.Second, "the catalog's revision serves", func() bool {
			return r.catalog("hello").NeedsOperator == "" && r.inconsistency("hello") == "" && r.countEvents("hello", "needs-operator", "resolved: ") == 1
		})
	})
}
