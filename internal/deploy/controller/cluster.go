package controller

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/federation"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
)

// cluster combines the stored lists of hosts and gateways with their live state and instance health.
type cluster struct {
	leadership     *leader.Term
	cache          *storeCache
	timers         *timers
	hosts          Hosts
	gateways       Gateways
	callers        Callers
	verdicts       Verdicts
	demand         demandMeter
	rollouts       *rolloutObserver
	federation     *federation.Holder
	rollbackWindow time.Duration

	termStart time.Time           // when this replica became the leader
	placing   *semaphore.Weighted // held while committing a placement that reserves memory
	kills     killCounters
	// gatewaySeen is the time from termStart until a gateway was last seen to be reachable.
	gatewaySeen atomic.Int64
	idle        idleClocks
}

// clusterState returns the current runtime state of the cluster.
func (c *cluster) clusterState() *service.ClusterState {
	sequence := c.cache.lastSequence()
	w := &service.ClusterState{
		Hosts:       map[string]fleet.HostState{},
		Instances:   map[string][]fleet.Instance{},
		ByService:   map[string][]fleet.Instance{},
		Expired:     map[string]bool{},
		Load:        map[string]int{},
		Gateways:    c.knownGateways(),
		Incarnation: c.leadership.Epoch().Incarnation,
		Sequence:    sequence,
		RetryDue: func(r saga.Record) bool {
			return c.timers.retryDue(r, c.cache.snapshot(saga.OwnerOf(r.ID)).Desired.Value.Generation)
		},
		Reservations:       sync.OnceValue(c.cache.reservations),
		Rollouts:           c.rollouts,
		Demand:             c.demand.measure,
		RecentlyScaled:     c.timers.recentlyScaled,
		CannotResumeReason: cannotResumeReason,
		UnusedDuration:     c.timers.unusedFor,
		StrayDuration:      c.timers.strayFor,
		Retired:            c.cache.isHostRetired,
		Revoked:            c.cache.copyRevokedHosts(),
		StaleCallers:       c.callers.StaleCallers,
		Draining:           c.cache.drainingHosts(),
		ZoneLimits:         c.zoneLimits(),
		ExitsToRecord: func(key string, all int) int {
			return c.timers.unrecordedExits(key, all, time.Since(c.termStart) < reportTimeout)
		},
		WarmExpired: func(revision string) bool { return c.timers.warmFor(revision) >= c.rollbackWindow },
	}
	w.Ejected = func(service, instance string) bool {
		v := c.verdicts.Lookup(service, instance)
		return v.WasReady && !v.Ready || v.Overridden
	}
	w.Overridden = func(service, instance string) bool { return c.verdicts.Lookup(service, instance).Overridden }
	w.Unverified = func(service, instance string) bool {
		v := c.verdicts.Lookup(service, instance)
		return !v.Ready || v.NoEvidence
	}
	w.Shortage = func(name string) error { return c.cache.snapshot(name).Shortage(w) }
	w.IdleFor, w.ActivatorProblem = c.idleFor, c.activatorCheck(w.Gateways)
	unhealthy := sync.OnceValue(w.UnhealthyHosts)
	w.UnhealthyReason = func(host string) string { return unhealthy()[host] }
	w.GatewayByHost = c.timers.refreshHostContacts(w.Gateways)
	if termAge := time.Since(c.termStart); termAge >= hostLeaseTTL {
		for _, name := range c.cache.hostNames() {
			w.Expired[name] = w.GatewayByHost[name] == "" // overwritten below for hosts seen in this term
		}
	}
	for _, h := range c.hosts.States() {
		w.Hosts[h.Name] = h
		w.Expired[h.Name] = min(h.SinceLastSeen, time.Since(c.termStart)) >= hostLeaseTTL && w.GatewayByHost[h.Name] == ""
		w.Load[h.Name] = len(h.Instances) + len(h.Tasks)
		for _, i := range h.Instances {
			w.Instances[i.Slot] = append(w.Instances[i.Slot], i)
			w.ByService[i.Service] = append(w.ByService[i.Service], i)
		}
	}
	w.ExpireRevokedHosts()
	return w
}

// zoneLimits returns the zones that are evacuated or in a shift-back.
func (c *cluster) zoneLimits() service.ZoneLimits {
	state, _ := c.federation.Get()
	limits := service.ZoneLimits{}
	for _, e := range state.Evacuations {
		if e.Zone != "" {
			limits[e.Zone] = e.AdmitPercent
		}
	}
	return limits
}

// knownGateways returns the stored gateways with their current state.
func (c *cluster) knownGateways() []service.KnownGateway {
	return service.KnownGateways(c.cache.gatewayRecords(), c.gateways.States(), time.Since(c.termStart))
}

// unreportedHosts returns the hosts that have not yet sent this leader their list of instances. It
// considers every host known to the store or a gateway, unless it has shut down or is retired.
func (c *cluster) unreportedHosts(w *service.ClusterState) []string {
	names := slices.AppendSeq(c.cache.hostNames(), maps.Keys(w.GatewayByHost))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return w.Hosts[name].Reported || w.Hosts[name].Left || w.IsRetired(name)
	})
}
