package assemble

import (
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// layout records how the last view was built, so that Amend can update it incrementally.
type layout struct {
	view          *view.Service
	endpointIndex []int32       // per member: index in view.Endpoints, or absent
	poolIndex     []int32       // per member: index in pools, or absent
	flags         []memberFlags // per member
	pools         []poolCounts
	settled       []int // per request group: instances in rotation and past slow start
	shared        bool  // some instance serves two request groups
}

// poolCounts holds the instance counts of one zone, or of several merged small zones. tripped is true
// if too few of the instances are healthy.
type poolCounts struct {
	view.ZoneStatus
	set, zoneIndex int // indexes into layout.settled and the view's Zones
	tripped        bool
}

// memberFlags records whether an instance counts towards the service's healthy fraction, is in
// rotation, and has finished slow start.
type memberFlags uint8

const (
	isCounted memberFlags = 1 << iota
	isInRotation
	isSettled
)

func (m *Member) flags() (f memberFlags) {
	if !m.counted() {
		return 0
	}
	f = isCounted
	if m.Verdict.InRotation() {
		f |= isInRotation
		if m.Settled {
			f |= isSettled
		}
	}
	return f
}

// newLayout returns a layout for the given number of instances, none of which is in the view yet.
func newLayout(members int) *layout {
	r := &layout{endpointIndex: make([]int32, members), poolIndex: make([]int32, members), flags: make([]memberFlags, members)}
	for i := range r.poolIndex {
		r.endpointIndex[i], r.poolIndex[i] = absent, absent
	}
	return r
}

// addPool records the instances and counts of g under the request group (class of requests) that was
// added last. tripped is true if too few of those instances are healthy.
func (r *layout) addPool(g *pool, status view.ZoneStatus, members []Member, tripped bool) {
	for _, i := range g.members {
		r.shared = r.shared || r.poolIndex[i] != absent
		r.poolIndex[i], r.flags[i] = int32(len(r.pools)), members[i].flags()
		if r.flags[i]&isSettled != 0 {
			r.settled[len(r.settled)-1]++
		}
	}
	r.pools = append(r.pools, poolCounts{ZoneStatus: status, set: len(r.settled) - 1, tripped: tripped})
}

// Amend is an incremental Assemble, for when only the members at the changed indexes differ and the
// route and policy are the same. It returns false if there is no previous view or more than weights
// changed; the caller must then use Assemble.
func (a *Assembler) Amend(members []Member, changed []int32) (Assembly, bool) {
	r := a.layout
	a.layout = nil // a failed recount leaves the layout inconsistent
	if r == nil || r.shared || len(r.poolIndex) != len(members) || a.Policy.Mode == HoldForOperator || !a.recount(r, members, changed) {
		return Assembly{}, false
	}
	out, counted, in := Assembly{base: r.view.Endpoints}, 0, 0
	if len(changed) > 0 {
		r.view, out.changedIndexes = r.next(members, changed)
	}
	a.layout, out.View = r, *r.view
	for i := range r.pools {
		g := &r.pools[i]
		counted, in = counted+g.Counted, in+g.InRotation
		if g.tripped {
			a.updateTripCounts(g.ZoneStatus)
		}
	}
	out.NoneHealthy = counted > 0 && in == 0
	return out, true
}

// next returns the updated view and the indexes of the endpoints that may have changed.
func (r *layout) next(members []Member, changed []int32) (_ *view.Service, indexes []int32) {
	v := *r.view
	v.Endpoints, v.Zones = slices.Clone(v.Endpoints), slices.Clone(v.Zones)
	for i := range r.pools {
		v.Zones[r.pools[i].zoneIndex].InRotation = r.pools[i].InRotation
	}
	for _, i := range changed {
		if r.endpointIndex[i] != absent {
			v.Endpoints[r.endpointIndex[i]] = r.endpoint(&members[i], i)
			indexes = append(indexes, r.endpointIndex[i])
		}
	}
	slices.Sort(indexes)
	return &v, slices.Compact(indexes)
}

// setView makes v the base for the next Amend and returns r.
func (r *layout) setView(v *view.Service) *layout {
	for i := range r.pools {
		g := &r.pools[i]
		g.zoneIndex = slices.IndexFunc(v.Zones, func(m view.ZoneStatus) bool { return m.Group == g.Group && m.Zone == g.Zone })
	}
	r.view = v
	return r
}

// recount updates r's per-zone instance counts for the members at the changed indexes. It returns
// false if more than weights changed, in which case the view must be rebuilt in full.
func (a *Assembler) recount(r *layout, members []Member, changed []int32) bool {
	prevSettled := slices.Clone(r.settled)
	for _, i := range changed {
		if r.poolIndex[i] == absent {
			continue
		}
		m, prev, g := &members[i], r.flags[i], &r.pools[r.poolIndex[i]]
		cur := m.flags()
		if prev&isCounted != cur&isCounted || cur&isCounted == 0 && (r.endpointIndex[i] != absent) != m.ejected() {
			return false
		}
		g.InRotation += int(cur&isInRotation)/int(isInRotation) - int(prev&isInRotation)/int(isInRotation)
		r.settled[g.set] += int(cur&isSettled)/int(isSettled) - int(prev&isSettled)/int(isSettled)
		r.flags[i] = cur
	}
	for i := range r.pools {
		if g := &r.pools[i]; a.trips(g.InRotation, g.Counted, g.tripped) != g.tripped {
			return false
		}
	}
	for i := range prevSettled {
		if (prevSettled[i] > 0) != (r.settled[i] > 0) {
			return false
		}
	}
	return true
}

// endpoint returns the published form of member i, which must be in the view.
func (r *layout) endpoint(m *Member, i int32) view.Endpoint {
	g := &r.pools[r.poolIndex[i]]
	if r.flags[i]&isInRotation != 0 || r.flags[i]&isCounted != 0 && g.DegradedConfidence {
		return m.endpoint(m.weight(r.settled[g.set] > 0, g.DegradedConfidence))
	}
	return m.endpoint(0)
}
