package controller

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/autoscale"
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
	revision, kind string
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
			a.act(ctx, s, rev, a.decide(s, rev.Value, demand, cluster), cluster)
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
		spec: s.Scaling().ScalingSpec(rev), current: s.Scaling().InstanceCount(rev), missing: demand.Missing, asleep: s.Catalog.Value.Sleep.Asleep(),
	}
	st.Decision = state.scaler.Decide(st.spec, st.current, autoscale.Sample{
		At: time.Since(a.cluster.termStart), Demand: demand.ByRevision[rev.Name],
		Unconfirmed: demand.Unconfirmed[rev.Name], Incomplete: len(demand.Missing) > 0,
		Starting: demand.ByRevision[rev.Name] > st.spec.Capacity(st.current) && rev.In(cluster()).AwaitsFirstInstance(),
	})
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
		if placed, err := rev.Resize(st.Count, cs); err != nil {
			st.Count, st.Reason, st.shortage = max(len(placed.SlotsStayingInPlace(cs)), st.current), reasonNoCapacity, err
		}
	}
}

// act starts the tasks that bring rev's instances to the decided count.
func (a *autoscaler) act(ctx context.Context, s *service.Snapshot, doc service.Doc[service.Revision], st scalingStatus, cluster func() *service.ClusterState) {
	rev := doc.Value
	repair := s.Operations().RolloutRunning() && s.Scaling().AutoscalerPlaces(rev) && !s.Scaling().AutoscalingSuspended(cluster())
	if st.Count != st.current || repair && needsResize(rev, st.Count, cluster()) {
		a.start(ctx, rev, "resize", func(r *resizer) error {
			placed, err := r.resize(ctx, s, doc, st)
			if added := slotsAdded(rev, placed); err == nil && len(added) > 0 {
				a.running.Go(func() { a.report(ctx, rev, "start", r.starter.assign(ctx, nil, placed, added)) })
			}
			return err
		})
	}
	if repair && !a.timers.RecentlyScaled(rev.Name) && len(rev.In(cluster()).MissingSlots()) > 0 {
		a.start(ctx, rev, "repair", func(r *resizer) error { return r.startMissing(ctx, rev) })
	}
	if s.Scaling().AutoscalerStops(rev) && !s.Operations().InstancesInUseBySaga() &&
		!s.Scaling().AutoscalingSuspended(cluster()) && rev.HasStoppableSlots(cluster()) && !awaitsReplacement(rev, cluster()) {
		a.start(ctx, rev, "stop", func(r *resizer) error { return r.stopLeaving(ctx, rev) })
	}
}

// awaitsReplacement reports whether rev is leaving a lost host, and has no live instance elsewhere yet.
// That host may still be running the revision's last instances, so they must not be stopped. See also
// [service.Revision.AwaitsReplacements].
func awaitsReplacement(rev service.Revision, cs *service.ClusterState) bool {
	isLive := func(s service.Slot) bool {
		_, live := findLive(rev.Processes(s, cs), 0)
		return live
	}
	onLostHost := func(s service.Slot) bool { return cs.Expired[s.Host] && !cs.Revoked[s.Host] }
	return len(rev.Slots) > 0 && slices.ContainsFunc(rev.Leaving, onLostHost) && !slices.ContainsFunc(rev.Slots, isLive) || rev.AwaitsReplacements(cs)
}

// needsResize reports whether rev can be brought closer to n instances on usable hosts.
func needsResize(rev service.Revision, n int, cs *service.ClusterState) bool {
	placed, _ := rev.Resize(n, cs)
	return placed.NextIndex > rev.NextIndex
}

func slotsAdded(before, after service.Revision) []service.Slot {
	return service.SlotsExcept(after.Slots, before.Slots)
}

// start runs a task in the background, unless one of its kind is still running for rev.
func (a *autoscaler) start(ctx context.Context, rev service.Revision, kind string, run func(*resizer) error) {
	task := scalingTask{rev.Name, kind}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.tasks[task] {
		return
	}
	a.tasks[task] = true
	a.running.Go(func() {
		if failed := a.report(ctx, rev, kind, run(&resizer{newActions(a.shared, rev.Service)})); failed {
			retry.Sleep(ctx, initialBackoff)
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.tasks, task)
	})
}

// report logs the error of a task, and reports whether it was an unexpected one.
func (a *autoscaler) report(ctx context.Context, rev service.Revision, kind string, err error) bool {
	err = ignoreError(err, saga.ErrStale, leader.ErrDeposed)
	a.warn(ctx, err, "autoscaling failed", "service", rev.Service, "revision", rev.Name, "task", kind)
	return err != nil
}

// resizer carries out the autoscaler's decisions for one service.
type resizer struct{ *actions }

// resize stores a revision's new count and slots, and returns the revision to assign. It fails with
// [saga.ErrStale] if the records that the decision was based on have changed.
func (r *resizer) resize(ctx context.Context, s *service.Snapshot, doc service.Doc[service.Revision], st scalingStatus) (service.Revision, error) {
	cs := r.op.clusterState()
	doc.Value.AutoscaledCount = st.Count
	if s.Scaling().AutoscalerPlaces(doc.Value) || st.Count == 0 { // otherwise a scale saga applies the count
		doc.Value, _ = doc.Value.Resize(st.Count, cs) // as many as fit
	}
	r.op.timers.markScaled(doc.Value.Name)
	_, err := r.op.commitPlacement(ctx, s, putRevision(doc),
		requireUnchanged(service.KindDesired, s.Service, s.Desired), requireUnchanged(service.KindCatalog, s.Service, s.Catalog))
	if err != nil {
		return doc.Value, err
	}
	if st.Count != st.current {
		r.op.metrics.autoscales.WithLabelValues(st.direction()).Inc()
		r.op.log.Info("autoscaled", "service", s.Service, "revision", doc.Value.Name,
			"from", st.current, "to", st.Count, "reason", st.Reason, "demand", st.Demand)
	}
	// A restart in progress does not have to replace the processes that start now.
	doc.Value.RestartGeneration = max(doc.Value.RestartGeneration, s.Operations().PendingRestart())
	return doc.Value, nil
}

// startMissing assigns the slots that their hosts do not report.
func (r *resizer) startMissing(ctx context.Context, rev service.Revision) error {
	missing := rev.In(r.op.clusterState()).MissingSlots()
	r.op.timers.markScaled(rev.Name)
	r.op.metrics.repairs.WithLabelValues("slots").Add(float64(len(missing)))
	return r.starter.assign(ctx, nil, rev, missing)
}

// stopLeaving stops rev's leaving slots once no client uses them, and removes them from its record.
func (r *resizer) stopLeaving(ctx context.Context, rev service.Revision) error {
	if err := r.op.awaitReportsAfterElection(ctx, nil, rev.Leaving); err != nil {
		return err
	}
	return r.stopper.stopAndRemoveLeaving(ctx, nil, rev, service.StopScaledDown)
}
