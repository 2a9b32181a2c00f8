package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// reconciler plans the work of every service and runs at most one worker for each.
type reconciler struct {
	mirror      *mirror
	clocks      *clocks
	cluster     *cluster
	feed        *routeFeed
	hosts       Hosts
	newExecutor func(name string, work service.Work) *executor
	running     *sync.WaitGroup
	metrics     *metrics
	log         *slog.Logger

	mu      sync.Mutex // guards the maps, which are keyed by service
	workers map[string]bool
	needs   map[string]string // problems that need an operator
	pauses  map[string]held
}

// held is a service left alone after a failure that no saga's record speaks of.
type held struct {
	until   time.Time
	pause   time.Duration
	desired uint64 // version of the desired document then: another one ends the pause
	failure string // reported at the end of each pass; empty for a mere pause
}

// reconcile runs passes: over what has changed at once, over everything every
// few seconds.
func (r *reconciler) reconcile(ctx context.Context) {
	tick := time.NewTicker(passEvery)
	defer tick.Stop()
	r.pass(ctx, r.mirror.all())
	for {
		// One of: something changed, the time for a whole pass came, the term ended.
		select {
		case <-r.mirror.wake:
			r.pass(ctx, r.mirror.takeDirty())
		case <-tick.C:
			r.forget()
			r.feed.repairDrift(ctx)
			r.pass(ctx, r.everything())
			r.feed.settled()
			r.report()
			r.countFailedReleases()
		case <-ctx.Done():
			return
		}
	}
}

// pass plans each service that no worker has, and starts a worker where there
// is work. What fails for one service is kept for the report, and delays no other.
func (r *reconciler) pass(ctx context.Context, services []*service.Snapshot) {
	if len(services) == 0 {
		return
	}
	began := time.Now()
	w := r.cluster.world()
	for _, s := range services {
		if !r.free(s) {
			continue
		}
		if work := r.plan(s, w); work.Kind != service.WorkNone {
			r.work(ctx, s.Service)
		}
	}
	r.metrics.passed(time.Since(began), len(services))
}

// everything is each service of the store, and each of which a host runs something.
func (r *reconciler) everything() []*service.Snapshot {
	list := r.mirror.all()
	known := make(map[string]bool, len(list)) // :: service name → in the list
	for _, s := range list {
		known[s.Service] = true
	}
	for _, h := range r.hosts.States() {
		for _, i := range h.Instances {
			if !known[i.Service] {
				known[i.Service] = true
				list = append(list, r.mirror.snapshot(i.Service))
			}
		}
	}
	return list
}

// free says that no worker has the service, and that it is not left alone.
func (r *reconciler) free(s *service.Snapshot) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.workers[s.Service] {
		return false
	}
	p, ok := r.pauses[s.Service]
	return !ok || !time.Now().Before(p.until) || p.desired != s.Desired.Version
}

// plan decides what is next for a service, and notes what needs a person.
func (r *reconciler) plan(s *service.Snapshot, w *service.World) service.Work {
	r.clocks.see(s)
	work := service.Plan(s, w)
	r.mu.Lock()
	defer r.mu.Unlock()
	if old := r.needs[s.Service]; old != work.NeedsOperator {
		if work.NeedsOperator == "" {
			delete(r.needs, s.Service)
		} else {
			r.needs[s.Service] = work.NeedsOperator
			r.log.Error("needs an operator", "service", s.Service, "what", work.NeedsOperator)
		}
	}
	return work
}

// work starts the service's one worker.
func (r *reconciler) work(ctx context.Context, name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.workers[name] || ctx.Err() != nil {
		return
	}
	r.workers[name] = true
	r.metrics.workers.Inc()
	r.running.Go(func() {
		seen := r.attend(ctx, name)
		r.metrics.workers.Dec()
		r.mu.Lock()
		delete(r.workers, name)
		r.mu.Unlock()
		if s := r.mirror.snapshot(name); s != seen { // it changed since the worker's last look
			r.mirror.mark(name)
			r.mirror.wakeReconciler()
		}
	})
}

// attend does the service's work until there is none, or until some fails. It
// returns the snapshot that it looked at last.
func (r *reconciler) attend(ctx context.Context, name string) *service.Snapshot {
	var last service.Work
	for {
		s := r.mirror.snapshot(name)
		work := r.plan(s, r.cluster.world())
		if work.Kind == service.WorkNone || ctx.Err() != nil {
			r.resolve(name)
			return s
		}
		if same(work, last) {
			r.pause(s, "")
			return s
		}
		last = work
		if err := r.newExecutor(name, work).do(ctx, s, work); err != nil {
			if ctx.Err() == nil && !errors.Is(err, leader.ErrDeposed) {
				r.pause(r.mirror.snapshot(name), fmt.Sprintf("%s: %v", work.Kind, err))
				r.log.Warn("work failed", "service", name, "work", work.Kind, "error", err)
			}
			return s
		}
	}
}

// same says that what was just done is to be done again: it is left to a later pass.
func same(a, b service.Work) bool {
	return a.Kind == b.Kind && a.Saga.ID == b.Saga.ID && a.Revision == b.Revision && a.Version == b.Version
}

func (r *reconciler) pause(s *service.Snapshot, failure string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pauses[s.Service]
	p.pause = retry.Double(p.pause, firstPause, longestPause)
	if failure == "" {
		p.pause = firstPause
	}
	p.until, p.desired, p.failure = time.Now().Add(p.pause), s.Desired.Version, failure
	r.pauses[s.Service] = p
}

func (r *reconciler) resolve(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.pauses, name)
}

// report says, at the end of a pass, what failed.
func (r *reconciler) report() {
	r.mu.Lock()
	defer r.mu.Unlock()
	failures := 0
	for name, p := range r.pauses {
		if p.failure != "" {
			failures++
			r.log.Warn("a service could not be brought to what is wanted", "service", name, "error", p.failure, "again", max(time.Until(p.until), 0).Round(time.Second))
		}
	}
	r.metrics.failing(failures, len(r.needs))
}

func (r *reconciler) countFailedReleases() {
	n := 0
	for _, s := range r.mirror.all() {
		if _, failed := s.FailedRelease(); failed {
			n++
		}
	}
	r.metrics.failedReleases.Set(float64(n))
}

// forget drops what is known of services, revisions and sagas that are gone.
func (r *reconciler) forget() {
	r.clocks.forget(
		func(revision string) bool {
			return r.mirror.snapshot(state.OwnerOf(key(service.KindRevision, revision))).Revision(revision).Exists()
		},
		func(id string) bool { return r.mirror.snapshot(saga.OwnerOf(id)).Saga(id).Exists() },
	)
	r.mu.Lock()
	defer r.mu.Unlock()
	for name := range r.needs {
		if r.mirror.snapshot(name).Empty() {
			delete(r.needs, name)
		}
	}
	for name := range r.pauses {
		if r.mirror.snapshot(name).Empty() {
			delete(r.pauses, name)
		}
	}
}

func (r *reconciler) needsOperator(name string) string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.needs[name]
}
