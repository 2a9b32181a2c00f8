package evaluate

import (
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// maxWakeTicks is how long a service that wakes from zero instances counts as healthy without them.
const maxWakeTicks = 30

// InstanceCounts returns how many instances a revision should have, and how many it is known to have
// had ready at once. ok is false unless Fairlead deploys it.
type InstanceCounts func(service, revision string) (desired, reached int, ok bool)

// capacity remembers what is needed to tell lost instances from those that have yet to start.
type capacity struct {
	expected map[string]int // instances, by request group
	asleepAt int64          // last tick at which the service was seen to be scaled to zero
}

// HealthyPercent returns the percentage of a service's expected instances that are healthy, rounded
// up and weighted by the traffic split. It is 0 for an unknown service.
//
// A deployed instance is expected from when it is first ready until the desired count falls, so a crash
// lowers the result, but adding or replacing instances does not. Other instances are expected while
// their source lists them. The fraction guard has no effect, and an unknown verdict is healthy.
func (e *Evaluator) HealthyPercent(name string) int {
	s := e.services[name]
	if s == nil || s.route.Deleted {
		return 0
	}
	if s.policyAttrs.ScaledToZero || s.usesActivators && s.capacity.asleepAt == 0 {
		s.capacity = capacity{asleepAt: e.now}
	}
	if s.policyAttrs.ScaledToZero || s.usesActivators && e.now-s.capacity.asleepAt < maxWakeTicks {
		return 100
	}
	if !s.usesActivators {
		s.capacity.asleepAt = 0
	}
	percent, total := 0.0, 0
	expected := make(map[string]int, len(s.route.Splits))
	for _, split := range s.route.Splits {
		healthy, want := s.countInstances(split, e.InstanceCounts)
		expected[split.Group] = want
		total += split.Percent
		switch {
		case split.Hold, want == 0 && len(s.keepsLastEndpoints) > 0: // a planned replacement
			percent += float64(split.Percent)
		case healthy > 0:
			percent += float64(split.Percent) * min(1, float64(healthy)/float64(max(want, 1)))
		}
	}
	s.capacity.expected = expected
	if total == 0 && len(s.route.Splits) > 0 { // reachable only by tag, and tags stay local
		return 100
	}
	return min(100, int(math.Ceil(percent-1e-9)))
}

// countInstances returns the numbers of healthy and expected instances that serve a split.
func (s *service) countInstances(split routing.Split, deployed InstanceCounts) (healthy, expected int) {
	draining, standby := 0, 0
	for _, x := range s.instances {
		if r := &x.record; !r.EverReady && !x.standing.Unproven || r.Terminating || r.Gone || x.duplicate ||
			!slices.Contains(split.Allowed, r.Revision) {
			continue
		}
		expected++
		switch {
		case x.standing.Standby:
			standby++
		case x.state.Rule == eligibility.SelfReportedDraining:
			draining++
		case !x.overridden && x.state.Verdict != eligibility.Ineligible:
			healthy++
		}
	}
	if !s.policyAttrs.Deployed || deployed == nil {
		return healthy, expected - draining - standby
	}
	limit := math.MaxInt
	for _, revision := range split.Allowed {
		if desired, reached, ok := deployed(s.name, revision); ok && desired > 0 {
			limit, expected = min(limit, desired), max(expected, reached, s.capacity.expected[split.Group])
		}
	}
	return healthy, max(min(expected, limit)-standby, 0)
}

// failover returns the service's Failover attribute, with the current health of the local region.
func (e *Evaluator) failover(s *service) view.Failover {
	f := s.policyAttrs.Failover
	if s.route.Deleted {
		return view.Failover{}
	} else if !f.Enabled() {
		return f
	}
	f.Regions = slices.Clone(f.Regions)
	f.Regions[0].HealthyPercent = e.HealthyPercent(s.name)
	return f
}
