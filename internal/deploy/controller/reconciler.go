package controller

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// reconciler plans the work of every service and runs at most one worker for each.
type reconciler struct {
	*shared
	resting  *restingServices
	rollouts *rolloutWriter

	mu       sync.Mutex        // guards the maps, which are keyed by service
	workers  map[string]bool   // true while the service's worker runs
	problems map[string]string // problems that need an operator
	backoffs map[string]serviceBackoff
}

// serviceBackoff delays a service's reconciliation after its work failed or made no progress.
type serviceBackoff struct {
	until          time.Time
	delay          time.Duration
	desiredVersion uint64 // version of the desired state; a change cancels the backoff
	failure        string // error to log; empty if the work only failed to make progress
}

// run reconciles changed services immediately, and all that are not at rest every resyncInterval.
func (r *reconciler) run(ctx context.Context) {
	tick := time.NewTicker(resyncInterval)
	defer tick.Stop()
	r.reconcileAll(ctx, r.cache.serviceSnapshots())
	for gatewaysChanged := r.gateways.Changed(); ; {
		select {
		case <-gatewaysChanged:
			gatewaysChanged = r.gateways.Changed()
			r.rollouts.checkConvicted()
		case <-r.cache.wake:
			r.startWorkers(ctx, r.cache.takeDirty())
		case <-tick.C:
			r.prune()
			r.feed.repairDrift(ctx)
			// While a large fleet reconnects, a pass would find nothing that it may do, and would delay the first views.
			if r.cluster.tracker.current().stored < largeFleet || !r.cluster.hostsReconnecting() {
				r.reconcileAll(ctx, r.allServices())
			}
			r.feed.retryDeferredSend()
			r.reportFailures()
			r.updateWorkloadGauges()
		case <-ctx.Done():
			return
		}
	}
}

// reconcileAll reconciles the complete list of services and exports their number as a metric.
func (r *reconciler) reconcileAll(ctx context.Context, services []*service.Snapshot) {
	r.metrics.services.Set(float64(len(services)))
	r.metrics.sleepingServices.Set(float64(count(services, func(s *service.Snapshot) bool { return s.Catalog.Value.Sleep.Asleep() })))
	r.startWorkers(ctx, services)
}

// startWorkers starts a worker for each of the services that has work to do and no worker yet. A
// failure in one service does not delay the others. It also checks their rollouts, with or without a worker.
func (r *reconciler) startWorkers(ctx context.Context, services []*service.Snapshot) {
	if len(services) == 0 {
		return
	}
	start := time.Now()
	w := r.cluster.observe()
	for _, s := range services {
		r.rollouts.check(ctx, s, w.ClusterState)
		if r.resting.has(s, w) && !r.budgetOutdated(s, w.ClusterState) || !r.canStartWorker(s) {
			continue
		}
		if work := r.planWork(s, w); work.Kind != planner.WorkNone {
			r.startWorker(ctx, s.Service)
		}
	}
	r.metrics.reconcileDuration.Observe(time.Since(start).Seconds())
}

// allServices returns the services that are in the store or have a process on any host.
func (r *reconciler) allServices() []*service.Snapshot {
	list := r.cache.serviceSnapshots()
	r.cluster.tracker.current()
	for _, name := range r.cluster.tracker.index.serviceNames() {
		if s := r.cache.snapshot(name); s.Empty() {
			list = append(list, s)
		}
	}
	return list
}

// canStartWorker reports whether the service has no worker and is not backing off.
func (r *reconciler) canStartWorker(s *service.Snapshot) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.workers[s.Service] {
		return false
	}
	p, ok := r.backoffs[s.Service]
	return !ok || !time.Now().Before(p.until) || p.desiredVersion != s.Desired.Version
}

// planWork decides what to do next for the service, and tracks problems that need an operator.
func (r *reconciler) planWork(s *service.Snapshot, w observation) planner.Work {
	r.timers.clearObsolete(s)
	work := planner.Plan(s, w.ClusterState)
	if work.Kind == planner.WorkNone && r.budgetOutdated(s, w.ClusterState) {
		work.Kind = planner.WorkAssignBudget
	}
	if work.Kind == planner.WorkNone && work.NeedsOperator == "" {
		r.resting.add(s, w)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if work.NeedsOperator == "" {
		delete(r.problems, s.Service)
	} else if work.NeedsOperator != r.problems[s.Service] {
		r.problems[s.Service] = work.NeedsOperator
		r.log.Error("service requires manual action", "service", s.Service, "problem", work.NeedsOperator)
	}
	return work
}

// startWorker starts the service's worker unless it is already running.
func (r *reconciler) startWorker(ctx context.Context, name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.workers[name] || ctx.Err() != nil {
		return
	}
	r.workers[name] = true
	r.metrics.workers.Inc()
	r.running.Go(func() {
		seen := r.runWorker(ctx, name)
		r.cache.usage.plan(name, nil)
		r.metrics.workers.Dec()
		r.mu.Lock()
		delete(r.workers, name)
		r.mu.Unlock()
		if s := r.cache.snapshot(name); s != seen { // changed since the worker last planned
			r.cache.markDirty(name)
		}
	})
}

// runWorker plans and executes the service's work until none is left or an operation fails. It
// returns the snapshot that the last plan was based on.
func (r *reconciler) runWorker(ctx context.Context, name string) *service.Snapshot {
	const maxConflicts = 3
	var last planner.Work
	for conflicts := 0; ; {
		s := r.cache.snapshot(name)
		work := r.planWork(s, r.cluster.observe())
		if work.Kind == planner.WorkNone || ctx.Err() != nil {
			r.resetBackoff(name)
			return s
		}
		if sameWork(work, last) { // leave repeated work to a later pass, to avoid a busy loop
			r.backOff(s, "")
			return s
		}
		last = work
		err := (&executor{newActions(r.shared, name)}).execute(ctx, s, work)
		if errors.Is(err, saga.ErrStale) && conflicts < maxConflicts {
			// Another writer, such as the rollout's, came first. That is no reason to delay the work.
			conflicts, last = conflicts+1, planner.Work{}
			continue
		}
		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, leader.ErrDeposed) {
				r.backOff(r.cache.snapshot(name), fmt.Sprintf("%s: %v", work.Kind, err))
				r.log.Warn("operation failed", "service", name, "work", work.Kind, "error", err)
			}
			return s
		}
	}
}

// sameWork reports whether a and b have the same kind, operation, revision, saga ID and saga version.
func sameWork(a, b planner.Work) bool {
	return a.Kind == b.Kind && a.Op == b.Op && a.Saga.ID == b.Saga.ID && a.Revision == b.Revision && a.SagaVersion == b.SagaVersion
}

// backOff delays the service's next reconciliation. failure is the error message, if any.
func (r *reconciler) backOff(s *service.Snapshot, failure string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.backoffs[s.Service]
	p.delay = retry.Double(p.delay, initialBackoff, maxBackoff)
	if failure == "" {
		p.delay = initialBackoff
	}
	p.until, p.desiredVersion, p.failure = time.Now().Add(p.delay), s.Desired.Version, failure
	r.backoffs[s.Service] = p
}

func (r *reconciler) resetBackoff(serviceName string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.backoffs, serviceName)
}

// reportFailures logs the services that are backing off after an error and updates the metrics.
func (r *reconciler) reportFailures() {
	r.mu.Lock()
	defer r.mu.Unlock()
	failures := 0
	for name, p := range r.backoffs {
		if p.failure != "" {
			failures++
			r.log.Warn("cannot reconcile service", "service", name, "error", p.failure, "retry_in", max(time.Until(p.until), 0).Round(time.Second))
		}
	}
	r.metrics.failingServices.Set(float64(failures))
	r.metrics.needsOperator.Set(float64(len(r.problems)))
}

// updateWorkloadGauges counts the failed releases and the pools whose instances keep exiting.
func (r *reconciler) updateWorkloadGauges() {
	cs := sync.OnceValue(r.cluster.clusterState) // not needed without pools or volumes
	failed, crashing := 0, 0
	for _, s := range r.cache.serviceSnapshots() {
		if _, ok := s.Operations().FailedRelease(); ok {
			failed++
		}
		if s.IsPool() {
			crashing += len(health.PoolAlerts(s, cs()))
		}
	}
	r.metrics.failedReleases.Set(float64(failed))
	r.metrics.crashingPools.Set(float64(crashing))
	r.metrics.unavailableVolumes.Set(float64(len(r.cache.volumeProblems(cs))))
}

// prune drops the state of deleted services, revisions and sagas.
func (r *reconciler) prune() {
	r.cluster.rollouts.prune()
	r.resting.prune()
	r.pools.prune()
	for name := range r.budgets.Range {
		if r.cache.snapshot(name.(string)).Empty() {
			r.budgets.Delete(name)
		}
	}
	r.cache.usage.pruneTenures()
	r.timers.prune(
		func(revision string) bool {
			return r.cache.snapshot(state.OwnerOf(records.Key(service.KindRevision, revision))).Revision(revision).Exists()
		},
		func(id string) bool { return r.cache.snapshot(saga.OwnerOf(id)).Saga(id).Exists() },
	)
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.problems, func(name, _ string) bool { return r.cache.snapshot(name).Empty() })
	maps.DeleteFunc(r.backoffs, func(name string, _ serviceBackoff) bool { return r.cache.snapshot(name).Empty() })
}

// needsOperator describes the service's problem that requires manual action, or returns "".
func (r *reconciler) needsOperator(name string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problems[name]
}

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
	clock := c.tracker.index.now()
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

// add notes that the check found nothing in s. It has no effect unless s is [planner.AtRest].
func (r *restingServices) add(s *service.Snapshot, o observation) {
	period := min(time.Duration(countSlots(s))*restPerInstance, maxRest)
	if period <= resyncInterval || !planner.AtRest(s, o.ClusterState) {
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
