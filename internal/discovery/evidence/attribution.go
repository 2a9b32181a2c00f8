package evidence

import (
	"cmp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Requests can fail because of the caller, as when its zone has a network fault. To avoid ejecting
// healthy instances, the Collector groups callers by zone and by revision. A group that fails on most
// instances while others succeed is blamed: its failures do not count against the instances.
const (
	// attributionWindow is how many ticks of outcomes are kept for each group of callers.
	attributionWindow = 8
	// minAttributionResults is the number of recent outcomes needed to blame a group.
	minAttributionResults = 10
	// blameTicks is how long a group stays blamed after it last failed on most instances.
	blameTicks = 5
)

// callerGroup tracks the recent outcomes of a service's callers that share a zone or a revision. If
// it fails where other callers succeed, it is blamed: its failures do not count against instances.
type callerGroup struct {
	caller      outcome.Label                        // name of the zone or revision
	counts      [attributionWindow]callerGroupCounts // ring buffer indexed by tick
	blamedSince int64                                // first tick of the latest period of blame, or 0
	blamedUntil int64                                // tick after which the blame expires
}

// callerGroupCounts summarizes one tick of requests to a service from one client zone or revision. A
// failing client is one for which at least half of the requests to the service failed.
type callerGroupCounts struct {
	tick             int64
	outcome.Tally                      // request totals of all the group's clients
	calledInstances  int               // instances that the group's failing clients called
	failingInstances int               // calledInstances that failed at least half of those calls
	okForOthers      int               // failingInstances that failed at most 25% of other clients' calls
	failingSet       outcome.ClientSet // hashed IDs of failingInstances (not clients), to count distinct ones
}

func (c *callerGroupCounts) add(o *callerGroupCounts) {
	c.Tally.Add(&o.Tally)
	c.calledInstances += o.calledInstances
	c.failingInstances += o.failingInstances
	c.okForOthers += o.okForOthers
	c.failingSet |= o.failingSet
}

// countsAt returns the group's counters for a tick, resetting them on first use.
func (g *callerGroup) countsAt(tick int64) *callerGroupCounts {
	t := &g.counts[tick%attributionWindow]
	if t.tick != tick {
		*t = callerGroupCounts{tick: tick}
	}
	return t
}

// observe records whether an instance failed for this group of callers while it served others.
// groupOutcomes comes from the group's failing callers, and allOutcomes from all the instance's
// callers.
func (g *callerGroup) observe(instanceID uint32, groupOutcomes *outcome.CallerOutcomes, allOutcomes outcome.Outcomes, nowTick int64) {
	t, n := g.countsAt(nowTick), groupOutcomes.OK+groupOutcomes.Failed
	if t.calledInstances++; 2*groupOutcomes.Failed < n {
		return
	}
	t.failingInstances++
	t.failingSet = t.failingSet.With(uint64(instanceID))
	others, failed := allOutcomes.OK+allOutcomes.Failed-n, allOutcomes.Failed-groupOutcomes.Failed
	if others > 0 && 4*failed <= others {
		t.okForOthers++
	}
}

// failsEverywhere reports whether the callers, rather than the instances, are at fault. It requires
// that:
//   - most of these callers, and at least half of their requests, are failing;
//   - they fail on at least two instances, and on three quarters of those they call;
//   - other callers succeed on at least half of those instances.
func (g *callerGroup) failsEverywhere(nowTick int64) bool {
	sum := callerGroupCounts{}
	for at := nowTick; at > nowTick-attributionWindow && sum.Results < minAttributionResults; at-- {
		if t := &g.counts[(at%attributionWindow+attributionWindow)%attributionWindow]; t.tick == at {
			sum.add(t)
		}
	}
	return sum.Results >= minAttributionResults && 2*sum.Failed >= sum.Results &&
		4*sum.failingInstances >= 3*sum.calledInstances && 2*sum.okForOthers >= sum.failingInstances &&
		sum.failingSet.Count() >= 2 && 2*sum.Tally.Failing.Count() > sum.Reporters.Count()
}

// atFault reports whether the group is currently considered the cause of its own failed requests.
func (g *callerGroup) atFault(nowTick int64) bool {
	return g.blamedSince != 0 && nowTick <= g.blamedUntil
}

// stale reports whether the group can be deleted: it has no recent outcomes and is not at fault.
func (g *callerGroup) stale(nowTick int64) bool {
	for i := range g.counts {
		if t := g.counts[i].tick; t != 0 && t > nowTick-attributionWindow {
			return false
		}
	}
	return !g.atFault(nowTick)
}

// addTally adds a client's request totals to those of its zone or revision, as selected by dim.
func (c *Collector) addTally(s *service, dim outcome.Dimension, t outcome.Tally) {
	if t.Caller == (outcome.Label{}) {
		s.lastUnlabeled[dim] = c.tick
		return
	}
	at, overflow := outcome.FindOrInsert(&s.groups[dim], t.Caller, (*callerGroup).name, func() *callerGroup { return &callerGroup{caller: t.Caller} })
	if overflow {
		c.counters.LabelOverflows.Add(1)
	}
	if at >= 0 {
		s.groups[dim][at].countsAt(c.tick).Tally.Add(&t)
	}
	s.lastLabeled = c.tick
}

func (g *callerGroup) name() outcome.Label { return g.caller }

// recordFailuresByCaller records, for each calling zone and revision, whether the instance failed its
// requests in this tick. These counts show when the callers are at fault rather than the instance.
func (c *Collector) recordFailuresByCaller(o *instanceBuffer) {
	if len(o.current.failing[outcome.ByZone]) == 0 {
		return
	}
	all := o.current.total()
	for dim := range outcome.NumDimensions {
		for i := range o.current.failing[dim] {
			p := &o.current.failing[dim][i]
			at := slices.IndexFunc(o.service.groups[dim], func(g *callerGroup) bool { return g.caller == p.Caller })
			if at >= 0 && p.OK+p.Failed > 0 {
				o.service.groups[dim][at].observe(o.numericID, p, all, c.tick)
			}
		}
	}
}

// attributeFailures marks the client zones and revisions that fail on most instances of s while other
// clients succeed. Their failures then do not count against the instances. It runs once per tick.
func (c *Collector) attributeFailures(s *service) {
	for dim := range outcome.NumDimensions {
		for _, g := range s.groups[dim] {
			if !g.failsEverywhere(c.tick) {
				continue
			}
			if !g.atFault(c.tick) {
				g.blamedSince = c.tick
			}
			g.blamedUntil = c.tick + blameTicks
		}
		s.groups[dim] = slices.DeleteFunc(s.groups[dim], func(g *callerGroup) bool { return g.stale(c.tick) })
	}
}

// mergeBreakdown moves the outcomes kept per client zone or revision into the instance's total. It
// leaves out zones or revisions that cause their own failures, and returns the omitted counts.
func (b *instanceBuffer) mergeBreakdown(nowTick int64) (excluded outcome.Counts) {
	if len(b.current.failing[outcome.ByZone]) == 0 {
		return excluded
	}
	dim := outcome.ByZone
	// If both a zone and a revision are blamed, skip only the zone, because their overlap is unknown.
	if !b.anyBlamed(outcome.ByZone, nowTick) && b.anyBlamed(outcome.ByRevision, nowTick) {
		dim = outcome.ByRevision
	}
	var labels []string
	for i := range b.current.failing[dim] {
		p := &b.current.failing[dim][i]
		if !b.blamedOnCallers(dim, p, nowTick) {
			outcome.Accumulate(&b.current.Outcomes, &p.Outcomes)
			continue
		}
		labels = append(labels, p.Caller.Value())
		excluded.AddOutcomes(&p.Outcomes)
	}
	if b.current.failing = (outcome.FailingCallers{}); len(labels) > 0 {
		slices.Sort(labels)
		b.current.callerFault = &eligibility.CallerFault{
			Revision: dim == outcome.ByRevision, Caller: strings.Join(labels, ", "),
			Results: uint32(excluded.Results), Failed: uint32(excluded.Failed),
		}
	}
	return excluded
}

func (b *instanceBuffer) anyBlamed(dim outcome.Dimension, nowTick int64) bool {
	return slices.ContainsFunc(b.current.failing[dim], func(p outcome.CallerOutcomes) bool { return b.blamedOnCallers(dim, &p, nowTick) })
}

// blamedOnCallers reports whether outcomes has failures that must not count against the instance,
// because they come from a client zone or revision that fails on most instances.
func (b *instanceBuffer) blamedOnCallers(dim outcome.Dimension, outcomes *outcome.CallerOutcomes, nowTick int64) bool {
	return outcomes.Failed > 0 && slices.ContainsFunc(b.service.groups[dim], func(g *callerGroup) bool {
		return g.caller == outcomes.Caller && g.atFault(nowTick)
	})
}

// hasMultipleCallerGroups reports whether the service is called from several zones or revisions, as
// selected by dim. An unknown zone or revision counts as a distinct one.
func (s *service) hasMultipleCallerGroups(dim outcome.Dimension, nowTick int64) bool {
	return len(s.groups[dim]) > 1 || len(s.groups[dim]) > 0 && s.lastUnlabeled[dim] != 0 && nowTick-s.lastUnlabeled[dim] < attributionWindow
}

// groupKey identifies the callers of a service that share a zone or a revision.
type groupKey struct {
	service *service
	kind    outcome.Dimension
	caller  outcome.Label
}

// countExclusiveRefusals finds the instances that refused connections from only one client zone or
// revision in this tick. It returns their number for each such zone or revision.
func (c *Collector) countExclusiveRefusals() map[groupKey]int {
	out := map[groupKey]int{}
	for _, o := range c.refused {
		for dim := range outcome.NumDimensions {
			if p := o.soleRefusedGroup(dim); p != nil {
				out[groupKey{o.service, dim, p.Caller}]++
			}
		}
	}
	return out
}

// soleRefusedGroup returns the results of the only client zone or revision whose connections the
// instance refused. It returns nil unless there is exactly one.
func (b *instanceBuffer) soleRefusedGroup(dim outcome.Dimension) *outcome.CallerOutcomes {
	if b.current == nil {
		return nil
	}
	refusing := b.current.total().Refused
	for i := range b.current.failing[dim] {
		if p := &b.current.failing[dim][i]; p.Refused != 0 && p.Refused == refusing && p.Caller != (outcome.Label{}) {
			return p
		}
	}
	return nil
}

// mayBeCallerFault reports whether a problem in one client zone or revision may explain the
// instance's refused connections. refusals is the result of [Collector.countExclusiveRefusals].
func (b *instanceBuffer) mayBeCallerFault(refusals map[groupKey]int, nowTick int64) bool {
	if slices.ContainsFunc(b.probes.changes, func(p eligibility.Probe) bool { return p.Result == eligibility.Refused }) {
		return false
	}
	for dim := range outcome.NumDimensions {
		// Only one of several groups was refused, and other instances refused that group too.
		if p := b.soleRefusedGroup(dim); p != nil && refusals[groupKey{b.service, dim, p.Caller}] > 1 && b.service.hasMultipleCallerGroups(dim, nowTick) {
			return true
		}
	}
	return false
}

// FaultyCaller is a client zone or revision whose failures do not count against a service's
// instances, because it fails on most of them while other clients succeed.
type FaultyCaller struct {
	Service string
	// IsRevision reports whether Caller names a revision rather than a zone.
	IsRevision bool
	Caller     string
	Since      int64 // first tick in which its failures were ignored
}

// FaultyCallers returns the client zones and revisions whose failures are currently ignored, because
// other clients succeed on the same instances. The result is sorted by service and caller.
func (c *Collector) FaultyCallers() (out []FaultyCaller) {
	for _, s := range c.services {
		for dim := range outcome.NumDimensions {
			for _, g := range s.groups[dim] {
				if g.atFault(c.tick) {
					out = append(out, FaultyCaller{s.name, dim == outcome.ByRevision, g.caller.Value(), g.blamedSince})
				}
			}
		}
	}
	slices.SortFunc(out, func(a, b FaultyCaller) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller, b.Caller), cmp.Compare(a.Since, b.Since))
	})
	return out
}
