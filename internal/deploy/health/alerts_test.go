package health

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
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
