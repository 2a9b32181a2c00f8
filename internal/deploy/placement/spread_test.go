package placement

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// scanForHost chooses the host for one more slot of r by comparing all hosts.
func scanForHost(r service.Revision, cs *service.ClusterState) (best fleet.HostState, ok bool) {
	f, load := newHostFilter(r, cs), cs.AssignedSlots()
	zones, hosts := countSlots(r.Slots)
	for _, h := range cs.Hosts {
		if !h.Reachable() || f.rejection(h.Name, hosts[h.Name]) != "" {
			continue
		}
		if !ok || cmp.Or(f.penalty(h.Name)-f.penalty(best.Name), zones[h.Zone]-zones[best.Zone], hosts[h.Name]-hosts[best.Name],
			load[h.Name]-load[best.Name], cmp.Compare(h.Name, best.Name)) < 0 {
			best, ok = h, true
		}
	}
	return best, ok
}

// scanForSurplus returns the index of the next slot to remove by comparing all slots.
func scanForSurplus(slots []service.Slot, limits service.ZoneLimits) (best int) {
	zones, hosts := countSlots(slots)
	for i, s := range slots {
		b := slots[best]
		if cmp.Or(limits.Withheld(s.Zone)-limits.Withheld(b.Zone), zones[s.Zone]-zones[b.Zone], hosts[s.Host]-hosts[b.Host]) >= 0 {
			best = i
		}
	}
	return best
}

func TestSpread_MatchesFullScan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		upTo := func(n int, label string) int { return rapid.IntRange(0, n).Draw(t, label) }
		load := map[string]int{}
		cs := &service.ClusterState{
			Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{}, ZoneLimits: service.ZoneLimits{"z0": 50 * upTo(2, "admitted")},
		}
		servicetest.Fake(cs).OnAssignedSlots = func() map[string]int { return load }
		r := service.Revision{Name: "s-00001", Template: workload.Template{Resources: workload.Resources{MemoryBytes: 1}}}
		for i := range 1 + upTo(8, "hosts") {
			h := fleet.Host{Name: fmt.Sprint("h", i), Zone: fmt.Sprint("z", upTo(2, "zone"))}
			cs.Hosts[h.Name] = fleet.HostState{Host: h, Connected: upTo(4, "disconnected") < 4, MemoryBytes: int64(upTo(6, "memory"))}
			load[h.Name] = upTo(2, "load")
			for range upTo(3, "slots") {
				r.Slots = append(r.Slots, service.Slot{ID: fleet.SlotID(r.Name, r.NextIndex), Host: h.Name, Zone: h.Zone})
				r.NextIndex++
			}
		}
		n, want := upTo(40, "count"), r
		want.Slots = slices.Clone(r.Slots)
		for len(want.Slots) > n {
			i := scanForSurplus(want.Slots, cs.ZoneLimits)
			want.Leaving = append(want.Leaving, want.Slots[i])
			want.Slots = slices.Delete(want.Slots, i, i+1)
		}
		for h, ok := scanForHost(want, cs); ok && len(want.Slots) < n; h, ok = scanForHost(want, cs) {
			want.Slots = append(want.Slots, service.Slot{ID: fleet.SlotID(r.Name, want.NextIndex), Host: h.Name, Zone: h.Zone})
			want.NextIndex++
		}
		got, err := Grow(shrink(r, n, cs.ZoneLimits), n, cs)
		if !slices.Equal(got.Slots, want.Slots) || !slices.Equal(got.Leaving, want.Leaving) || (err == nil) != (len(want.Slots) == n) {
			t.Fatalf("slots = %v, leaving = %v, error = %v; want %v and %v", got.Slots, got.Leaving, err, want.Slots, want.Leaving)
		}
	})
}
