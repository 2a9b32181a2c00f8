package controller

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// A resting service is checked again after restPerInstance for each of its instances, so that every
// service costs about the same. The check finds process exits, which do not end a rest.
const (
	restPerInstance = 500 * time.Millisecond
	maxRest         = time.Minute
)

// observation is a state of the cluster, and a time on the [hostIndex] clock that is no later.
type observation struct {
	*service.ClusterState
	clock uint64
}

func (c *cluster) observe() observation {
	clock := c.hosts.index.now()
	return observation{c.clusterState(), clock}
}

// restingServices lets a periodic check skip the services in which it found nothing to do, until their
// records, their hosts or the occupancy of their slots change. It is safe for concurrent use.
type restingServices struct {
	index *hostIndex

	mu    sync.Mutex
	rests map[string]rest // by service
}

type rest struct {
	snapshot *service.Snapshot
	clock    uint64
	until    time.Time
}

func newRestingServices(index *hostIndex) *restingServices {
	return &restingServices{index: index, rests: map[string]rest{}}
}

// add notes that the check found nothing in s. It has no effect unless s is [service.Snapshot.AtRest].
func (r *restingServices) add(s *service.Snapshot, o observation) {
	period := min(time.Duration(countSlots(s))*restPerInstance, maxRest)
	if period <= resyncInterval || !s.AtRest(o.ClusterState) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rests[s.Service] = rest{snapshot: s, clock: o.clock, until: time.Now().Add(period)}
}

// has reports whether the check may skip s.
func (r *restingServices) has(s *service.Snapshot, o observation) bool {
	r.mu.Lock()
	last := r.rests[s.Service]
	r.mu.Unlock()
	rejectsRoute := func(g service.KnownGateway) bool { return g.State != nil && g.State.Rejected[s.Service] != "" }
	return last.snapshot == s && time.Now().Before(last.until) && !r.index.changedAfter(s.Service, last.clock) &&
		!slices.ContainsFunc(o.Gateways, rejectsRoute)
}

// prune forgets the rests that have ended.
func (r *restingServices) prune() {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.rests, func(_ string, last rest) bool { return !time.Now().Before(last.until) })
}
