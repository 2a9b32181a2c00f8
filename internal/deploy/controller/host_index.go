package controller

import (
	"maps"
	"slices"
	"sync"
	"time"
	"weak"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// heartbeatPollInterval is how often all hosts are read, to learn when each was last seen. It doubles in a
// large fleet.
const heartbeatPollInterval = 500 * time.Millisecond

// hostIndex groups the instances that hosts report by service. It is safe for concurrent use.
type hostIndex struct {
	source Hosts

	mu       sync.Mutex
	version  uint64    // of source
	polledAt time.Time // when all hosts were last read
	hosts    map[string]*fleet.HostState
	services map[string]*indexedService
	// clock advances with each change that can give a service work; see changedAfter.
	clock, allChangedAt uint64
}

// indexedService holds the instances of one service.
type indexedService struct {
	byHost    map[string][]*fleet.Instance
	changedAt uint64 // by hostIndex.clock
	// reports is a copy of the instances, which readers share until those change. It is weak, so that a service at rest has none.
	reports weak.Pointer[service.Reports]
}

var noReports = service.NewReports(nil)

func newHostIndex(source Hosts) *hostIndex {
	return &hostIndex{source: source, hosts: map[string]*fleet.HostState{}, services: map[string]*indexedService{}}
}

// refresh applies the latest reports. It returns false if at most the hosts' instances have changed.
func (x *hostIndex) refresh() (hostsChanged bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if time.Since(x.polledAt) >= heartbeatPollInterval*time.Duration(min(1+len(x.hosts)/500, 2)) {
		x.version = 0
	}
	changes := x.source.ChangesSince(x.version)
	x.version = changes.Version
	for _, h := range changes.Hosts {
		old := x.hosts[h.Name]
		if old == nil {
			old = &fleet.HostState{}
			x.hosts[h.Name] = old
		}
		x.replaceInstances(h.Name, old.Instances, h.Instances)
		if !sameCondition(old, &h) {
			hostsChanged = true
			for i := range h.Instances {
				x.services[h.Instances[i].Service].changedAt = x.tick()
			}
		}
		*old = h
	}
	if !changes.Complete {
		return hostsChanged
	}
	x.polledAt = time.Now()
	if len(x.hosts) > len(changes.Hosts) {
		x.removeHostsExcept(changes.Hosts)
	}
	return true
}

func (x *hostIndex) removeHostsExcept(keep []fleet.HostState) {
	gone := maps.Clone(x.hosts)
	for _, h := range keep {
		delete(gone, h.Name)
	}
	for name, h := range gone {
		x.replaceInstances(name, h.Instances, nil)
		delete(x.hosts, name)
	}
}

// sameCondition reports whether two states of a host allow the same commands and placements.
func sameCondition(a, b *fleet.HostState) bool {
	return a.Host == b.Host && a.Connected == b.Connected && a.Reachable() == b.Reachable() && a.Reported == b.Reported &&
		a.Leaving == b.Leaving && a.Left == b.Left && a.UnschedulableReason == b.UnschedulableReason &&
		a.MemoryBytes == b.MemoryBytes && a.MilliCPU == b.MilliCPU && maps.Equal(a.Labels, b.Labels) &&
		a.AdminsOnly == b.AdminsOnly && a.RefusesLimits == b.RefusesLimits &&
		a.NoLimitsReason == b.NoLimitsReason && a.PausedReason == b.PausedReason && len(a.Rejected) == len(b.Rejected)
}

// replaceInstances replaces a host's list. Services whose instances are unchanged keep their reports.
func (x *hostIndex) replaceInstances(host string, before, after []*fleet.Instance) {
	removed, added := fleet.TrimCommon(before, after)
	if len(removed)+len(added) == 0 {
		return
	}
	grouped := map[string][]*fleet.Instance{}
	for _, i := range slices.Concat(removed, added) {
		grouped[i.Service] = nil
	}
	for _, i := range after {
		if list, affected := grouped[i.Service]; affected {
			grouped[i.Service] = append(list, i)
		}
	}
	for name, list := range grouped {
		s := x.services[name]
		if s == nil {
			s = &indexedService{byHost: map[string][]*fleet.Instance{}}
			x.services[name] = s
		}
		if !slices.EqualFunc(s.byHost[host], list, fleet.SameReport) {
			s.reports = weak.Pointer[service.Reports]{}
			if !maps.Equal(occupancy(s.byHost[host]), occupancy(list)) {
				s.changedAt = x.tick()
			}
		}
		if s.byHost[host] = list; list == nil {
			delete(s.byHost, host)
		}
		if len(s.byHost) == 0 {
			delete(x.services, name)
		}
	}
}

// occupant is the part of an instance's report that an ordinary restart does not change.
type occupant struct {
	slot, revisionUID string
	sleep             fleet.SleepGeneration
	crashLooping      bool
	wait              fleet.WaitReason
}

func occupancy(instances []*fleet.Instance) map[occupant]bool {
	out := make(map[occupant]bool, len(instances))
	for _, i := range instances {
		out[occupant{i.Slot, i.RevisionUID, i.Sleep, i.CrashLooping(), i.WaitReason}] = true
	}
	return out
}

func (x *hostIndex) tick() uint64 {
	x.clock++
	return x.clock
}

func (x *hostIndex) now() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.clock
}

// markAllChanged makes every service count as changed now.
func (x *hostIndex) markAllChanged() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.allChangedAt = x.tick()
}

// changedAfter reports whether the occupants of the service's slots, or the condition of their hosts,
// changed after the given result of now.
func (x *hostIndex) changedAfter(name string, clock uint64) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	s := x.services[name]
	return s == nil || max(s.changedAt, x.allChangedAt) > clock
}

// reports returns a service's instances, ordered by host. The result stays the same until they change.
func (x *hostIndex) reports(name string) *service.Reports {
	x.mu.Lock()
	defer x.mu.Unlock()
	s := x.services[name]
	if s == nil {
		return noReports
	}
	reports := s.reports.Value()
	if reports == nil {
		reports = service.NewReports(s.copyInstances())
		s.reports = weak.Make(reports)
	}
	return reports
}

func (s *indexedService) copyInstances() []fleet.Instance {
	n := 0
	for _, list := range s.byHost {
		n += len(list)
	}
	all := make([]fleet.Instance, 0, n)
	for _, host := range slices.Sorted(maps.Keys(s.byHost)) {
		for _, i := range s.byHost[host] {
			all = append(all, *i)
		}
	}
	return all
}

// serviceNames returns the services that have a process on any host.
func (x *hostIndex) serviceNames() []string {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Collect(maps.Keys(x.services))
}

// host returns a host's state as of the last refresh, or the zero value.
func (x *hostIndex) host(name string) fleet.HostState {
	x.mu.Lock()
	defer x.mu.Unlock()
	if h := x.hosts[name]; h != nil {
		return *h
	}
	return fleet.HostState{}
}

// copyHosts returns the state of every host, by name.
func (x *hostIndex) copyHosts() map[string]fleet.HostState {
	x.mu.Lock()
	defer x.mu.Unlock()
	out := make(map[string]fleet.HostState, len(x.hosts))
	for name, h := range x.hosts {
		out[name] = *h
	}
	return out
}
