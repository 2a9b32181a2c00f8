package service

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestReachability_RejectedRouteKeepsOldRevision(t *testing.T) {
	s := steadySnapshot()
	addSecondRevision(s, RevisionServing, "")
	old := routing.Route{Service: "s", Splits: []routing.Split{{Revision: "s-00002", Percent: 100, Group: "s-00002", Allowed: []string{"s-00002"}}}}
	s.Routes.Value.Earlier = []PublishedRoute{{Sequence: 5, Route: old}}
	w := healthyCluster(s)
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
	s := steadySnapshot()
	s.Routes.Value.Current = WithQueueing(s.Routes.Value.Current)
	if _, reached := s.Routing().Reachability(healthyCluster(s)).MayRouteToRevision("s-00001"); reached {
		t.Error("the revision is reachable although its requests are queued")
	}
}

func TestAlerts_NoShortageForTheOldSideOfAHandover(t *testing.T) {
	for target, want := range map[string]bool{"s-00001": true, "s-00002": false} {
		s := steadySnapshot()
		s.Routes.Value.Current = WithQueueing(routing.Route{Service: "s", Splits: []routing.Split{{Revision: target, Percent: 100}}})
		cs := healthyCluster(s)
		fake(cs).shortage = func(string) error { return ErrNoCapacity }
		if got := slices.ContainsFunc(s.Alerts(cs), func(a condition.Alert) bool { return a.Reason == "PlacementBlocked" }); got != want {
			t.Errorf("requests wait for %s: PlacementBlocked = %v, want %v", target, got, want)
		}
	}
}

func TestRequestGroup_IsScopedToService(t *testing.T) {
	a := Revision{Name: "a-00001", Service: "a", Template: workload.Template{Group: "workers"}}
	b := Revision{Name: "b-00001", Service: "b", Template: workload.Template{Group: "workers"}}
	if a.RequestGroup() != "a.workers" || b.RequestGroup() != "b.workers" {
		t.Errorf("%s, %s", a.RequestGroup(), b.RequestGroup())
	}
	a.Template.Group = ""
	if a.RequestGroup() != "a-00001" {
		t.Errorf("default group = %s, want the revision name", a.RequestGroup())
	}
}
