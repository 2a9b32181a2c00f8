package service_test

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestReachability_RejectedRouteKeepsOldRevision(t *testing.T) {
	s := servicetest.SteadySnapshot()
	servicetest.AddSecondRevision(s, service.RevisionServing, "")
	old := routing.Route{Service: "s", Splits: []routing.Split{{Revision: "s-00002", Percent: 100, Group: "s-00002", Allowed: []string{"s-00002"}}}}
	s.Routes.Value.Earlier = []service.PublishedRoute{{Sequence: 5, Route: old}}
	w := servicetest.HealthyCluster(s)
	if _, reached := s.Routing().Reachability(w).MayRouteToRevision("s-00002"); reached {
		t.Fatal("the old revision is reachable through an up-to-date gateway")
	}
	w.Gateways[0].State.Rejected = map[string]string{"s": "invalid route"}
	if reason, reached := s.Routing().Reachability(w).MayRouteToRevision("s-00002"); !reached || reason != "gateway g1 may still route to it" {
		t.Errorf("%v %q", reached, reason)
	}
	if n := len(s.Routing().NextRoutesRecord(old, "", "", w).Earlier); n != 2 {
		t.Errorf("%d earlier plans retained, want 2", n)
	}
}

func TestReachability_IgnoresQueueingRoutes(t *testing.T) {
	s := servicetest.SteadySnapshot()
	s.Routes.Value.Current = service.WithQueueing(s.Routes.Value.Current)
	if _, reached := s.Routing().Reachability(servicetest.HealthyCluster(s)).MayRouteToRevision("s-00001"); reached {
		t.Error("the revision is reachable although its requests are queued")
	}
}

func TestRequestGroup_IsScopedToService(t *testing.T) {
	a := service.Revision{Name: "a-00001", Service: "a", Template: workload.Template{Group: "workers"}}
	b := service.Revision{Name: "b-00001", Service: "b", Template: workload.Template{Group: "workers"}}
	if a.RequestGroup() != "a.workers" || b.RequestGroup() != "b.workers" {
		t.Errorf("%s, %s", a.RequestGroup(), b.RequestGroup())
	}
	a.Template.Group = ""
	if a.RequestGroup() != "a-00001" {
		t.Errorf("default group = %s, want the revision name", a.RequestGroup())
	}
}
