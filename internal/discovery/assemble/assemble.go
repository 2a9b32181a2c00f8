// Package assemble builds a service's view, the endpoint list that clients route by. It applies the
// fraction guard, which can keep unhealthy instances in rotation if too few are healthy.
package assemble

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Member is one instance of a service, with its registry state and health verdict.
type Member struct {
	view.Endpoint // Weight does not include slow start
	// Ramp is the slow start multiplier in thousandths. Settled is true once slow start has finished.
	Ramp    int
	Settled bool
	// These fields come from the registry. The guard counts only members that have been ready and are
	// neither terminating nor removed by their source.
	EverReady, Terminating, Removed bool
	// Overridden is set if an operator has taken the instance out of rotation.
	Overridden bool
}

// endpoint returns the member as it is published with the given weight.
func (m *Member) endpoint(weight int) view.Endpoint {
	e := m.Endpoint
	e.Weight = weight
	if weight == 0 && m.Overridden {
		e.RemovalReason = view.RemovedByOverride
	} else if weight == 0 {
		e.RemovalReason = view.RemovedByHealth
	}
	return e
}

// counted reports whether the instance counts towards the service's healthy fraction.
func (m *Member) counted() bool { return m.EverReady && !m.Terminating && !m.Removed }

// Assembly is a service's newly built endpoint list (view), with the health problems found in it.
type Assembly struct {
	View view.Service
	// Zones that just fell below the minimum healthy fraction, or recovered. Not published.
	Tripped, Untripped []view.ZoneStatus
	// NoneHealthy is true if the service has counted instances and all are ineligible.
	NoneHealthy bool

	base           []view.Endpoint // endpoints of the previous view; nil after a full assembly
	changedIndexes []int32         // endpoints that may differ from base
}

// Assembler builds the successive endpoint lists (views) of one service. It remembers which zones
// have too few healthy instances.
type Assembler struct {
	Policy GuardPolicy
	last   map[poolKey]guardState // as of the previous view
	layout *layout                // nil if the last view cannot be amended
}

// poolKey identifies the instances whose healthy fraction is checked together: those that serve one
// class of requests (group) in one zone. zone is empty for merged small zones.
type poolKey struct{ group, zone string }

// Assemble builds the view for a route from members sorted by ID. The publisher sets its version,
// epoch and digest.
func (a *Assembler) Assemble(r routetable.Route, members []Member) Assembly {
	out := Assembly{View: view.Service{Name: r.Service, Deleted: r.Deleted}}
	weights := make([]int, len(members)) // per member: published weight, or absent
	for i := range weights {
		weights[i] = absent
	}
	states := map[poolKey]guardState{}
	counted, in := 0, 0
	next := newLayout(len(members))
	for _, set := range routableSets(r) {
		next.settled = append(next.settled, 0)
		indexes := membersOf(members, set.allowed)
		settled := slices.ContainsFunc(indexes, func(i int32) bool { m := &members[i]; return m.counted() && m.Verdict.InRotation() && m.Settled })
		for _, g := range poolByZone(set.group, members, indexes) {
			mark := a.applyGuard(&g, members, &out, states)
			for _, i := range g.members {
				if weights[i] == absent && members[i].ejected() {
					weights[i] = 0
				}
			}
			for _, i := range g.served {
				weights[i] = members[i].weight(settled, mark.DegradedConfidence)
			}
			counted, in = counted+mark.Counted, in+mark.InRotation
			out.View.Zones = append(out.View.Zones, mark)
			next.addPool(&g, mark, members, states[g.poolKey].tripped)
		}
	}
	a.last = states
	out.NoneHealthy = counted > 0 && in == 0
	out.View.Empty = len(r.Splits) == 0 && !r.Deleted
	out.View.Endpoints = next.endpoints(members, weights)
	slices.SortFunc(out.View.Zones, func(x, y view.ZoneStatus) int {
		return cmp.Or(cmp.Compare(x.Group, y.Group), cmp.Compare(x.Zone, y.Zone))
	})
	v := out.View
	a.layout = next.setView(&v)
	return out
}

// absent is the weight or index of a member that is not in the view.
const absent = -1

// endpoints returns an endpoint for each member whose weight is not absent, and records its index.
func (r *layout) endpoints(members []Member, weights []int) []view.Endpoint {
	n := 0
	for _, w := range weights {
		if w != absent {
			n++
		}
	}
	out := make([]view.Endpoint, 0, n)
	for i, w := range weights {
		if w != absent {
			r.endpointIndex[i], out = int32(len(out)), append(out, members[i].endpoint(w))
		}
	}
	return out
}

// weight returns the nonzero routing weight of an instance. It is reduced for slow start only if
// settled is true, meaning that some instance has finished slow start. If ignoreHealth is true, the
// instance gets the full weight.
func (m *Member) weight(settled, ignoreHealth bool) int {
	w := m.Weight
	if w == 0 { // not evaluated yet, which does not imply unhealthy
		w = view.FullWeight
	}
	switch {
	case ignoreHealth:
		return view.FullWeight
	case settled:
		return max(w*m.Ramp/1000, 1)
	}
	return w
}

// ejected reports whether poor health or an operator is all that keeps traffic from the instance.
func (m *Member) ejected() bool { return !m.Verdict.InRotation() && !m.Terminating && !m.Removed }

// routableSet names a class of requests (group) and the revisions that are allowed to serve it.
type routableSet struct {
	group   string
	allowed []string
}

// routableSets returns each class of requests in a route, with the revisions that may serve it.
func routableSets(r routetable.Route) (all []routableSet) {
	for _, s := range r.Splits {
		i := slices.IndexFunc(all, func(x routableSet) bool { return x.group == s.Group })
		if i < 0 {
			all = append(all, routableSet{s.Group, s.Allowed})
			continue
		}
		all[i].allowed = slices.Concat(all[i].allowed, s.Allowed)
	}
	return all
}

// membersOf returns the indexes of the members that run one of the revisions.
func membersOf(members []Member, revisions []string) []int32 {
	indexes := make([]int32, 0, len(members))
	for i := range members {
		if slices.Contains(revisions, members[i].Revision) {
			indexes = append(indexes, int32(i))
		}
	}
	return indexes
}

// pool is a set of instances whose healthy fraction is checked together: those that serve one request
// group in one zone, or in several small zones.
type pool struct {
	poolKey
	members []int32 // indexes into the service's members
	counted int     // members that count towards the healthy fraction
	served  []int32 // indexes of the members that receive traffic
}

// poolByZone groups the members at the given indexes by zone. Small zones are merged, because the
// healthy fraction of one or two instances is not meaningful.
func poolByZone(group string, members []Member, indexes []int32) (all []pool) {
	for _, i := range indexes {
		m := &members[i]
		at := slices.IndexFunc(all, func(g pool) bool { return g.zone == m.Zone })
		if at < 0 {
			at = len(all)
			all = append(all, pool{poolKey: poolKey{group, m.Zone}})
		}
		all[at].members = append(all[at].members, i)
		if m.counted() {
			all[at].counted++
		}
	}
	shared := pool{poolKey: poolKey{group: group}}
	all = slices.DeleteFunc(all, func(g pool) bool {
		small := g.counted < minZoneSize
		if small {
			shared.members = append(shared.members, g.members...)
		}
		return small
	})
	if len(shared.members) > 0 {
		all = append(all, shared)
	}
	return all
}

// Floor returns the minimum healthy fraction to publish with the latest view. It returns NoFloor if
// the policy or an operator allows unhealthy instances to be ejected however few remain.
func (a *Assembler) Floor() view.GuardFloor {
	if a.Policy.Mode == Honor {
		return view.NoFloor
	}
	for _, m := range a.last {
		if m.tripped && !m.mark.DegradedConfidence { // an operator accepted the removals
			return view.NoFloor
		}
	}
	return view.GuardFloor(a.Policy.Fraction)
}

// DiffFrom returns the difference from an earlier view. If the assembly was amended from that view,
// only the amended endpoints are compared.
func (a *Assembly) DiffFrom(from *view.Service) viewdiff.Diff {
	if from == nil || a.base == nil || !sameSlice(from.Endpoints, a.base) {
		return viewdiff.Between(from, &a.View)
	}
	return viewdiff.BetweenAt(from, &a.View, a.changedIndexes)
}

// sameSlice reports whether a and b are the same non-empty slice.
func sameSlice(a, b []view.Endpoint) bool { return len(a) == len(b) && len(a) > 0 && &a[0] == &b[0] }
