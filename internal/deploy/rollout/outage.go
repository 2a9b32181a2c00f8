package rollout

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// reconnectTime is how long a revision may still fail once its dependencies have returned.
const reconnectTime = 15 * time.Second

// restartTime covers a host's longest delay before a restart, and the time after which an instance counts as stable.
const restartTime = 30*time.Second + stableAfter

// unavailableDependencies returns those of the workload's dependencies that have no working instance.
func unavailableDependencies(s *service.Snapshot, cs *service.ClusterState) (names []string) {
	for _, name := range s.Dependencies {
		if !slices.ContainsFunc(cs.InstancesOf(name), func(i fleet.Instance) bool {
			return i.State == fleet.InstanceLive && cs.Hosts[i.Host].Reachable() && !cs.Ejected(name, i.ID)
		}) {
			names = append(names, name)
		}
	}
	return names
}

// outage describes the latest failure of a watched revision's dependencies. What the revision does during one says
// nothing about it, and is disregarded.
type outage struct {
	seen        bool     // by this leader
	ongoing     bool     // which includes the time that the revision needs to recover
	recent      bool     // instances that failed during it may be waiting to start again
	unavailable []string // the dependencies that have yet to return
}

func (j *judge) findOutage() (o outage) {
	if j.Phase == service.PhaseProgressing || j.Phase == service.PhaseRollingBack {
		return o // during steps, the baseline has traffic and shows the outage too
	}
	o.unavailable = j.newlyUnavailable()
	ago, seen := j.observer.Since(j.s.Service, "outage", len(o.unavailable) > 0)
	o.seen, o.ongoing = seen, seen && ago < reconnectTime
	o.recent = o.ongoing || seen && ago < j.revision(j.Revision).Template.EffectiveReadyTimeout()
	return o
}

// newlyUnavailable returns the dependencies that have failed since the rollout began, and are still unavailable.
func (j *judge) newlyUnavailable() []string {
	return slices.DeleteFunc(unavailableDependencies(j.s, j.cs), func(name string) bool { return slices.Contains(j.UnavailableBefore, name) })
}

// outageExplainsCrashes reports whether a dependency is unavailable during the steps, or was so recently that the
// baseline's instances may not be stable again. Call it regularly.
func (j *judge) outageExplainsCrashes() bool {
	ago, seen := j.observer.Since(j.s.Service, "outage during steps", len(j.newlyUnavailable()) > 0)
	return seen && ago < j.recoveryTime(j.Baseline)
}

// round changes when an outage begins or ends, which discards the evidence so far.
func (o outage) round() string {
	if o.ongoing {
		return "outage"
	}
	return ""
}

// excuseExits leaves out of c the exits up to the end of the latest outage.
func (j *judge) excuseExits(revision string, c crashCount) crashCount {
	if !j.outage.seen {
		return c
	}
	_, since := j.observer.Progress(j.s.Service, revision+" exits", fmt.Sprint(j.outage.ongoing), uint64(c.exits))
	if c.exits = int(since); j.outage.ongoing {
		c.exits = 0
	}
	c.repeated, c.dead = min(c.repeated, c.exits/2), c.dead && (c.exits > 0 || !j.outage.recent)
	return c
}

// awaitRecovery suspends the watch during an outage, and ends a check.
func (j *judge) awaitRecovery() service.Rollout {
	j.observer.Suspect(j.s.Service, j.Revision, j.reference(), j.options())
	if j.Phase == service.PhaseComplete {
		return j.Rollout
	}
	j.Phase, j.Percent, j.Analysis = service.PhaseWatching, 100, canary.Result{}
	j.stageProgress(0) // the watch starts again afterwards
	if len(j.outage.unavailable) == 0 {
		return j.explain(service.ReasonDependencyUnavailable, "%s is watched again once it has recovered from the outage of a dependency.", j.Revision)
	}
	return j.explain(service.ReasonDependencyUnavailable, "%s depends on %s, which has no working instance, so its failures do not roll it back for now.",
		j.Revision, strings.Join(j.outage.unavailable, " and "))
}
