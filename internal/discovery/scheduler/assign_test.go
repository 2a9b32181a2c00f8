package scheduler

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

// drawFleet draws probers and targets in some zones.
func drawFleet(t *rapid.T) (probers []Node, targets []Node) {
	zone := rapid.SampledFrom([]string{"a", "b", "c", "d"})
	for i := range rapid.IntRange(0, 12).Draw(t, "probers") {
		probers = append(probers, Node{fmt.Sprint("p", i), zone.Draw(t, "zone")})
	}
	for i := range rapid.IntRange(0, 60).Draw(t, "targets") {
		targets = append(targets, Node{fmt.Sprint("i", i), zone.Draw(t, "zone")})
	}
	return probers, targets
}

func probersInZone(zone string, probers []Node) (names []string) {
	for _, l := range probers {
		if l.Zone == zone {
			names = append(names, l.ID)
		}
	}
	return names
}

func TestAssign_PrefersTwoLocalProbers(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		probers, targets := drawFleet(t)
		picks := Assign(probers, targets, MaxTargets)
		for _, s := range targets {
			p, own := picks[s.ID], probersInZone(s.Zone, probers)
			if len(own) > 0 {
				if p.crossZone || len(p.Probers) != min(2, len(own)) || !slices.Contains(own, p.Probers[0]) || !slices.Contains(own, p.Probers[len(p.Probers)-1]) {
					t.Fatalf("%s in zone %s with probers %v: assigned %+v, want local probers", s.ID, s.Zone, own, p)
				}
			} else if len(probers) > 0 && (!p.crossZone || len(p.Probers) == 0) {
				t.Fatalf("%s in zone %s without probers: assigned %+v, want cross-zone probers", s.ID, s.Zone, p)
			}
			if len(p.Probers) == 2 && p.Probers[0] == p.Probers[1] {
				t.Fatalf("%s is assigned to %s twice", s.ID, p.Probers[0])
			}
		}
	})
}

func TestAssign_FallsBackToNextZone(t *testing.T) {
	probers := []Node{{"a1", "a"}, {"a2", "a"}, {"c1", "c"}, {"c2", "c"}, {"c3", "c"}, {"e1", "e"}}
	for zone, from := range map[string]string{"b": "c", "d": "e", "f": "a", "z": "a"} {
		p := Assign(probers, []Node{{"i", zone}}, MaxTargets)["i"]
		own := probersInZone(from, probers)
		if !p.crossZone || len(p.Probers) != min(2, len(own)) || !slices.Contains(own, p.Probers[0]) {
			t.Errorf("zone %s gets %+v, want probers of %s", zone, p, from)
		}
	}
}

func TestAssign_ProberChangeMovesOnlyItsTargets(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		probers, targets := drawFleet(t)
		if len(probers) == 0 {
			return
		}
		lost := rapid.SampledFrom(probers).Draw(t, "lost")
		with := Assign(probers, targets, MaxTargets)
		without := Assign(slices.DeleteFunc(slices.Clone(probers), func(l Node) bool { return l == lost }), targets, MaxTargets)
		for _, s := range targets {
			if slices.Contains(with[s.ID].Probers, lost.ID) || with[s.ID].crossZone || without[s.ID].crossZone {
				continue // cross-zone targets may move to another zone
			}
			if d := cmp.Diff(with[s.ID].Probers, without[s.ID].Probers); d != "" {
				t.Fatalf("%s moved although it was not assigned to %s:\n%s", s.ID, lost.ID, d)
			}
		}
	})
}

func TestAssign_RespectsCapacity(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		probers, targets := drawFleet(t)
		capacity := rapid.IntRange(1, 10).Draw(t, "capacity")
		load, assigned := map[string]int{}, 0
		for _, p := range Assign(probers, targets, capacity) {
			assigned += len(p.Probers)
			for _, name := range p.Probers {
				if load[name]++; load[name] > capacity {
					t.Fatalf("%s has more than %d targets", name, capacity)
				}
			}
		}
		if totalCapacity := capacity * len(probers); assigned < min(totalCapacity, len(targets)) {
			t.Fatalf("only %d assignments for %d targets with capacity %d", assigned, len(targets), totalCapacity)
		}
	})
}

func TestAssign_IgnoresInputOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		probers, targets := drawFleet(t)
		capacity := rapid.IntRange(1, 40).Draw(t, "capacity")
		shuffled := Assign(rapid.Permutation(probers).Draw(t, "probers"), rapid.Permutation(targets).Draw(t, "targets"), capacity)
		if d := cmp.Diff(Assign(probers, targets, capacity), shuffled, cmp.AllowUnexported(Assignment{})); d != "" {
			t.Fatal(d)
		}
	})
}

func TestAssign_SpreadsEvenly(t *testing.T) {
	var probers []Node
	for i := range 10 {
		probers = append(probers, Node{fmt.Sprint("prober-", i), "a"})
	}
	var targets []Node
	for i := range 5000 {
		targets = append(targets, Node{fmt.Sprintf("01M8N67BYMY78NVWWS0H%06d", i), "a"})
	}
	load := map[string]int{}
	for _, p := range Assign(probers, targets, MaxTargets) {
		for _, name := range p.Probers {
			load[name]++
		}
	}
	for name, n := range load {
		if n < 850 || n > 1150 {
			t.Errorf("%s has %d targets, want about 1000", name, n)
		}
	}
}
