package controller

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/planner"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Analyzer compares the requests that revisions serve. Its methods must not block.
type Analyzer interface {
	// Compare, Suspect and Accusation are described in [rollout.Observer].
	Compare(canary.Key, canary.Options) canary.Result
	Suspect(service, revision, baseline string, o canary.Options) canary.Suspicion
	Accusation(service, revision, baseline string) canary.Accusation
	// Rehearsals says how far the proxies of a service's callers have got with trying a revision.
	Rehearsals(service, revision string) canary.RehearsalState
	// CallersOf returns the workloads that have called a service lately, and Recent the requests that it has served.
	CallersOf(service string) []string
	Recent(service string) canary.Seconds
	// SlowStart returns the steps below 100% and the length of the service's slow start.
	SlowStart(service string) (percents []int, total time.Duration)
}

// rolloutObserver implements rollout.Observer for one leadership term.
type rolloutObserver struct {
	Analyzer
	*gateReader             // nil for moves and templates, which have no gates
	cache       *storeCache // nil for moves and templates, which are not of deployed services
	watchPeriod time.Duration

	mu     sync.Mutex
	stages map[rolloutTimer]rolloutStage
}

type rolloutTimer struct{ service, name string }

// rolloutStage records when this leader first saw a timer in its current stage.
type rolloutStage struct {
	name        string
	since, used time.Time
	requests    uint64
}

func (o *rolloutObserver) WatchPeriod() time.Duration { return o.watchPeriod }

func (o *rolloutObserver) Progress(service, timer, stage string, requests uint64) (time.Duration, uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := o.stages[rolloutTimer{service, timer}]
	if s.name != stage || requests < s.requests { // the comparison may have started again
		s = rolloutStage{name: stage, since: time.Now(), requests: requests}
	}
	s.used = time.Now()
	o.stages[rolloutTimer{service, timer}] = s
	return time.Since(s.since), requests - s.requests
}

func (o *rolloutObserver) Since(service, condition string, holds bool) (time.Duration, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	s, ok := o.stages[rolloutTimer{service, condition}]
	if !ok && !holds {
		return 0, false
	}
	if s.used = time.Now(); holds {
		s.since = s.used
	}
	o.stages[rolloutTimer{service, condition}] = s
	return s.used.Sub(s.since), true
}

// prune forgets the timers of revisions that are no longer judged. Every pass reads the others.
func (o *rolloutObserver) prune() {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.stages, func(_ rolloutTimer, s rolloutStage) bool { return time.Since(s.used) > 15*resyncInterval })
}

// Rollout returns the progress of the service's rollout. ok is false if its latest revision replaced no other,
// or this replica is not the leader.
func (c *Controller) Rollout(name string) (_ service.RolloutStatus, ok bool) {
	t := c.term.Load()
	if t == nil {
		return service.RolloutStatus{}, false
	}
	s := t.cache.snapshot(name)
	return t.cluster.rollouts.status(s, t.cluster.clusterState()).RolloutStatus, s.Catalog.Value.Rollout.Revision != ""
}

// evaluate returns the judge's decision about the service's rollout.
func (o *rolloutObserver) evaluate(s *service.Snapshot, cs *service.ClusterState) rollout.Decision {
	return rollout.Evaluate(s.WithWorkingSlots(cs), cs, o)
}

// status returns the rollout's live status. A decision is reported only once it is stored.
func (o *rolloutObserver) status(s *service.Snapshot, cs *service.ClusterState) rollout.Decision {
	d, c := o.evaluate(s, cs), s.Catalog.Value
	if stored := c.Rollout; d.Changed {
		if d.Revision == stored.Revision {
			stored.Analysis = d.Analysis
		}
		d.Rollout, d.Serving, d.Waiting = stored, service.PercentOf(c.Traffic, stored.Revision), false
		if stored.Reason != service.ReasonBreaksCaller {
			d.BrokenCaller = ""
		}
	}
	return d
}

// alerts returns the alerts of the service's rollout, and of the outages that discovery cannot see: a wake-up that
// fails, a dead revision beside a working one, and a handover that outlasts the requests that wait for it.
func (o *rolloutObserver) alerts(s *service.Snapshot, cs *service.ClusterState) condition.Alerts {
	if s.Desired.Value.Deleted {
		return nil
	}
	out := condition.Alerts(o.status(s, cs).Alerts(s))
	if failed, ok := s.Operations().FailedTrafficCommand(); ok {
		out.Raise(condition.TrafficChangeFailed, "A rollback or traffic change failed, so {traffic}: "+
			"{error}. Run `fairlead retry {service}` or `fairlead abort {service}`.",
			s.Catalog.Value.Summary(s.Desired.Value.Template.Kind), failed.Error, s.Service)
	}
	traffic := s.Catalog.Value.Traffic
	for _, p := range traffic {
		if p.Percent > 0 && (p.Percent < 100 || s.Scaling().MaySleep()) && rollout.Overdue(s.WithWorkingSlots(cs), p.Revision, cs, o) {
			out.Raise(condition.NoHealthyInstances, "No instance of {revision} has become ready since it was started. Run `fairlead instances {service}`.",
				p.Revision, s.Service)
			break
		}
	}
	if routes := s.Routes; routes.Value.Queueing() && len(traffic) > 0 {
		t := s.Revision(service.Primary(traffic)).Value.Template
		queued, _ := o.Progress(s.Service, "queueing", routes.Value.QueuedAt.Format(time.RFC3339Nano), 0)
		if queued > min(t.EffectiveRequestTimeout(), t.EffectiveReadyTimeout()) {
			out.Raise(condition.NoHealthyInstances, "Requests time out while they wait for a handover to finish. Run `fairlead explain {service}`.", s.Service)
		}
	}
	return out
}

// rolloutWriter evaluates rollouts and stores the decisions, which traffic sagas then apply. It runs beside the
// services' workers, so that no operation suspends a watch.
type rolloutWriter struct {
	*shared
	writing sync.Map // has the services whose decision is being stored
	due     sync.Map // has the services whose next check is scheduled
}

const (
	// experimentInterval is the time between checks during an experiment, whose periods last only seconds.
	experimentInterval = 250 * time.Millisecond
	// firstErrorsWithin is how soon after a change of its share a release usually breaks its callers, if it does.
	firstErrorsWithin = 15 * time.Second
)

// needsFrequentChecks reports whether an experiment is running, or may be about to begin.
func needsFrequentChecks(r service.Rollout) bool {
	mayBegin := len(r.CallersBefore) > 0 && time.Since(r.Since) < firstErrorsWithin
	return r.Active() && (r.Experiment().Running() || mayBegin)
}

// checkSoon schedules the service's next check, unless that has been done.
func (w *rolloutWriter) checkSoon(name string) {
	if _, scheduled := w.due.LoadOrStore(name, true); scheduled {
		return
	}
	time.AfterFunc(experimentInterval, func() {
		w.due.Delete(name)
		w.cache.markDirty(name)
	})
}

// checkConvicted schedules a check of the services that a gateway has a conviction for.
func (w *rolloutWriter) checkConvicted() {
	for _, g := range w.gateways.States() {
		for name := range g.Convictions {
			if w.cache.snapshot(name).Catalog.Value.Rollout.Active() {
				w.cache.markDirty(name)
			}
		}
	}
}

// check evaluates the service's rollout, and stores a new decision in the background.
func (w *rolloutWriter) check(ctx context.Context, s *service.Snapshot, cs *service.ClusterState) {
	if needsFrequentChecks(s.Catalog.Value.Rollout) {
		w.checkSoon(s.Service)
	}
	if !rollout.Unsettled(s) || !w.cluster.rollouts.evaluate(s, cs).Changed || s.Releases().RolloutFrozen() || ctx.Err() != nil {
		return
	}
	if _, busy := w.writing.LoadOrStore(s.Service, true); busy {
		return
	}
	w.running.Go(func() {
		s := w.cache.snapshot(s.Service)
		err := w.advance(ctx, s)
		w.writing.Delete(s.Service)
		w.warn(ctx, ignoreError(err, saga.ErrStale, leader.ErrDeposed), "cannot store the state of a rollout; retrying", "service", s.Service)
		if w.cache.snapshot(s.Service) != s { // the check that the change caused may have found this one busy
			w.cache.markDirty(s.Service)
		}
	})
}

// advance stores the rollout's next state in one commit.
func (w *rolloutWriter) advance(ctx context.Context, s *service.Snapshot) error {
	d := w.cluster.rollouts.evaluate(s, w.cluster.clusterState())
	if !d.Changed || s.Releases().RolloutFrozen() {
		return nil
	}
	if d.Withdraw {
		return w.withdrawFailedCommand(ctx, s)
	}
	c, r, old := s.Catalog, d.Rollout, s.Catalog.Value.Rollout
	var staged []any
	addEvent := func(revision string, a alert.Alert) {
		staged = append(staged, w.writer.eventWrite(s.Service, saga.Record{Generation: s.Desired.Value.Generation, Subject: revision}, "rollout", a))
	}
	moved := rollout.Moved(old, r)
	if moved {
		r.Since = time.Now()
		if !r.Active() && r.Reason != service.ReasonInconclusive {
			r.ExitsBefore = nil
		}
		c.Value.Rollout = r
		addEvent(r.Revision, alert.Alert{
			Reason: alert.Reason("Rollout" + r.Phase), Message: r.Message,
			Details: details{"baseline": r.Baseline, "cause": string(r.Reason), "percent": strconv.Itoa(r.Percent)},
		})
	} else if d.Verified != c.Value.Verified {
		addEvent(d.Verified, alert.New("FallbackChanged", "{revision} is now the revision that automatic rollbacks return to", d.Verified))
	}
	c.Value.Verified, c.Value.Working = d.Verified, d.Working
	desired := any(requireUnchanged(service.KindDesired, s.Service, s.Desired))
	_, byOperator := s.Operations().FailedTrafficCommand()
	if failed, obsolete := s.Operations().ObsoleteTrafficFailure(); !byOperator && (obsolete || failed.Exists() && (d.Retry || moved && old.SetsTraffic())) {
		failed.Value.State = saga.Superseded // or it would block the next change
		staged = append(staged, put(service.KindSaga, failed.Value.ID, failed.Version, failed.Value))
	}
	if moved && r.Phase == service.PhaseRolledBack {
		if r.Reason != service.ReasonAborted {
			r.Findings.LastLines = w.lastLines(ctx, s.Revision(r.Revision).Value)
		}
		records := s.Releases().FinishRollback(r, r.Since)
		c.Value = records.Catalog
		staged = append(staged, putRevision(records.Revision))
		if d := records.Deploy; d.Exists() {
			staged = append(staged, put(service.KindSaga, d.Value.ID, d.Version, d.Value))
		}
		desired = put(service.KindDesired, s.Service, records.Desired.Version, records.Desired.Value)
	}
	// A saga that has published since the snapshot freezes the rollout.
	staged = append(staged, requireUnchanged(service.KindRoutes, s.Service, s.Routes))
	if err := w.writer.commit(ctx, append(staged, desired, putCatalog(c))...); err != nil || !moved {
		return err
	}
	if !r.Active() && old.Active() {
		w.metrics.rollouts.WithLabelValues(string(r.Phase), string(r.Reason)).Inc()
	}
	w.log.Info("rollout changed", "service", s.Service, "revision", r.Revision, "phase", r.Phase, "reason", r.Reason, "message", r.Message)
	return nil
}

// withdrawFailedCommand discards an operator's failed rollback or traffic command, so that the rollout can move traffic.
func (w *rolloutWriter) withdrawFailedCommand(ctx context.Context, s *service.Snapshot) error {
	withdrawal, _ := s.Withdrawal()
	d := withdrawal.Desired
	d.SetAuthor(service.Author{By: service.AutomaticAuthor, At: time.Now()})
	event := w.writer.eventWrite(s.Service, saga.Record{Generation: d.Generation}, "rollout",
		alert.New("TrafficChangeWithdrawn", "the failed traffic change is withdrawn, because the serving revision must be checked or rolled back"))
	return w.writer.commit(ctx, event, put(service.KindDesired, s.Service, s.Desired.Version, d),
		requireUnchanged(service.KindCatalog, s.Service, s.Catalog))
}

// errYielded is the cause with which a deploy's context is canceled to suspend it.
var errYielded = errors.New("suspended for a check or rollback of the serving revision")

// yieldToRollout returns a context that is canceled when the saga must yield; see
// [planner.YieldsToRollout]. As after a change of leader, nothing is undone, and the saga resumes later.
func (o *operation) yieldToRollout(ctx context.Context, r saga.Record) (_ context.Context, stop func()) {
	if r.Kind != service.WorkDeploy {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for ctx.Err() == nil {
			changed := o.cache.serviceChanged(o.service)
			s := o.snapshot()
			if s.Catalog.Value.Rollout.Revision != "" && planner.YieldsToRollout(s, s.Saga(r.ID).Value, o.clusterState()) {
				cancel(errYielded)
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	return ctx, func() { cancel(nil); watcher.Wait() }
}

// skipSteps changes the strategy of a revision that is ready, if it must not or cannot take over the traffic in
// steps. It returns the reason, or "".
func (ds *deploySaga) skipSteps(ctx context.Context, r *saga.Run) (reason string, _ error) {
	s, doc, cs := ds.op.snapshot(), ds.op.targetRevision(r), ds.op.clusterState()
	requested := s.Desired.Value.RevisionStrategy(func() ([]int, time.Duration) { return ds.op.cluster.rollouts.SlowStart(s.Service) })
	doc.Value.Strategy, reason = rollout.StrategyAtHandover(s.WithWorkingSlots(cs), doc.Value.Name, requested, r.Record.Attempt > 1, cs)
	if reason == "" {
		return "", nil
	}
	return reason, r.Checkpoint(ctx, putRevision(doc))
}
