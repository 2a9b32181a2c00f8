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

// MaxTargets is the capacity of one prober: 400 probes per second at a 5s interval.
const MaxTargets = 2000

// Assign gives each target up to two probers, preferably in its own zone. The result is keyed by
// target ID. capacity is the maximum number of targets per prober.
//
// It uses rendezvous hashing, so adding or removing a prober moves few targets.
func Assign(probers []Node, targets []Node, capacity int) map[string]Assignment {
	targets = slices.Clone(targets)
	slices.SortFunc(targets, compareNodes) // oldest first, so that they keep their probers
	p, out := newPicker(probers, capacity), make(map[string]Assignment, len(targets))
	for _, s := range targets {
		if a, _ := p.pick(s); len(a.Probers) > 0 {
			out[s.ID] = a
		}
	}
	return out
}

func compareNodes(a, b Node) int { return cmp.Compare(a.ID, b.ID) }

// picker assigns targets to a fixed set of probers, one at a time. The zero value has no probers.
type picker struct {
	zones map[string][]*candidate
	names []string // of the zones, sorted
}

func newPicker(probers []Node, capacity int) picker {
	zones := map[string][]*candidate{}
	for _, l := range slices.SortedFunc(slices.Values(probers), compareNodes) {
		zones[l.Zone] = append(zones[l.Zone], &candidate{name: l.ID, seed: hash(l.ID), capacity: capacity})
	}
	return picker{zones, slices.Sorted(maps.Keys(zones))}
}

// pick chooses a target's probers, and reserves their capacity until [Target.release].
func (p picker) pick(target Node) (a Assignment, reserved []*candidate) {
	first, _ := slices.BinarySearch(p.names, target.Zone)
	for i := range p.names { // fall back to the next zone by name
		zone := p.names[(first+i)%len(p.names)]
		if reserved = pickProbers(p.zones[zone], hash(target.ID)); len(reserved) > 0 {
			a.crossZone = zone != target.Zone
			break
		}
	}
	for _, c := range reserved {
		a.Probers = append(a.Probers, c.name)
	}
	return a, reserved
}

// hasRoom reports whether any prober can take another target.
func (p picker) hasRoom() bool {
	for _, candidates := range p.zones {
		if slices.ContainsFunc(candidates, func(c *candidate) bool { return c.capacity > 0 }) {
			return true
		}
	}
	return false
}

// candidate is a prober to which targets can be assigned.
type candidate struct {
	name     string
	seed     uint64 // hash of the name
	capacity int    // how many more targets it can take
}

// pickProbers returns the two available candidates that rank highest for a target, or fewer if they
// are full. It reduces their capacity by one.
func pickProbers(candidates []*candidate, targetHash uint64) (chosen []*candidate) {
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
			chosen = append(chosen, r)
		}
	}
	return chosen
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
