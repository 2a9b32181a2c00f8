package health

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

func TestAlerts_NoShortageForTheOldSideOfAHandover(t *testing.T) {
	for target, want := range map[string]bool{"s-00001": true, "s-00002": false} {
		s := servicetest.SteadySnapshot()
		s.Routes.Value.Current = service.WithQueueing(routing.Route{Service: "s", Splits: []routing.Split{{Revision: target, Percent: 100}}})
		cs := servicetest.HealthyCluster(s)
		servicetest.Fake(cs).OnShortage = func(string) error { return placement.ErrNoCapacity }
		if got := slices.ContainsFunc(Alerts(s, cs), func(a condition.Alert) bool { return a.Reason == "PlacementBlocked" }); got != want {
			t.Errorf("requests wait for %s: PlacementBlocked = %v, want %v", target, got, want)
		}
	}
}

func TestAlerts_ReportCrashingInstances(t *testing.T) {
	for crashing, want := range [][]alert.Reason{nil, {"InstancesCrashing"}, {"NoHealthyInstances"}} {
		s := servicetest.SteadySnapshot()
		r := &s.Revisions[0].Value
		r.Slots = append(r.Slots, service.Slot{ID: "s-00001.1", Host: "b", Zone: "z2"})
		cs := servicetest.HealthyCluster(s)
		for _, slot := range r.Slots[:crashing] {
			i := &cs.Reports("s").BySlot[slot.ID][0]
			i.State, i.EarlyExits = fleet.InstanceExited, 10
		}
		var got []alert.Reason
		for _, a := range Alerts(s, cs) {
			got = append(got, a.Reason)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d of 2 instances crash: alerts = %v, want %v", crashing, got, want)
		}
	}
}
