package dispatch_test

import (
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/gateway/dispatch"
	"github.com/fairlead-platform/fairlead/view"
)

func TestOverride_NeverFailsOpen(t *testing.T) {
	q := benchQueue(2, 10)
	for _, inst := range q.Instances() {
		inst.Slot = "slot"
	}
	setView := func(e view.Endpoint) []dispatch.Command {
		return q.SetStatuses(dispatch.EndpointStatuses(&view.Service{Endpoints: []view.Endpoint{e}}, "", ""))
	}
	// The view does not list i001, which is the restarted process.
	setView(view.Endpoint{ID: "i000", RemovalReason: view.RemovedByOverride})
	q.Submit(&dispatch.Request{Deadline: time.Hour}, 0)
	q.FailOpen(time.Minute)
	q.SetStatuses(nil) // both are unlisted
	if q.Waiting() != 1 {
		t.Fatal("a request went to an overridden slot")
	}
	if setView(view.Endpoint{ID: "i001", Weight: 100}); q.Waiting() != 0 {
		t.Error("the slot gets no requests after the override has ended")
	}
}

func TestFailOpen_SkipsStandbyAndDeadEvacuatedInstances(t *testing.T) {
	q := benchQueue(2, 10)
	q.SetStatuses(dispatch.EndpointStatuses(&view.Service{Endpoints: []view.Endpoint{
		{ID: "i000", Verdict: view.Ineligible, RemovalReason: view.RemovedAsStandby},
		{ID: "i001", Verdict: view.Ineligible, RemovalReason: view.RemovedByEvacuation},
	}}, "", ""))
	q.Submit(&dispatch.Request{Deadline: time.Hour}, 0)
	if q.FailOpen(time.Minute); q.Waiting() != 1 {
		t.Error("the request was dispatched")
	}
}
