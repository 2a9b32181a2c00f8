package assemble

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// ZoneLimits holds the percentage of its usual traffic that each evacuated zone may receive, from 0 to
// 99. It is immutable.
type ZoneLimits map[string]int

func (z ZoneLimits) percent(zone string) int {
	if p, limited := z[zone]; limited {
		return p
	}
	return 100
}

// instanceLimits holds each instance's percentage of its usual traffic. It is nil if none is limited.
type instanceLimits []int

// forInstances applies the zones' limits to a service. An instance that serves several request groups is
// limited only if all of them allow it.
//
// An evacuation is a preference, so an instance that is known to be healthy is exempt if no less limited
// zone has such an instance. One that merely has no verdict against it is exempt only if nothing would
// serve there. The fraction guard cannot exempt an unhealthy one, unless the group runs nowhere else.
func (z ZoneLimits) forInstances(groups []requestGroup, instances []Instance, mode policy.GuardMode) instanceLimits {
	if len(z) == 0 || !slices.ContainsFunc(instances, func(inst Instance) bool { return z.percent(inst.Zone) < 100 }) {
		return nil
	}
	limits := make(instanceLimits, len(instances))
	for _, group := range groups {
		indexes := indexesForRevisions(instances, group.revisions)
		var healthy, serving, running int // the highest percentage of a zone that has such an instance
		for _, i := range indexes {
			inst := &instances[i]
			p, inRotation := z.percent(inst.Zone), inst.Verdict.InRotation()
			if inst.countsForGuard() && inRotation && (p == 100 || !inst.Unconfirmed) {
				healthy = max(healthy, p)
			}
			if inst.countsForGuard() && (inRotation || mode != policy.HonorVerdicts) || inst.AwaitsProbe && inst.available() {
				serving = max(serving, p)
			}
			if !inst.Removed && !inst.Standby {
				running = max(running, p)
			}
		}
		for _, i := range indexes {
			inst, best := &instances[i], healthy
			if !inst.Verdict.InRotation() {
				best = running
			} else if inst.Unconfirmed {
				best = serving
			}
			if p := z.percent(inst.Zone); p < best {
				limits[i] = max(limits[i], p)
			} else {
				limits[i] = 100
			}
		}
	}
	return limits
}

// withoutEvacuated removes the instances that may receive nothing from indexes, so that the fraction
// guard neither counts nor restores them. It gives them weight 0.
func (l instanceLimits) withoutEvacuated(indexes []int32, instances []Instance, weights []int) []int32 {
	if l == nil {
		return indexes
	}
	return slices.DeleteFunc(indexes, func(i int32) bool {
		if inst := &instances[i]; l[i] == 0 && (inst.ejected() || inst.countsForGuard()) {
			weights[i] = 0
		}
		return l[i] == 0
	})
}

// apply lowers the weights of the endpoints in limited zones, and marks them.
func (l instanceLimits) apply(groups []requestGroup, instances []Instance, weights []int, endpoints []view.Endpoint) {
	endpointIndex, next := make([]int, len(weights)), 0
	for i, w := range weights {
		if endpointIndex[i] = next; w != notInView {
			next++
		}
	}
	for _, group := range groups {
		indexes := slices.DeleteFunc(indexesForRevisions(instances, group.revisions), func(i int32) bool { return weights[i] == notInView })
		factors := l.factors(indexes, instances, weights)
		for _, i := range indexes {
			switch e := &endpoints[endpointIndex[i]]; {
			case l[i] == 0 && !e.IsForbidden():
				e.RemovalReason = view.RemovedByEvacuation
			case l[i] < 100 && e.Weight > 0:
				e.Weight, e.Capped = min(e.Weight, max(1, int(float64(weights[i])*factors[e.Zone]+1e-9))), true
			}
		}
	}
}

// factors returns the multiplier for the weights in each limited zone of one request group.
//
// A zone's share is its percentage of its usual share. Zone preference keeps all of a client's requests
// in a zone of at least the mean weight, so a larger zone counts as one of that weight. Otherwise its
// own clients could return to it all at once.
func (l instanceLimits) factors(indexes []int32, instances []Instance, weights []int) map[string]float64 {
	var total, unlimited float64
	zones, limited, percents := map[string]bool{}, map[string]float64{}, map[string]int{}
	for _, i := range indexes {
		zone, w := instances[i].Zone, float64(weights[i])
		if w == 0 {
			continue
		}
		if total, zones[zone] = total+w, true; l[i] == 100 {
			unlimited += w
		} else {
			limited[zone], percents[zone] = limited[zone]+w, l[i]
		}
	}
	shares, rest := map[string]float64{}, 1.0
	for _, zone := range slices.Sorted(maps.Keys(limited)) { // a fixed order gives repeatable rounding
		shares[zone] = float64(percents[zone]) / 100 * min(limited[zone]/total, 1/float64(len(zones)))
		rest -= shares[zone]
	}
	factors := map[string]float64{}
	for zone, share := range shares {
		factors[zone] = share / rest * unlimited / limited[zone]
	}
	return factors
}
