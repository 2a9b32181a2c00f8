// Package assemble builds a service's view, the endpoint list that clients route by. It applies the
// fraction guard, which can keep unhealthy instances in rotation if too few are healthy.
package assemble

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Instance is the input from which an [Assembler] builds one endpoint of a view.
type Instance struct {
	view.Endpoint        // address, verdict, and weight before SlowStartFactor is applied
	SlowStartFactor int  // scales Weight while traffic to the instance ramps up; 1000 means 100%
	SlowStartDone   bool // traffic has finished ramping up
	EverReady       bool // the instance has been ready at least once
	Terminating     bool // the instance is shutting down
	Removed         bool // the instance's source no longer lists it
	Overridden      bool // an operator has taken the instance out of rotation
	Static          bool // the instance is a declared address
	// HalfOpen is set while it is tested after an ejection. SlowStartFactor then always applies.
	HalfOpen bool
	// Fails has the routes that the instance should lose, if the fraction guard allows it. The values are
	// [eligibility.RouteDecision.StaleSince].
	Fails map[string]int64
	eligibility.Standing
}

func (inst *Instance) endpointWithWeight(weight int) view.Endpoint {
	e := inst.Endpoint
	e.Weight = weight
	switch {
	case weight > 0:
		e.Capped = weight <= TrickleWeight && inst.SignalsAgainst > 1
	case inst.Overridden:
		e.RemovalReason = view.RemovedByOverride
	case inst.Standby:
		e.RemovalReason = view.RemovedAsStandby
	default:
		e.RemovalReason = view.RemovedByHealth
	}
	return e
}

// countsForGuard reports whether the fraction guard includes the instance in its total. An
// overridden or standby instance is not counted, so it neither trips the guard nor is restored by it.
func (inst *Instance) countsForGuard() bool {
	return (inst.EverReady || inst.Unproven) && !inst.Standby && inst.available()
}

// available reports whether anything but its health lets the instance receive traffic.
func (inst *Instance) available() bool {
	return !inst.Terminating && !inst.Removed && !inst.Overridden
}

// Result is a service's newly built view, with the health problems found while building it.
type Result struct {
	View view.Service
	// ActivatedGuards lists the zones whose fraction guard activated with this view.
	ActivatedGuards []view.ZoneStatus
	// NoneHealthy is true if the fraction guard counted some instances and none of them is healthy.
	NoneHealthy bool
	// Evacuating is true if some instance is in an evacuated zone.
	Evacuating bool
}

// Assembler builds the successive views of one service.
type Assembler struct {
	Policy policy.FractionGuard // an empty Mode means policy.ServeAll
	// NoRecoveryMargin resets the fraction guard as soon as enough instances are healthy.
	NoRecoveryMargin bool
	ZoneLimits       ZoneLimits
	// Buffer, if it has room, holds the endpoints of the next result.
	Buffer []view.Endpoint
	guards map[guardKey]guardState // fraction guard states as of the latest view
}

// guardKey identifies a fraction guard by request group and zone. zone is empty for the guard that
// covers all zones with fewer than minZoneSize instances.
type guardKey struct{ group, zone string }

// Assemble builds a service's view from its route and its instances, which must be sorted by ID. The
// version, epoch and digest of Result.View are left unset. It sets the instances' FailingRoutes.
func (a *Assembler) Assemble(r routing.Route, instances []Instance) Result {
	out := Result{View: view.Service{Name: r.Service, Deleted: r.Deleted}}
	weights := slices.Repeat([]int{notInView}, len(instances)) // per instance: published weight, or notInView
	states := map[guardKey]guardState{}
	counted, healthy := 0, 0
	groups := requestGroups(r)
	limits := a.ZoneLimits.forInstances(groups, instances, a.Policy.Mode)
	failsRoutes, sets := false, []zoneInstances(nil)
	for i := range instances {
		failsRoutes = failsRoutes || len(instances[i].Fails) > 0
	}
	for _, group := range groups {
		indexes := limits.withoutEvacuated(indexesForRevisions(instances, group.revisions), instances, weights)
		if group.replaced {
			listWithoutGuard(indexes, instances, weights)
			continue
		}
		if slices.ContainsFunc(indexes, func(i int32) bool { return instances[i].unreached() }) {
			indexes = a.withoutUnreached(group.name, indexes, instances, weights)
		}
		// Slow start applies only if some instance has finished it and can take the load.
		anyWarm := slices.ContainsFunc(indexes, func(i int32) bool {
			inst := &instances[i]
			return inst.countsForGuard() && inst.Verdict.InRotation() && inst.SlowStartDone
		})
		for _, set := range splitByZone(group.name, instances, indexes) {
			// The guard runs after all verdicts, so no scoring bug can bypass it.
			status := a.applyGuard(&set, instances, &out, states)
			for _, i := range set.indexes {
				if weights[i] == notInView && instances[i].ejected() {
					weights[i] = 0
				}
			}
			for _, i := range set.serving {
				weights[i] = instances[i].weight(anyWarm, status.DegradedConfidence)
			}
			counted, healthy = counted+status.Counted, healthy+status.InRotation
			out.View.Zones = append(out.View.Zones, status)
			if failsRoutes {
				sets = append(sets, set)
			}
		}
		serveUnprobed(indexes, instances, weights)
	}
	if failsRoutes {
		for i, names := range a.withdrawRoutes(sets, instances, states) {
			instances[i].FailingRoutes = strings.Join(names, ",")
		}
	}
	a.guards = states
	out.NoneHealthy = counted > 0 && healthy == 0
	out.View.Empty = len(r.Splits) == 0 && !r.Deleted
	out.View.Endpoints = appendEndpoints(a.Buffer[:0], instances, weights)
	slices.SortFunc(out.View.Zones, func(x, y view.ZoneStatus) int {
		return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.Zone, y.Zone))
	})
	if out.Evacuating = limits != nil; out.Evacuating {
		limits.apply(groups, instances, weights, out.View.Endpoints)
	}
	return out
}

// listWithoutGuard gives weights to the healthy instances of a request group that only keeps sessions. The others'
// sessions can move to the revisions that have the traffic, so the group needs no fraction guard, and has no part in
// the health of the service or its zones.
func listWithoutGuard(indexes []int32, instances []Instance, weights []int) {
	for _, i := range indexes {
		if inst := &instances[i]; inst.ejected() {
			weights[i] = 0
		} else if inst.countsForGuard() {
			weights[i] = inst.weight(false, false)
		}
	}
}

// unreached reports whether the instance is a declared address that has neither passed a probe nor served requests.
func (inst *Instance) unreached() bool {
	return inst.Static && inst.Unproven && !inst.EverReady && !inst.RequestsSucceed && inst.available()
}

// withoutUnreached removes the unreached instances from a request group's indexes and gives them weight 0, if
// another static one passes the check. They have never been capacity, so they must not activate the fraction guard.
// If that is active already, they may be what serves, and they stay.
func (a *Assembler) withoutUnreached(group string, indexes []int32, instances []Instance, weights []int) []int32 {
	for key, guard := range a.guards {
		if key.group == group && guard.active {
			return indexes
		}
	}
	if !slices.ContainsFunc(indexes, func(i int32) bool {
		inst := &instances[i]
		return inst.Static && inst.countsForGuard() && inst.Verdict.InRotation() && !inst.Unconfirmed
	}) {
		return indexes
	}
	return slices.DeleteFunc(indexes, func(i int32) bool {
		if instances[i].unreached() {
			weights[i] = 0
		}
		return instances[i].unreached()
	})
}

// serveUnprobed gives weights to a request group's instances that await their first probe, if the fraction
// guard has no others.
func serveUnprobed(indexes []int32, instances []Instance, weights []int) {
	if slices.ContainsFunc(indexes, func(i int32) bool { return instances[i].countsForGuard() }) {
		return
	}
	for _, i := range indexes {
		if inst := &instances[i]; inst.AwaitsProbe && inst.available() {
			weights[i], inst.Verdict = view.FullWeight, view.Unknown // it may have been a standby until this tick
		}
	}
}

// notInView stands in for the weight of an instance that the view omits.
const notInView = -1

// appendEndpoints appends an endpoint with weights[i] for each instances[i], unless that is notInView.
func appendEndpoints(out []view.Endpoint, instances []Instance, weights []int) []view.Endpoint {
	for i, w := range weights {
		if w != notInView {
			out = append(out, instances[i].endpointWithWeight(w))
		}
	}
	return out
}

// weight returns the instance's nonzero routing weight. guarded is true while the fraction guard
// keeps the unhealthy instances of its zone in rotation.
func (inst *Instance) weight(applySlowStart, guarded bool) int {
	w := inst.Weight
	if w == 0 { // not evaluated yet, which does not imply unhealthy
		w = view.FullWeight
	}
	switch {
	case guarded:
		return inst.guardedWeight()
	case applySlowStart, inst.HalfOpen:
		return max(w*inst.SlowStartFactor/1000, 1)
	}
	return w
}

// ejected reports whether the instance's verdict keeps it from receiving traffic. It is false for
// instances that are shutting down or deregistered.
func (inst *Instance) ejected() bool {
	return !inst.Verdict.InRotation() && !inst.Terminating && !inst.Removed
}

// requestGroup names a request group and the revisions that may serve it.
type requestGroup struct {
	name      string
	revisions []string
	replaced  bool // see [routing.Role.Replaced]
}

// requestGroups returns the distinct request groups of a route.
func requestGroups(r routing.Route) (groups []requestGroup) {
	for _, s := range r.Splits {
		i := slices.IndexFunc(groups, func(x requestGroup) bool { return x.name == s.Group })
		if i < 0 {
			groups = append(groups, requestGroup{s.Group, s.Allowed, s.Role().Replaced()})
			continue
		}
		groups[i].revisions = slices.Concat(groups[i].revisions, s.Allowed)
		groups[i].replaced = groups[i].replaced && s.Role().Replaced()
	}
	return groups
}

// indexesForRevisions returns the indexes of the instances that run one of the revisions.
func indexesForRevisions(instances []Instance, revisions []string) []int32 {
	indexes := make([]int32, 0, len(instances))
	for i := range instances {
		if slices.Contains(revisions, instances[i].Revision) {
			indexes = append(indexes, int32(i))
		}
	}
	return indexes
}

// zoneInstances holds a request group's instances in one zone, for the fraction guard to check. Zones
// with fewer than minZoneSize instances are combined and treated as one zone.
type zoneInstances struct {
	guardKey
	indexes    []int32 // indexes into the service's instances
	numCounted int     // size compared with minZoneSize; unset once zones are combined
	serving    []int32 // indexes of the instances that receive traffic
}

// splitByZone divides the instances at the given indexes by zone. Small zones are combined, because
// the healthy fraction of one or two instances is not meaningful.
func splitByZone(requestGroup string, instances []Instance, indexes []int32) (sets []zoneInstances) {
	for _, i := range indexes {
		inst := &instances[i]
		at := slices.IndexFunc(sets, func(set zoneInstances) bool { return set.zone == inst.Zone })
		if at < 0 {
			at = len(sets)
			sets = append(sets, zoneInstances{guardKey: guardKey{requestGroup, inst.Zone}, indexes: make([]int32, 0, len(indexes)/2)})
		}
		sets[at].indexes = append(sets[at].indexes, i)
		if inst.countsForGuard() {
			sets[at].numCounted++
		}
	}
	combined := zoneInstances{guardKey: guardKey{group: requestGroup}}
	sets = slices.DeleteFunc(sets, func(set zoneInstances) bool {
		small := set.numCounted < minZoneSize
		if small {
			combined.indexes = append(combined.indexes, set.indexes...)
		}
		return small
	})
	if len(combined.indexes) > 0 {
		sets = append(sets, combined)
	}
	return sets
}

// GuardFloor returns the minimum healthy fraction to publish with the latest view. It returns NoFloor
// if the policy or an operator allows all unhealthy instances to be ejected.
func (a *Assembler) GuardFloor() view.GuardFloor {
	if a.Policy.Mode == policy.HonorVerdicts {
		return view.NoFloor
	}
	for key, state := range a.guards {
		if state.active && !state.status.DegradedConfidence && !key.isOfRoute() { // an operator accepted the removals
			return view.NoFloor
		}
	}
	return view.GuardFloor(a.minHealthy())
}

// ReplaceEndpoints makes the view list the given endpoints instead of the instances.
func (r *Result) ReplaceEndpoints(endpoints []view.Endpoint) {
	r.View.Endpoints, r.View.Zones, r.View.Empty = endpoints, nil, false
}
