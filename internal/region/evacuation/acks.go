package evacuation

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
	"github.com/fairlead-platform/fairlead/view"
)

// stepAcks tracks whether clients have applied one step of an evacuation.
type stepAcks struct {
	percent int
	since   time.Time
	// pending holds the first version of each affected view that has the step, until clients have
	// acknowledged it. It is nil until the step is published.
	pending map[string]view.Version
	done    bool
}

func (s *stepAcks) check(target shiftback.Target, env shiftback.Environment, zoneLimits map[string]int, acks Acks) {
	age := env.Now.Sub(s.since)
	if s.pending == nil {
		versions, published := s.versions(target, env, zoneLimits)
		if !published && age < routing.AckGracePeriod {
			return
		}
		s.pending = versions
	}
	for name, version := range s.pending {
		if acks.Unacknowledged(name, version, age) == 0 {
			delete(s.pending, name)
		}
	}
	s.done = len(s.pending) == 0
}

// versions returns the versions of the affected views, and whether all of them have the step.
func (s *stepAcks) versions(target shiftback.Target, env shiftback.Environment, zoneLimits map[string]int) (_ map[string]view.Version, published bool) {
	limit, limited := zoneLimits[target.Zone]
	published = target.Zone == "" || limited && limit == s.percent
	outdated := func(r view.RegionStatus) bool {
		// A peer's own evacuation can make its percentage lower than this region's limit.
		return r.Name == target.Region && (r.AdmitPercent > s.percent || r.Name == env.Region && r.AdmitPercent < s.percent)
	}
	versions := map[string]view.Version{}
	for _, service := range env.Services {
		if v := service.View; service.AffectedBy(target) {
			versions[v.Name] = v.Version
			published = published && !slices.ContainsFunc(v.Failover.Regions, outdated)
		}
	}
	return versions, published
}
