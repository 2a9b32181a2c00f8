package controller

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/federation"
)

// cluster combines the stored lists of hosts and gateways with their live state and instance health.
type cluster struct {
	leadership     *leader.Term
	cache          *storeCache
	timers         *timers
	hosts          *hostTracker
	gateways       Gateways
	callers        Callers
	verdicts       Verdicts
	demand         demandMeter
	rollouts       *rolloutObserver
	federation     *federation.Holder
	rollbackWindow time.Duration
	minReady       time.Duration
	failures       service.FailureLog

	termStart time.Time           // when this replica had loaded the store as the leader
	placing   *semaphore.Weighted // held while committing a placement that reserves memory
	kills     killCounters
	commands  commandWindow
	waits     waitPacer
	// gatewaySeen is the time from termStart until a gateway was last seen to be reachable.
	gatewaySeen atomic.Int64
	idle        idleClocks
	// restoreDetected is set once a peer has shown this leader that the store has lost commits.
	restoreDetected atomic.Bool
}

// clusterState returns the current runtime state of the cluster. It is cheap, because it shares the
// table of hosts with other callers, and reads a service's instances only when they are needed.
func (c *cluster) clusterState() *service.ClusterState {
	w, _ := c.stateAndTable()
	return w
}

// unhealthyHosts returns [service.ClusterState.UnhealthyHosts].
func (c *cluster) unhealthyHosts() map[string]string {
	w, table := c.stateAndTable()
	return c.hosts.unhealthyHosts(table, w)
}

func (c *cluster) stateAndTable() (*service.ClusterState, *hostTable) {
	sequence, table := c.cache.lastSequence(), c.hosts.current()
	w := &service.ClusterState{
		Now:           time.Now(),
		Hosts:         table.hosts,
		Reports:       c.hosts.index.stableReports(),
		LatestReport:  c.hosts.index.host,
		Expired:       table.expired,
		MassOutage:    table.massOutage,
		GatewayByHost: table.gatewayByHost,
		AssignedSlots: sync.OnceValue(c.cache.usage.assignedSlots),
		Gateways:      c.knownGateways(),
		Incarnation:   c.leadership.Epoch().Incarnation,
		Sequence:      sequence,
		LostPeriod:    c.cache.lastRestore(),
		RetryDue: func(r saga.Record) bool {
			s, unreachable := c.cache.snapshot(saga.OwnerOf(r.ID)), 0
			for _, rev := range s.Revisions {
				for _, slot := range slices.Concat(rev.Value.Slots, rev.Value.Leaving) {
					if !table.hosts[slot.Host].Reachable() && !table.retired[slot.Host] {
						unreachable++
					}
				}
			}
			return c.timers.retryDue(r, s.Desired.Value.Generation, unreachable)
		},
		Reservations:       sync.OnceValue(c.cache.usage.copyReservations),
		VolumeHost:         func(name string) string { return cmp.Or(c.cache.volume(name).Value.Host, table.writtenOn[name]) },
		Failures:           &c.failures,
		Demand:             c.demand.measure,
		Busy:               c.demand.busy,
		RecentlyScaled:     c.timers.recentlyScaled,
		CannotResumeReason: cannotResumeReason,
		UnusedDuration:     c.timers.unusedFor,
		StrayDuration:      c.timers.strayFor,
		Retired:            func(host string) bool { return table.retired[host] },
		Revoked:            table.revoked,
		StaleCallers:       c.callers.StaleCallers,
		Draining:           table.draining,
		ZoneLimits:         c.zoneLimits(),
		RecentExitEvents:   c.timers.recentExitEvents,
		ExitsToRecord: func(key string, all int) int {
			return c.timers.unrecordedExits(key, all, c.hosts.arrivalTimeLeft() > 0)
		},
		WarmExpired: func(revision string) bool { return c.timers.warmFor(revision) >= c.rollbackWindow },
	}
	w.Ejected = func(service, instance string) bool {
		v := c.verdicts.Lookup(service, instance)
		return v.WasReady && !v.Ready && !v.Standby || v.Overridden
	}
	w.Overridden = func(service, instance string) bool { return c.verdicts.Lookup(service, instance).Overridden }
	w.Unverified = func(service, instance string) bool {
		v := c.verdicts.Lookup(service, instance)
		return !v.Ready || v.NoEvidence
	}
	w.CheckReconciled = sync.OnceValue(func() error { return c.checkReconciled(w) })
	w.DoubtfulVolumes = sync.OnceValue(func() map[string]string { return c.volumesOfRetiredHosts(table.retired) })
	w.Shortage = func(name string) error { return c.cache.snapshot(name).Shortage(w) }
	w.IdleFor, w.ActivatorProblem = c.idleFor, c.activatorCheck(w.Gateways)
	w.UnhealthyReason = func(host string) string { return c.hosts.unhealthyHosts(table, w)[host] }
	return w, table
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

// hostsReconnecting reports whether a new leader still expects over a tenth of the hosts to report.
func (c *cluster) hostsReconnecting() bool {
	t := c.hosts.current()
	return t.reported < t.stored*9/10 && c.hosts.arrivalTimeLeft() > 0
}
