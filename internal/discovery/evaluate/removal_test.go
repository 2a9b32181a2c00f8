package evaluate

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPublish_RemovalReasonsAndAttributes(t *testing.T) {
	p := newPipeline(10, "a")
	p.run(60, good)
	before := p.Publish("s", true).View
	rows := p.records()
	rows[0].Gone, rows[1].Terminating = true, true
	p.SetInstance(rows[0], nil)
	p.ApplyExit(rows[0].NumericID)
	p.SetInstance(rows[1], nil)
	p.SetOperatorEjected(rows[2].NumericID, true)
	p.SetAttributes("s", view.Attributes{Protocol: view.GRPC, Labels: map[string]string{"a": "b"}})
	for range 10 {
		p.probeAll(func(x registry.Instance) eligibility.ProbeResult {
			if x.ID == rows[3].ID {
				return eligibility.Refused
			}
			return good(x)
		})
		p.tick()
	}
	after := p.Publish("s", true).View
	want := []view.Removal{{ID: rows[0].ID, Reason: view.RemovedBySource}, {ID: rows[1].ID, Reason: view.RemovedByPlan}}
	if !slices.Equal(after.Removed, want) {
		t.Errorf("removed = %v, want %v", after.Removed, want)
	}
	for i, want := range []view.RemovalReason{view.RemovedByOverride, view.RemovedByHealth, 0} {
		if e := after.Endpoints[i]; e.RemovalReason != want {
			t.Errorf("%+v: want reason %q", e, want)
		}
	}
	for _, base := range []*view.Service{nil, before} {
		got, err := viewdiff.Apply(base, viewdiff.NewChange(base, after))
		if err != nil || got.Protocol != view.GRPC || got.Labels["a"] != "b" {
			t.Errorf("applied %+v, %v", got, err)
		}
	}
}
