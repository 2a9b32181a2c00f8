package scheduler

import (
	"cmp"
	"hash/fnv"
	"maps"
	"slices"
)

// Node is the ID and zone of a prober, or of an instance to be probed.
type Node struct{ ID, Zone string }

// Assignment lists the probers of one target: up to two, or none if all are at capacity.
type Assignment struct {
	Probers []string
	// crossZone is true if the probers are outside the target's zone.
	crossZone bool
}

func (a Assignment) equal(q Assignment) bool {
	return a.crossZone == q.crossZone && slices.Equal(a.Probers, q.Probers)
}

// MaxTargets is the capacity of one prober: 400 probes per second at a 5s interval.
const MaxTargets = 2000

// Assign gives each target up to two probers, preferably in its own zone. The result is keyed by
// target ID. capacity is the maximum number of targets per prober.
//
// It uses rendezvous hashing, so adding or removing a prober moves few targets.
func Assign(probers []Node, targets []Node, capacity int) map[string]Assignment {
	probers, targets = slices.Clone(probers), slices.Clone(targets)
	slices.SortFunc(probers, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	slices.SortFunc(targets, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) }) // oldest first, so that they keep their probers
	zones := map[string][]*candidate{}
	for _, l := range probers {
		zones[l.Zone] = append(zones[l.Zone], &candidate{name: l.ID, seed: hash(l.ID), capacity: capacity})
	}
	names := slices.Sorted(maps.Keys(zones))
	out := make(map[string]Assignment, len(targets))
	for _, s := range targets {
		for _, zone := range rotateFrom(names, s.Zone) { // fall back to the next zone by name
			if chosen := pickProbers(zones[zone], hash(s.ID)); len(chosen) > 0 {
				out[s.ID] = Assignment{chosen, zone != s.Zone}
				break
			}
		}
	}
	return out
}

// candidate is a prober to which targets can be assigned.
type candidate struct {
	name     string
	seed     uint64 // hash of the name
	capacity int    // how many more targets it can take
}

// rotateFrom rotates the sorted names so that they begin at start, or at the next greater name.
func rotateFrom(names []string, start string) []string {
	at, _ := slices.BinarySearch(names, start)
	return slices.Concat(names[at:], names[:at])
}

// pickProbers returns the two available candidates that rank highest for a target, or fewer if they
// are full. It reduces their capacity by one.
func pickProbers(candidates []*candidate, targetHash uint64) (names []string) {
	var first, second *candidate
	var high, next uint64
	for _, r := range candidates {
		switch x := mix(r.seed ^ targetHash); {
		case r.capacity == 0:
		case first == nil || x > high:
			first, second, high, next = r, first, x, high
		case second == nil || x > next:
			second, next = r, x
		}
	}
	for _, r := range []*candidate{first, second} {
		if r != nil {
			r.capacity--
			names = append(names, r.name)
		}
	}
	return names
}

func hash(text string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return mix(h.Sum64())
}

// mix is the splitmix64 finalizer.
func mix(x uint64) uint64 {
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	return x ^ x>>31
}
