package api

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

func TestSelectInstances_LeastHealthyFirst(t *testing.T) {
	t.Parallel()
	all := []engine.InstanceStatus{
		newInstanceStatus("gone", view.Ineligible, eligibility.Exited, 0),
		newInstanceStatus("standby", view.Eligible, eligibility.Serving, 0),
		newInstanceStatus("good", view.Eligible, eligibility.Serving, 1000),
		newInstanceStatus("weak", view.Degraded, eligibility.Slow, 400),
		newInstanceStatus("bad", view.Ineligible, eligibility.FailingProbes, 0),
	}
	all[0].Gone, all[0].Zone, all[2].Slot = true, "b", "web-00001-7"
	for _, tc := range []struct {
		search string
		limit  int
		want   string
	}{
		{"", 0, "[gone standby good weak bad] 0"},
		{"", 9, "[bad weak good standby gone] 0"},
		{"", 2, "[bad weak] 3"},
		{"ineligible", 1, "[bad] 1"},
		{"slow", 0, "[weak] 0"},
		{"00001-7", 0, "[good] 0"},
		{"b", 0, "[gone] 0"}, // a zone, although other fields contain the letter
	} {
		selected, omitted := selectInstances(all, tc.search, tc.limit)
		if got := fmt.Sprint(wire.MapSlice(selected, func(s *engine.InstanceStatus) string { return s.ID }), omitted); got != tc.want {
			t.Errorf("search %q, limit %d: %s, want %s", tc.search, tc.limit, got, tc.want)
		}
	}
	if zones := countByZone(all); len(zones) != 1 || fmt.Sprint(zones[0].GetVerdicts()) != "map[degraded:1 eligible:2 ineligible:1]" {
		t.Errorf("zones = %v", zones)
	}
}

func TestServiceListCache_IsSharedForALimitedTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var cache serviceListCache
		computed := 0
		get := func() *fairleadv1.ListServicesResponse {
			list, _ := cache.get(func() ([]*fairleadv1.ServiceSummary, error) {
				computed++
				time.Sleep(time.Second)
				return []*fairleadv1.ServiceSummary{{Service: "a"}, {Service: "b"}}, nil
			})
			return list
		}
		filtered := get().GetServices()
		filtered[0] = filtered[1] // as for a user who may see only b
		time.Sleep(maxListAge - 2*time.Second)
		if list := get(); computed != 1 || list.GetServices()[0].GetService() != "a" || list.GetAge().AsDuration() != maxListAge-time.Second {
			t.Errorf("after %d computations: %v", computed, list)
		}
		time.Sleep(time.Second)
		if get(); computed != 2 {
			t.Error("an expired list was reused")
		}
	})
}
