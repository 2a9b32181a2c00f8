package service

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

func TestWhatAGatewayHeldBeforeItRefusedAnEntryStaysReached(t *testing.T) {
	s := steady()
	second(s, RevisionServing, "")
	old := routetable.Route{Service: "s", Splits: []routetable.Split{{Revision: "s-00002", Percent: 100, Group: "s-00002", Allowed: []string{"s-00002"}}}}
	s.Routes.Value.Earlier = []PublishedPlan{{Sequence: 5, Plan: old}}
	w := calm(s)
	if _, reached := s.Reachability(w).Revision("s-00002"); reached {
		t.Fatal("a gateway that serves the routes in force is said to hold earlier ones")
	}
	w.Gateways[0].State.Rejected = map[string]string{"s": "not understood"}
	if reason, reached := s.Reachability(w).Revision("s-00002"); !reached || reason != "gateway g1 may still route to it" {
		t.Errorf("%v %q", reached, reason)
	}
	if n := len(s.Publish(old, "", "", w).Earlier); n != 2 {
		t.Errorf("%d earlier plans are kept", n)
	}
}

func TestRequestsThatAreHeldReachNobody(t *testing.T) {
	s := steady()
	s.Routes.Value.Plan = WithQueueing(s.Routes.Value.Plan)
	if _, reached := s.Reachability(calm(s)).Revision("s-00001"); reached {
		t.Error("a revision of a held route is said to be reached")
	}
}

func TestASharedGroupIsNamedAfterItsServiceSoThatNoTwoServicesHaveOne(t *testing.T) {
	a := Revision{Name: "a-00001", Service: "a", Template: Template{Group: "workers"}}
	b := Revision{Name: "b-00001", Service: "b", Template: Template{Group: "workers"}}
	if a.RequestGroup() != "a.workers" || b.RequestGroup() != "b.workers" {
		t.Errorf("%s, %s", a.RequestGroup(), b.RequestGroup())
	}
	a.Template.Group = ""
	if a.RequestGroup() != "a-00001" {
		t.Errorf("its own group is %s", a.RequestGroup())
	}
}
