package engine

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// confirmTimeout is how long a new leader waits, after loading its state, for sources to confirm the
// instances in the store. After that they are published, since an unreachable host may still run them.
const confirmTimeout = 5 * time.Second

// A new leader keeps withholding views until no host has connected for arrivalTicks and the hosts' instances have been
// probed, but for at most maxConfirmTicks. These are ticks, not seconds, because a leader that is short of CPU time needs longer.
const (
	arrivalTicks    = 3
	maxConfirmTicks = 20
)

// arrivals tracks how long ago hosts last sent their first report to a new leader.
type arrivals struct {
	count      atomic.Int64 // the last result of [inventory.Feed.Arrivals]
	quietTicks atomic.Int64 // finished since that grew
	ticks      atomic.Int64 // finished in this term
	unprobedAt atomic.Int64 // the last of them after which an instance awaited its first probe
	settled    atomic.Bool
}

// endTick must be called after each tick, with the number of hosts that had reported before it.
func (a *arrivals) endTick(count int64) {
	if a.count.Swap(count) != count {
		a.quietTicks.Store(0)
	}
	a.quietTicks.Add(1)
	a.ticks.Add(1)
}

// isSettling reports whether this leader is so new that sources may not have reported yet.
func (s *shared) isSettling() bool {
	a := &s.arrivals
	if a.settled.Load() {
		return false
	}
	arriving := s.feed.Arrivals() != a.count.Load() || a.quietTicks.Load() < arrivalTicks || a.unprobedAt.Load() >= a.ticks.Load()
	if time.Since(s.startedAt) < confirmTimeout || arriving && a.ticks.Load() < maxConfirmTicks {
		return true
	}
	a.settled.Store(true)
	return false
}

// noteUnprobed prolongs a new leader's wait if an instance that was ready when the last host arrived still awaits its
// first probe. Probers may reconnect later than hosts. It is called after each tick's verdicts.
func (sh *shard) noteUnprobed() {
	a := &sh.arrivals
	if a.settled.Load() {
		return
	}
	lastArrival := sh.eval.Now() - a.quietTicks.Load()
	for name := range sh.services {
		for x := range sh.eval.Health(name).Records {
			if s := sh.eval.State(x.NumericID); s.Rule == eligibility.Starting &&
				x.Source == registry.Host && s.HealthySince != 0 && s.HealthySince <= lastArrival {
				a.unprobedAt.Store(a.ticks.Load() + 1)
				return
			}
		}
	}
}

// firstViewGate decides whether a new leader must wait before it first publishes a service's endpoints.
// The store can be older than clients' caches, and list instances that stopped long ago.
type firstViewGate struct{ *shard }

func (g firstViewGate) defers(name string) bool {
	settling := g.isSettling()
	if g.eval.View(name) != nil {
		return false
	}
	switch g.routeState(name) {
	case routeUnknown:
		return true
	case routeLacksDeployedPart:
		return settling
	}
	return settling && g.awaitsInstances(name)
}

// A routeState says how much a leader knows of where a service's traffic should go.
type routeState int

const (
	routeKnown routeState = iota
	// routeLacksDeployedPart means that the controller has no route yet, or withholds it, but other sources could serve.
	routeLacksDeployedPart
	routeUnknown
)

func (g firstViewGate) routeState(name string) routeState {
	switch s := g.services.get(name); {
	case s.awaitsSources:
		return routeUnknown
	case s.routed || !g.leader.HasService(name):
		return routeKnown
	case s.sources.External():
		return routeLacksDeployedPart
	}
	return routeUnknown
}

// awaitsInstances reports whether the previous leader may have published instances that this one cannot publish yet.
func (g firstViewGate) awaitsInstances(name string) bool {
	if g.leader.HasInstancesOnExcludedHosts(name) && g.eval.Health(name).Len() == 0 {
		return true // a host may yet report replacements that the store lacks
	}
	for range g.inventory.Unreported(name) {
		return true
	}
	counts := g.countByRevision(name)
	return g.awaitsFirstVerdict(name, counts) || g.lacksInstances(name, counts) || g.failover.awaitsEvidence(name)
}

// revisionCounts counts the running instances of one revision.
type revisionCounts struct {
	ready     int // have been in rotation
	newcomers int // see isNewcomer
}

// isNewcomer reports whether an instance has never been in any leader's view. It usually replaces one that crashed
// during the election.
func isNewcomer(x *registry.Instance) bool { return x.Unannounced && !x.EverReady }

// omittable returns how many newcomers the first view may leave out, so that the crashed instances are withdrawn
// without waiting for them. It is zero if they outnumber the ready instances, which could be overloaded.
func (c revisionCounts) omittable() int {
	if c.newcomers > c.ready {
		return 0
	}
	return c.newcomers
}

func (g firstViewGate) countByRevision(name string) map[string]revisionCounts {
	counts := map[string]revisionCounts{}
	for x := range g.eval.Health(name).Records {
		c := counts[x.Revision]
		switch {
		case x.Gone:
		case x.EverReady:
			c.ready++
		case isNewcomer(x):
			c.newcomers++
		}
		counts[x.Revision] = c
	}
	return counts
}

// lacksInstances reports whether a routed revision has had fewer ready instances than it should have. The
// previous leader may have put the others in rotation without being able to store them, and their hosts
// may not have reconnected yet.
func (g firstViewGate) lacksInstances(name string, counts map[string]revisionCounts) bool {
	return slices.ContainsFunc(g.services.get(name).route.Splits, func(s routing.Split) bool {
		desired, _, _ := g.leader.InstanceCounts(name, s.Revision)
		c := counts[s.Revision]
		return c.ready+c.omittable() < desired && !s.Role().Replaced()
	})
}

// awaitsFirstVerdict reports whether a service has a listening instance that has not been evaluated yet.
// The previous leader may have put it in rotation without being able to store that. Static instances
// need no verdict while no other is ready, because they all serve until then.
func (g firstViewGate) awaitsFirstVerdict(name string, counts map[string]revisionCounts) bool {
	anyReady, anyStatic := false, false
	for x := range g.eval.Health(name).Records {
		if !x.Listening || x.Gone || x.Terminating {
			continue
		}
		switch s := g.eval.State(x.NumericID); {
		case s.Ready || s.Verdict != eligibility.Unknown:
			anyReady = anyReady || s.Ready
		case isNewcomer(x) && counts[x.Revision].omittable() > 0:
		case x.Source == registry.Static && s.HealthySince != 0:
			anyStatic = true
		default:
			return true
		}
	}
	return anyReady && anyStatic
}

const (
	// probeUnreportedTicks leaves time for a probe and its confirmation before confirmTimeout.
	probeUnreportedTicks = 3
	maxUnreportedProbes  = 500 // per shard; more instances than that are not reported for some other reason
)

// probeUnreported checks the stored instances that no source has confirmed, before they are published. The previous
// leader may have withdrawn one just before it failed, without storing that.
func (sh *shard) probeUnreported() {
	var unreported []*registry.Instance
	for name := range sh.services {
		unreported = slices.AppendSeq(unreported, sh.inventory.Unreported(name))
	}
	for i := 0; i < len(unreported) && len(unreported) <= maxUnreportedProbes; i++ {
		sh.probes.ProbeNow(unreported[i].NumericID)
	}
}
