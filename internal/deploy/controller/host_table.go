package controller

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	// arrivalGap is how long a new leader waits for more hosts after one has sent its first report.
	arrivalGap = 3 * time.Second
	// maxArrivalPeriod limits that wait, counting from the start of the term.
	maxArrivalPeriod = 2 * time.Minute
	// lossWindow is how long the loss of a host is postponed while others are about to be lost too. The
	// instances of a whole zone are then replaced in one operation, which no further loss interrupts.
	lossWindow = 2 * time.Second
	// A fleet of at least largeFleet hosts is in a mass outage while less than a quarter is reachable.
	// For up to maxMassOutage, nothing is placed and no host is lost, or the few hosts that remain would
	// receive all instances.
	largeFleet    = 20
	maxMassOutage = 5 * time.Minute
	// A large fleet's unhealthy hosts are refreshed in the background, unless the last result is too old.
	unhealthyRefreshInterval = 2 * time.Second
	maxUnhealthyAge          = time.Minute
)

// hostTable holds the fields of [service.ClusterState] that describe all hosts. It is never modified,
// and is shared until the condition of a host changes or the hosts' heartbeats are read again.
type hostTable struct {
	hosts                      map[string]fleet.HostState
	gatewayByHost              map[string]string
	expired, revoked, draining map[string]bool
	retired                    map[string]bool
	volumes                    map[string]service.Volume // what hosts declare and report, by name

	massOutage, onlyRuntimes bool

	builtAt       time.Time
	recordVersion uint64 // see storeCache.hostRecordVersion
	stored        int    // hosts in the store that are not retired
	reported      int    // hosts that have reported to this leader

	unhealthyOnce sync.Once
	unhealthy     map[string]string
}

// unhealthyHosts returns [placement.UnhealthyHosts] for w, whose hosts are those of t. That
// needs a verdict from discovery for every host, so in a large fleet it returns an earlier result, and
// refreshes it in the background.
func (tr *hostTracker) unhealthyHosts(t *hostTable, w *service.ClusterState) map[string]string {
	t.unhealthyOnce.Do(func() {
		if len(t.hosts) < largeFleet {
			t.unhealthy = placement.UnhealthyHosts(w)
			return
		}
		last := tr.unhealthy.Load()
		if last == nil || time.Since(last.at) > maxUnhealthyAge {
			last = tr.assessHosts(w)
		} else if time.Since(last.at) > unhealthyRefreshInterval && tr.assessing.CompareAndSwap(false, true) {
			go func() {
				defer tr.assessing.Store(false)
				tr.assessHosts(w)
			}()
		}
		t.unhealthy = last.unhealthy
	})
	return t.unhealthy
}

// hostAssessment is a result of [placement.UnhealthyHosts].
type hostAssessment struct {
	unhealthy map[string]string
	at        time.Time
}

func (tr *hostTracker) assessHosts(w *service.ClusterState) *hostAssessment {
	a := &hostAssessment{unhealthy: placement.UnhealthyHosts(w)}
	a.at = time.Now()
	tr.unhealthy.Store(a)
	return a
}

// hostTracker maintains the hostTable, and decides when a host counts as lost.
type hostTracker struct {
	index   *hostIndex
	cluster *cluster

	unhealthy atomic.Pointer[hostAssessment] // nil in a small fleet
	assessing atomic.Bool

	mu          sync.Mutex
	table       *hostTable
	arrived     map[string]bool // hosts that have reported to this leader
	lastArrival time.Time
	resumedAt   time.Time // when the leader last recovered from a stall
	outageSince time.Time // when most hosts became unreachable; zero if they are not
}

func newHostTracker(hosts Hosts, c *cluster) *hostTracker {
	return &hostTracker{index: newHostIndex(hosts), cluster: c, table: &hostTable{}, arrived: map[string]bool{}}
}

// current applies the hosts' latest reports and returns the table.
func (tr *hostTracker) current() *hostTable {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	if version := tr.cluster.cache.hostRecordVersion(); tr.index.refresh() || version != tr.table.recordVersion {
		next := tr.buildLocked(version)
		if version != tr.table.recordVersion || next.massOutage != tr.table.massOutage || !maps.Equal(next.expired, tr.table.expired) {
			tr.index.markAllChanged()
		}
		tr.table = next
	}
	return tr.table
}

// arrivalTimeLeft returns how much longer a new leader should wait for hosts that have yet to report.
// A large fleet takes a while to reconnect, so the wait continues for as long as hosts keep arriving.
func (tr *hostTracker) arrivalTimeLeft() time.Duration {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return tr.arrivalTimeLeftLocked()
}

func (tr *hostTracker) arrivalTimeLeftLocked() time.Duration {
	age := time.Since(tr.cluster.termStart)
	return max(reportTimeout-age, min(arrivalGap-time.Since(tr.lastArrival), maxArrivalPeriod-age), 0)
}

func (tr *hostTracker) buildLocked(recordVersion uint64) *hostTable {
	t := &hostTable{
		hosts: tr.index.copyHosts(), gatewayByHost: tr.cluster.timers.refreshHostContacts(tr.cluster.knownGateways()),
		revoked: tr.cluster.cache.copyRevokedHosts(), draining: map[string]bool{}, retired: map[string]bool{},
		builtAt: time.Now(), recordVersion: recordVersion,
	}
	if last := tr.table.builtAt; !last.IsZero() && t.builtAt.Sub(last) >= fleet.UnreachableAfter {
		tr.resumedAt = t.builtAt // the leader normally builds a table every second
	}
	termAge := time.Since(tr.cluster.termStart)
	silent := map[string]time.Duration{} // for hosts that are lost or about to be
	noteSilence := func(host string, d time.Duration) {
		if d >= hostLeaseTTL-lossWindow && t.gatewayByHost[host] == "" && !t.hosts[host].Kubernetes {
			silent[host] = d
		}
	}
	for name, h := range t.hosts {
		if h.Reported && !tr.arrived[name] {
			tr.arrived[name], tr.lastArrival = true, t.builtAt
		}
		noteSilence(name, min(h.SinceLastSeen, termAge))
	}
	t.reported = len(tr.arrived)
	expected, reachable, runtimes := 0, 0, 0
	stored := tr.cluster.cache.hostRecords()
	t.volumes = volumesOfHosts(t.hosts, stored)
	for name, h := range stored {
		if _, seen := t.hosts[name]; !seen && h.Value.Kubernetes {
			t.hosts[name] = fleet.HostState{Host: h.Value, SinceLastSeen: termAge}
		} else if !seen {
			noteSilence(name, termAge)
		}
		if h.Value.Retired {
			t.retired[name] = true
			continue
		}
		if t.stored++; h.Value.Draining {
			t.draining[name] = true
		}
		if h.Value.Kubernetes {
			runtimes++
			continue
		}
		// An idle host that this leader has never seen may have left long ago.
		if state, seen := t.hosts[name]; state.Reachable() {
			expected, reachable = expected+1, reachable+1
		} else if !state.Left && !tr.table.expired[name] && (seen || tr.cluster.cache.usage.storedSlotsOn(name) > 0) {
			expected++
		}
	}
	t.onlyRuntimes = runtimes > 0 && runtimes == t.stored
	if expected < largeFleet || 4*reachable >= expected {
		tr.outageSince = time.Time{}
	} else if tr.outageSince.IsZero() {
		tr.outageSince = t.builtAt
	}
	t.massOutage = !tr.outageSince.IsZero() && t.builtAt.Sub(tr.outageSince) < maxMassOutage
	t.expired = tr.expiredLocked(silent, t.massOutage)
	(&service.ClusterState{Hosts: t.hosts, Expired: t.expired, Revoked: t.revoked}).ExpireRevokedHosts()
	return t
}

// expiredLocked returns those of the silent hosts that count as lost. It adds none while the silence
// may be the leader's fault, because it has just stalled or is still admitting other hosts, or during
// a mass outage.
func (tr *hostTracker) expiredLocked(silent map[string]time.Duration, massOutage bool) map[string]bool {
	leaderBehind := massOutage || tr.arrivalTimeLeftLocked() > 0 || time.Since(tr.resumedAt) < reportTimeout
	moreToCome, overdue := false, false
	for name, d := range silent {
		moreToCome = moreToCome || d < hostLeaseTTL
		overdue = overdue || d >= hostLeaseTTL+lossWindow && !tr.table.expired[name]
	}
	postpone, expired := leaderBehind || moreToCome && !overdue, map[string]bool{}
	for name, d := range silent {
		if d >= hostLeaseTTL && (!postpone || tr.table.expired[name]) {
			expired[name] = true
		}
	}
	return expired
}
