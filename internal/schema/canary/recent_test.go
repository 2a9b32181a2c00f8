package canary

import (
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestMonitor_RecentCountsEachRequestOnce(t *testing.T) {
	var m Monitor
	for second := range uint64(2*recentSeconds + 1) {
		m.Add("old", Gateways, Counts{Requests: 1})
		m.Add("old", Gateways, Counts{Requests: 1, Route: "cart"})
		m.Add("new", Relayed, Counts{Requests: second, Errors: 1})
		m.AddBreakdown("new", "web", Counts{Requests: second, Errors: 1})
		m.Tick(view.SlowThreshold{})
	}
	got := m.Recent()
	if want := (Seconds{{601, 1}, {600, 1}}); len(got) != recentSeconds || !slices.Equal(got[:2], want) {
		t.Errorf("got %d seconds that begin with %v, want %v", len(got), got[:2], want)
	}
	if callers := m.Callers(); !slices.Equal(callers, []string{"web"}) {
		t.Errorf("callers = %q", callers)
	}
}
