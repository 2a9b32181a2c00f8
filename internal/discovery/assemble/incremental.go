package assemble

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// viewCache holds the latest view and the counts that it was built from, for incremental updates.
type viewCache struct {
	view          *view.Service
	endpointIndex []int32         // per instance: index in view.Endpoints, or notInView
	zoneIndex     []int32         // per instance: index in zones, or notInView
	flags         []instanceFlags // per instance: whether it is counted, in rotation and past slow start
	zones         []zoneCounts    // per request group and zone
	warmCounts    []int           // per request group: instances in rotation and past slow start
	groupsOverlap bool            // some instance serves two request groups
}

// zoneCounts holds the fraction guard's instance counts for one request group in one zone.
type zoneCounts struct {
	view.ZoneStatus
	groupIndex, viewZoneIndex int // positions of the request group in the cache, and of the zone in the view
	guardActive               bool
}

// instanceFlags is a bit set that summarizes an instance's state.
type instanceFlags uint8

const (
	isCounted    instanceFlags = 1 << iota // counts towards the healthy fraction
	isInRotation                           // counted, and its verdict allows traffic
	isWarm                                 // in rotation and past slow start
)

// rotationFlags returns whether the instance counts for the fraction guard, is in rotation and is warmed up.
func (inst *Instance) rotationFlags() (f instanceFlags) {
	if !inst.countsForGuard() {
		return 0
	}
	f = isCounted
	if inst.Verdict.InRotation() {
		f |= isInRotation
		if inst.SlowStartDone {
			f |= isWarm
		}
	}
	return f
}

func newViewCache(numInstances int) *viewCache {
	absent := slices.Repeat([]int32{notInView}, numInstances)
	return &viewCache{endpointIndex: absent, zoneIndex: slices.Clone(absent), flags: make([]instanceFlags, numInstances)}
}

// addZone caches the counts and rotation state of a request group's instances in one zone. That
// request group must be the one most recently appended to c.warmCounts.
func (c *viewCache) addZone(set *zoneInstances, status view.ZoneStatus, instances []Instance, guardActive bool) {
	for _, i := range set.indexes {
		c.groupsOverlap = c.groupsOverlap || c.zoneIndex[i] != notInView
		c.zoneIndex[i], c.flags[i] = int32(len(c.zones)), instances[i].rotationFlags()
		if c.flags[i]&isWarm != 0 {
			c.warmCounts[len(c.warmCounts)-1]++
		}
	}
	c.zones = append(c.zones, zoneCounts{ZoneStatus: status, groupIndex: len(c.warmCounts) - 1, guardActive: guardActive})
}

// AssembleIncremental updates the previous view for the instances at changedIndexes. The route,
// policy and other instances must be unchanged. If it returns false, the caller must use Assemble.
func (a *Assembler) AssembleIncremental(instances []Instance, changedIndexes []int32) (Result, bool) {
	c := a.cache
	a.cache = nil // a failed updateCounts leaves the cache inconsistent
	if c == nil || c.groupsOverlap || len(c.zoneIndex) != len(instances) || a.Policy.Mode == policy.HoldForOperator || !a.updateCounts(c, instances, changedIndexes) {
		return Result{}, false
	}
	out, counted, healthy := Result{oldEndpoints: c.view.Endpoints}, 0, 0
	if len(changedIndexes) > 0 {
		c.view, out.changedIndexes = c.updatedView(instances, changedIndexes)
	}
	a.cache, out.View = c, *c.view
	for i := range c.zones {
		set := &c.zones[i]
		counted, healthy = counted+set.Counted, healthy+set.InRotation
		if set.guardActive {
			a.updateGuardCounts(set.ZoneStatus)
		}
	}
	out.NoneHealthy = counted > 0 && healthy == 0
	return out, true
}

// updatedView returns a copy of the cached view, with new endpoints for the instances at
// changedIndexes. It also returns the sorted indexes of those endpoints.
func (c *viewCache) updatedView(instances []Instance, changedIndexes []int32) (_ *view.Service, endpointIndexes []int32) {
	v := *c.view
	v.Endpoints, v.Zones = slices.Clone(v.Endpoints), slices.Clone(v.Zones)
	for i := range c.zones {
		v.Zones[c.zones[i].viewZoneIndex].InRotation = c.zones[i].InRotation
	}
	for _, i := range changedIndexes {
		if c.endpointIndex[i] != notInView {
			v.Endpoints[c.endpointIndex[i]] = c.endpoint(&instances[i], i)
			endpointIndexes = append(endpointIndexes, c.endpointIndex[i])
		}
	}
	slices.Sort(endpointIndexes)
	return &v, slices.Compact(endpointIndexes)
}

// setView stores v as the starting point of the next incremental update.
func (c *viewCache) setView(v *view.Service) {
	for i := range c.zones {
		set := &c.zones[i]
		set.viewZoneIndex = slices.IndexFunc(v.Zones, func(z view.ZoneStatus) bool { return z.Group == set.Group && z.Zone == set.Zone })
	}
	c.view = v
}

// updateCounts updates the cached instance counts after the instances at changedIndexes changed. It
// returns false if the view needs a full rebuild, as when a fraction guard activates.
func (a *Assembler) updateCounts(c *viewCache, instances []Instance, changedIndexes []int32) bool {
	oldWarmCounts := slices.Clone(c.warmCounts)
	for _, i := range changedIndexes {
		if c.zoneIndex[i] == notInView {
			continue
		}
		inst, prev, set := &instances[i], c.flags[i], &c.zones[c.zoneIndex[i]]
		cur := inst.rotationFlags()
		if inst.AwaitsProbe || prev&isCounted != cur&isCounted || cur&isCounted == 0 && (c.endpointIndex[i] != notInView) != inst.ejected() {
			return false
		}
		set.InRotation += int(cur&isInRotation)/int(isInRotation) - int(prev&isInRotation)/int(isInRotation)
		c.warmCounts[set.groupIndex] += int(cur&isWarm)/int(isWarm) - int(prev&isWarm)/int(isWarm)
		c.flags[i] = cur
	}
	for i := range c.zones {
		if set := &c.zones[i]; a.tooFewHealthy(set.InRotation, set.Counted, set.guardActive) != set.guardActive {
			return false
		}
	}
	for i := range oldWarmCounts {
		if (oldWarmCounts[i] > 0) != (c.warmCounts[i] > 0) {
			return false
		}
	}
	return true
}

// endpoint returns the endpoint to publish for inst, the service's i-th instance. The instance must
// be in the cached view.
func (c *viewCache) endpoint(inst *Instance, i int32) view.Endpoint {
	set := &c.zones[c.zoneIndex[i]]
	if c.flags[i]&isInRotation != 0 || c.flags[i]&isCounted != 0 && set.DegradedConfidence {
		return inst.endpointWithWeight(inst.weight(c.warmCounts[set.groupIndex] > 0, set.DegradedConfidence))
	}
	return inst.endpointWithWeight(0)
}
