package controller

import (
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

const autoscaleInterval = 500 * time.Millisecond

// autoscaler adjusts the instance counts of active revisions to their demand. It runs alongside the
// services' workers, so that a rollout cannot delay it. Each change is one conditional write of a
// revision, which needs no saga: whoever finds a slot missing or leaving completes the change.
type autoscaler struct {
	*shared

	mu        sync.Mutex
	revisions map[string]*revisionScaling // by revision UID
	tasks     map[scalingTask]bool        // in progress
}

// revisionScaling is the autoscaler's state for one revision.
type revisionScaling struct {
	scaler autoscale.Scaler
	status scalingStatus
}

// scalingTask identifies background work on a revision. Stops are separate tasks, because they wait
// for clients and must not delay a scale-up.
type scalingTask struct {
	revision string
	op       placement.SlotOp
}

func (a *autoscaler) run(ctx context.Context) {
	tick := time.NewTicker(autoscaleInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			a.scaleAll(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// scaleAll decides the count of every autoscaled revision, and starts the work that this requires.
func (a *autoscaler) scaleAll(ctx context.Context) {
	cluster := sync.OnceValue(a.cluster.clusterState) // not needed while counts are steady
	active := map[string]bool{}
	for _, s := range a.cache.serviceSnapshots() {
		if !s.Scaling().Autoscaled() {
			continue
		}
		demand := a.cluster.Demand(s)
		a.cluster.idle.observe(s.Service, demand)
		for _, rev := range s.ActiveRevisions() {
			active[rev.Value.UID] = true
			a.act(ctx, s, rev.Value, a.decide(s, rev.Value, demand, cluster), cluster)
		}
	}
	a.cluster.idle.prune()
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.revisions, func(uid string, _ *revisionScaling) bool { return !active[uid] })
}

// decide returns the count that rev should have now, and records the reason.
func (a *autoscaler) decide(s *service.Snapshot, rev service.Revision, demand service.Demand, cluster func() *service.ClusterState) scalingStatus {
	a.mu.Lock()
	state := a.revisions[rev.UID]
	a.mu.Unlock()
	if state == nil {
		state = &revisionScaling{}
	}
	st := scalingStatus{
		service: s.Service, revision: rev.Name, settings: s.EffectiveDesired().Autoscaling, queue: rev.Template.Queue,
		spec: s.Scaling().ScalingSpec(rev), current: s.Scaling().InstanceCount(rev), asleep: s.Catalog.Value.Sleep.Asleep(),
	}
	sample, missing := a.measure(&st, rev, demand, cluster)
	sample.At = time.Since(a.cluster.termStart)
	st.Decision, st.missing = state.scaler.Decide(st.spec, st.current, sample), missing
	if st.Count != st.current {
		st.applyLimits(s, rev, cluster())
	}
	if st.Count < st.Needed {
		st.shortSince = cmp.Or(state.status.shortSince, time.Now())
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	state.status, a.revisions[rev.UID] = st, state
	return st
}

// applyLimits reduces a change of rev's count to what is safe and possible now.
func (st *scalingStatus) applyLimits(s *service.Snapshot, rev service.Revision, cs *service.ClusterState) {
	switch {
	case s.Scaling().AutoscalingSuspended(cs), st.Count < st.current && s.Operations().InstancesInUseBySaga(),
		!s.Scaling().AutoscalerPlaces(rev) && s.Operations().RolloutRunning():
		st.Count, st.Reason = st.current, reasonOperationInProgress
	case st.Count < st.current && s.IsPool(): // unlike a request, a task gets no time to finish
		if busy := min(len(rev.In(cs).BusySlots()), st.current, st.spec.Max); st.Count < busy {
			st.Count, st.Reason = busy, reasonWorkersBusy
		}
	case st.Count > st.current:
		if limit := max(rev.In(cs).GrowthLimit(), st.current); st.Count > limit {
			st.Count, st.Reason = limit, reasonInstancesCrashing
		}
		if p := placement.Place(rev, placement.ResizeGoal(rev, st.Count, cs), cs); p.Shortage != nil {
			st.Count, st.Reason, st.shortage = max(len(p.Revision.Slots), st.current), reasonNoCapacity, p.Shortage
		}
	}
}

// act starts the tasks that bring rev's instances to the decided count.
func (a *autoscaler) act(ctx context.Context, s *service.Snapshot, rev service.Revision, st scalingStatus, cluster func() *service.ClusterState) {
	if st.Count != st.current {
		a.start(ctx, rev, placement.OpPlace, func(x *slotExecutor) error { return a.resize(ctx, x, s, rev, st) })
	}
	for _, op := range placement.AutoscalerOps(s.Scaling(), rev, cluster) {
		a.start(ctx, rev, op, func(x *slotExecutor) error { return x.apply(ctx, op, rev.Name) })
	}
}

// start runs a task in the background, unless one of its kind is still running for rev.
func (a *autoscaler) start(ctx context.Context, rev service.Revision, op placement.SlotOp, run func(*slotExecutor) error) {
	task := scalingTask{rev.Name, op}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.tasks[task] {
		return
	}
	a.tasks[task] = true
	a.running.Go(func() {
		if failed := a.report(ctx, rev, op, run(newActions(a.shared, rev.Service).slots)); failed {
			retry.Sleep(ctx, initialBackoff)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.tasks, task)
	})
}

// report logs the error of a task, and reports whether it was an unexpected one.
func (a *autoscaler) report(ctx context.Context, rev service.Revision, op placement.SlotOp, err error) bool {
	err = ignoreError(err, saga.ErrStale, leader.ErrDeposed)
	a.warn(ctx, err, "autoscaling failed", "service", rev.Service, "revision", rev.Name, "task", op)
	return err != nil
}

// resize stores a revision's new count and slots, and starts the added ones in the background. It fails with
// [saga.ErrStale] if the records that the decision was based on have changed.
func (a *autoscaler) resize(ctx context.Context, x *slotExecutor, s *service.Snapshot, rev service.Revision, st scalingStatus) error {
	rev.AutoscaledCount = st.Count
	p := placement.Result{Revision: rev}
	if s.Scaling().AutoscalerPlaces(rev) || st.Count == 0 { // otherwise a scale saga applies the count
		cs := a.cluster.clusterState()
		p = placement.Place(rev, placement.ResizeGoal(rev, st.Count, cs), cs) // as many as fit
	}
	a.timers.markScaled(rev.Name)
	err := x.store(ctx, nil, s, p, requireUnchanged(service.KindDesired, s.Service, s.Desired), requireUnchanged(service.KindCatalog, s.Service, s.Catalog))
	if err != nil {
		return err
	}
	a.metrics.autoscales.WithLabelValues(st.direction()).Inc()
	a.log.Info("autoscaled", "service", s.Service, "revision", rev.Name, "from", st.current, "to", st.Count, "reason", st.Reason, "demand", st.Demand)
	// A restart in progress does not have to replace the processes that start now.
	p.Revision.RestartGeneration = max(rev.RestartGeneration, s.Operations().PendingRestart())
	a.running.Go(func() { a.report(ctx, rev, placement.OpStart, x.starter.assign(ctx, nil, p.Revision, p.Added)) })
	return nil
}
