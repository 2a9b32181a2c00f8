package controller

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// PoolWorker returns the queue of the worker with the verified assignment p, and whether the worker
// may lease new tasks. One that may not can still extend, complete and fail the tasks that it holds.
// The error is Forbidden if the worker has no queue. It reads only the leader's cache.
func (c *Controller) PoolWorker(p fleet.Placement) (queue string, mayLease bool, err error) {
	t := c.term.Load()
	if t == nil {
		return "", false, errcode.New(errcode.Unavailable, "retry in a few seconds", "this replica is not the leader")
	}
	queue, mayLease, err = t.cache.snapshot(p.Service).PoolWorker(p)
	switch {
	case err != nil:
		return "", false, errcode.Wrap(errcode.Forbidden, "", err)
	case queue == "":
		return "", false, errcode.New(errcode.Forbidden, "run: fairlead pool deploy "+p.Service+" --queue QUEUE", "%s has no queue", p.Revision)
	}
	return queue, mayLease && !t.cache.isHostExcluded(p.Host), nil
}

// PoolSpansHosts reports whether the revision of worker p has workers on hosts other than p's.
func (c *Controller) PoolSpansHosts(p fleet.Placement) bool {
	t := c.term.Load()
	return t != nil && slices.ContainsFunc(t.cache.snapshot(p.Service).Revision(p.Revision).Value.Slots, func(s service.Slot) bool { return s.Host != p.Host })
}

// RecordPoolTask notes that worker p has completed or failed a task, to find hosts on which tasks fail.
func (c *Controller) RecordPoolTask(p fleet.Placement, failed bool) {
	if t := c.term.Load(); t != nil {
		// Without a digest, these results are kept apart from those of starting the workers.
		t.cluster.failures.RecordTask(service.Revision{Service: p.Service}, p.Host, failed, time.Now())
	}
}

// updatePoolsGauge exports the number of pools that have an alert.
func (r *reconciler) updatePoolsGauge() {
	var cs *service.ClusterState
	n := 0
	for _, s := range r.cache.serviceSnapshots() {
		if !s.IsPool() {
			continue
		}
		if cs == nil {
			cs = r.cluster.clusterState()
		}
		n += len(s.PoolAlerts(cs))
	}
	r.metrics.crashingPools.Set(float64(n))
}
