package federation

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestPlan(t *testing.T) {
	type status = [2]int // healthy and admitted percentages
	full := status{100, 100}
	type entries = map[string]RegionSignal
	for _, c := range []struct {
		name       string
		eu, us, ap status
		maxSpill   int
		signal     entries
		want       string
	}{
		{"healthy", full, full, full, 100, nil, "eu 100 us 0 ap 0"},
		{"at the threshold", status{70, 100}, full, full, 100, nil, "eu 100 us 0 ap 0"},
		{"spill", status{35, 100}, full, full, 100, nil, "eu 50 us 50 ap 0"},
		{"spill is capped", status{0, 100}, full, full, 20, nil, "eu 80 us 20 ap 0"},
		{"first peer is unhealthy", status{0, 100}, status{35, 100}, full, 100, nil, "eu 0 us 50 ap 50"},
		{"evacuation ignores the cap", status{100, 0}, full, full, 20, nil, "eu 0 us 100 ap 0"},
		{"shift-back", status{100, 25}, full, full, 100, nil, "eu 25 us 75 ap 0"},
		{"shift-back of a peer", status{0, 100}, status{100, 10}, full, 100, nil, "eu 0 us 10 ap 90"},
		{"no peer can serve", status{100, 0}, status{0, 100}, status{100, 0}, 100, nil, "eu 100"},
		{"only an evacuated peer can serve", status{0, 100}, status{0, 100}, status{100, 0}, 100, nil, "eu 0 ap 100"},
		{"only a recovering peer can serve", status{0, 100}, status{100, 10}, status{0, 100}, 100, nil, "eu 0 us 100"},
		{"nothing can serve", status{0, 100}, status{0, 100}, status{0, 100}, 100, nil, "eu 100"},
		{"signal", full, full, full, 100, entries{"eu": {Off: true, OffSequence: 1}, "us": {Off: true, OffSequence: 2}}, "eu 0 ap 100"},
		{"signal on, shift-back begun", status{100, 10}, full, full, 100, entries{"eu": {OffSequence: 5}}, "eu 10 us 90 ap 0"},
		{"signal on, control plane down", full, full, full, 100, entries{"eu": {OffSequence: 6}}, "eu 0 us 100 ap 0"},
		{"routing control on, limited by the gateway", full, full, full, 100, entries{"eu": {OffSequence: 6, LimitPercent: 25}}, "eu 25 us 75 ap 0"},
		{"signal fails back before the shift-back", full, status{100, 0}, status{}, 100, entries{"us": {OffSequence: 4}, "eu": {Off: true, OffSequence: 7}}, "eu 0 us 100"},
		{"signal fails back during the shift-back", full, status{100, 10}, status{}, 100, entries{"us": {OffSequence: 4}, "eu": {Off: true, OffSequence: 7}}, "eu 0 us 100"},
		{"signal fails back to an unhealthy region", full, status{35, 10}, status{}, 100, entries{"us": {OffSequence: 4}, "eu": {Off: true, OffSequence: 7}}, "eu 50 us 50"},
		{"signal prefers a region that needs no shift-back", full, status{100, 0}, full, 100, entries{"us": {OffSequence: 4}, "eu": {Off: true, OffSequence: 7}}, "eu 0 ap 100"},
		{"signal reversed, control plane down", full, full, full, 100, entries{"eu": {OffSequence: 6}, "us": {Off: true, OffSequence: 8}}, "eu 100 ap 0"},
	} {
		f := view.Failover{MaxSpillPercent: c.maxSpill}
		for i, s := range []status{c.eu, c.us, c.ap} {
			name := []string{"eu", "us", "ap"}[i]
			f.Regions = append(f.Regions, view.RegionStatus{Name: name, HealthyPercent: s[0], AdmitPercent: s[1], SignalSequence: 5})
		}
		split := Plan(&f, Signal{Regions: c.signal})
		got := fmt.Sprintf("eu %.0f", 100*split.Local)
		for _, p := range split.Peers {
			got += fmt.Sprintf(" %s %.0f", p.Region, 100*p.Share)
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
