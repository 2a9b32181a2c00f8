package rollout

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/judge"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// reconnectTime is how long a revision may still fail once its dependencies have returned.
const reconnectTime = 15 * time.Second

// convictionLifetime is how long after it was made a proxy's conviction may still be among the evidence.
const convictionLifetime = routing.BreakerPeriod + 10*time.Second

// unavailableDependencies returns those of the workload's dependencies that have no working instance.
func unavailableDependencies(s *service.Snapshot, cs *service.ClusterState) (names []string) {
	for _, name := range s.Dependencies {
		works := func(i fleet.Instance) bool {
			return i.State == fleet.InstanceLive && cs.Hosts[i.Host].Reachable() && !cs.Ejected(name, i.ID)
		}
		if !slices.ContainsFunc(cs.InstancesOf(name), works) {
			names = append(names, name)
		}
	}
	return names
}

// outage describes the latest failure of a watched revision's dependencies.
type outage struct {
	judge.Outage
	seen bool // by this leader, however long ago
}

func (o outage) ongoing() bool { return o.State == judge.Ongoing }

func (o outage) recent() bool { return o.State != judge.NoOutage }

// round changes when an outage begins or ends, which discards the evidence so far.
func (o outage) round() string {
	if o.ongoing() {
		return "outage"
	}
	return ""
}

func (r *release) findOutage() (o outage) {
	if r.Phase == service.PhaseProgressing || r.Phase == service.PhaseRollingBack {
		return o // during steps, the baseline has traffic and shows the outage too
	}
	o.Unavailable = r.newlyUnavailable()
	ago, seen := r.observer.Since(r.service, "outage", len(o.Unavailable) > 0)
	o.seen = seen
	switch {
	case !seen:
	case ago < reconnectTime:
		o.State = judge.Ongoing
	case ago < reconnectTime+convictionLifetime:
		o.State = judge.JustEnded
	case ago < r.revision(r.Revision).Template.EffectiveReadyTimeout():
		o.State = judge.Recent
	}
	return o
}

// newlyUnavailable returns the dependencies that have failed since the rollout began, and are still unavailable.
func (r *release) newlyUnavailable() []string {
	return slices.DeleteFunc(unavailableDependencies(r.s, r.cs), func(name string) bool { return slices.Contains(r.UnavailableBefore, name) })
}

// outageExplainsCrashes reports whether a dependency is unavailable during the steps, or was so recently that the
// baseline's instances may not be stable again. Call it regularly.
func (r *release) outageExplainsCrashes() bool {
	ago, seen := r.observer.Since(r.service, "outage during steps", len(r.newlyUnavailable()) > 0)
	return seen && ago < r.recoveryTime(r.Baseline)
}

// excuseExits leaves out of c the exits up to the end of the latest outage.
func (r *release) excuseExits(c crashCount) crashCount {
	if !r.outage.seen {
		return c
	}
	_, since := r.counter(c.revision+" exits", uint64(c.exits), r.outage.ongoing())
	c.exits = int(since)
	if r.outage.ongoing() {
		c.exits = 0
	}
	c.repeated = min(c.repeated, c.exits/2)
	if c.exits == 0 && r.outage.recent() {
		c.dead = false
	}
	return c
}
