package scheduler

import (
	"fmt"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

// drawFleet draws probers and targets in some zones.
func drawFleet(t *rapid.T) (lookers []Node, spots []Node) {
	zone := rapid.SampledFrom([]string{"a", "b", "c", "d"})
	for i := range rapid.IntRange(0, 12).Draw(t, "probers") {
		lookers = append(lookers, Node{fmt.Sprint("p", i), zone.Draw(t, "its zone")})
	}
	for i := range rapid.IntRange(0, 60).Draw(t, "targets") {
		spots = append(spots, Node{fmt.Sprint("i", i), zone.Draw(t, "its zone")})
	}
	return lookers, spots
}

func in(zone string, lookers []Node) (names []string) {
	for _, l := range lookers {
		if l.Zone == zone {
			names = append(names, l.ID)
		}
	}
	return names
}

func TestTwoProbersOfItsZoneLookAtEachTargetWhereThereAreTwo(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lookers, spots := drawFleet(t)
		picks := Assign(lookers, spots, MaxTargets)
		for _, s := range spots {
			p, own := picks[s.ID], in(s.Zone, lookers)
			if len(own) > 0 {
				if p.borrowed || len(p.Probers) != min(2, len(own)) || !slices.Contains(own, p.Probers[0]) || !slices.Contains(own, p.Probers[len(p.Probers)-1]) {
					t.Fatalf("%s of zone %s, which has %v, is looked at by %+v", s.ID, s.Zone, own, p)
				}
			} else if len(lookers) > 0 && (!p.borrowed || len(p.Probers) == 0) {
				t.Fatalf("%s of zone %s, which has none, is looked at by %+v", s.ID, s.Zone, p)
			}
			if len(p.Probers) == 2 && p.Probers[0] == p.Probers[1] {
				t.Fatalf("%s is looked at by %s twice", s.ID, p.Probers[0])
			}
		}
	})
}

func TestAZoneWithoutAProberBorrowsFromTheNext(t *testing.T) {
	lookers := []Node{{"a1", "a"}, {"a2", "a"}, {"c1", "c"}, {"c2", "c"}, {"c3", "c"}, {"e1", "e"}}
	for zone, from := range map[string]string{"b": "c", "d": "e", "f": "a", "z": "a"} {
		p := Assign(lookers, []Node{{"i", zone}}, MaxTargets)["i"]
		own := in(from, lookers)
		if !p.borrowed || len(p.Probers) != min(2, len(own)) || !slices.Contains(own, p.Probers[0]) {
			t.Errorf("zone %s gets %+v, want probers of %s", zone, p, from)
		}
	}
}

func TestAProberThatComesOrGoesMovesItsOwnTargetsOnly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lookers, spots := drawFleet(t)
		if len(lookers) == 0 {
			return
		}
		lost := rapid.SampledFrom(lookers).Draw(t, "lost")
		with := Assign(lookers, spots, MaxTargets)
		without := Assign(slices.DeleteFunc(slices.Clone(lookers), func(l Node) bool { return l == lost }), spots, MaxTargets)
		for _, s := range spots {
			if slices.Contains(with[s.ID].Probers, lost.ID) || with[s.ID].borrowed || without[s.ID].borrowed {
				continue // borrowed targets follow the ring
			}
			if d := cmp.Diff(with[s.ID].Probers, without[s.ID].Probers); d != "" {
				t.Fatalf("%s was not looked at by %s, and is moved:\n%s", s.ID, lost.ID, d)
			}
		}
	})
}

func TestNoProberIsAssignedMoreThanItsShare(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lookers, spots := drawFleet(t)
		most := rapid.IntRange(1, 10).Draw(t, "share")
		load, places := map[string]int{}, 0
		for _, p := range Assign(lookers, spots, most) {
			places += len(p.Probers)
			for _, name := range p.Probers {
				if load[name]++; load[name] > most {
					t.Fatalf("%s looks at more than %d", name, most)
				}
			}
		}
		if room := most * len(lookers); places < min(room, len(spots)) {
			t.Fatalf("%d of %d targets are looked at, though there is room for %d looks", places, len(spots), room)
		}
	})
}

func TestTheSameProbersAndTargetsGiveTheSameAssignmentInAnyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		lookers, spots := drawFleet(t)
		most := rapid.IntRange(1, 40).Draw(t, "share")
		shuffled := Assign(rapid.Permutation(lookers).Draw(t, "probers"), rapid.Permutation(spots).Draw(t, "targets"), most)
		if d := cmp.Diff(Assign(lookers, spots, most), shuffled, cmp.AllowUnexported(Pick{})); d != "" {
			t.Fatal(d)
		}
	})
}

func TestTargetsAreSpreadEvenly(t *testing.T) {
	var lookers []Node
	for i := range 10 {
		lookers = append(lookers, Node{fmt.Sprint("prober-", i), "a"})
	}
	var spots []Node
	for i := range 5000 {
		spots = append(spots, Node{fmt.Sprintf("01M8N67BYMY78NVWWS0H%06d", i), "a"})
	}
	load := map[string]int{}
	for _, p := range Assign(lookers, spots, MaxTargets) {
		for _, name := range p.Probers {
			load[name]++
		}
	}
	for name, n := range load {
		if n < 850 || n > 1150 { // a thousand each
			t.Errorf("%s looks at %d of 10000", name, n)
		}
	}
}
