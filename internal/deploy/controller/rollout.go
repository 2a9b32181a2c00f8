package controller

import (
	"context"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/canary"
)

// Analyzer compares the requests that revisions serve. Its methods must not block.
type Analyzer interface {
	// Compare and Suspect are described in [service.RolloutObserver].
	Compare(canary.Key, canary.Options) canary.Result
	Suspect(service, revision, baseline string, o canary.Options) canary.Suspicion
	// SlowStart returns the steps below 100% and the length of the service's slow start.
	SlowStart(service string) (percents []int, total time.Duration)
}

// noAnalyzer implements Analyzer for a cluster in which no client reports its requests.
type noAnalyzer struct{}

func (noAnalyzer) Compare(canary.Key, canary.Options) canary.Result { return canary.Result{} }

func (noAnalyzer) Suspect(_, _, _ string, _ canary.Options) canary.Suspicion {
	return canary.Suspicion{}
}

func (noAnalyzer) SlowStart(string) ([]int, time.Duration) { return nil, 0 }

// rolloutObserver implements service.RolloutObserver for one leadership term.
type rolloutObserver struct {
	Analyzer
	watchPeriod time.Duration

	mu     sync.Mutex
	stages map[string]rolloutStage // by service
}

// rolloutStage records when this leader first saw a rollout in its current stage.
type rolloutStage struct {
	name     string
	since    time.Time
	requests uint64
}

func (o *rolloutObserver) WatchPeriod() time.Duration { return o.watchPeriod }

func (o *rolloutObserver) Progress(service, stage string, requests uint64) (time.Duration, uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	s := o.stages[service]
	if s.name != stage || requests < s.requests { // the comparison may have started again
		s = rolloutStage{name: stage, since: time.Now(), requests: requests}
		o.stages[service] = s
	}
	return time.Since(s.since), requests - s.requests
}

// prune forgets the services that have no active rollout.
func (o *rolloutObserver) prune(cache *storeCache) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.stages, func(name string, _ rolloutStage) bool { return !cache.snapshot(name).Catalog.Value.Rollout.Active() })
}

// Rollout returns the progress of the service's latest revision. ok is false if it replaced no other, or
// this replica is not the leader.
func (c *Controller) Rollout(name string) (_ service.RolloutStatus, ok bool) {
	t := c.currentTerm()
	if t == nil {
		return service.RolloutStatus{}, false
	}
	s := t.cache.snapshot(name)
	return storedRollout(s, t.cluster.clusterState), s.Catalog.Value.Rollout.Revision != ""
}

// storedRollout returns the rollout's live status. A decision is reported only once it is stored.
func storedRollout(s *service.Snapshot, cluster func() *service.ClusterState) service.RolloutStatus {
	cs, stored := &service.ClusterState{}, s.Catalog.Value.Rollout
	if stored.Active() {
		cs = cluster()
	}
	status, changed := s.RolloutStatus(cs)
	if changed {
		stored.Analysis = status.Analysis
		status.Rollout, status.Waiting = stored, false
	}
	return status
}

// alerts returns the alerts of the service's rollout. A problem that was unresolved when the watch ended is
// reported for as long as the revision serves and its requests show it.
func (o *rolloutObserver) alerts(s *service.Snapshot, cluster func() *service.ClusterState) []alert.Alert {
	if s.Desired.Value.Deleted {
		return nil
	}
	status := storedRollout(s, cluster)
	alerts := status.Alerts(s.IsFailedRelease(status.Revision))
	if len(alerts) > 0 && status.Phase == service.PhaseComplete {
		if o.Suspect(s.Service, status.Revision, status.Baseline, canary.Options{}).Kind == "" || status.Serving == 0 {
			return nil
		}
	}
	return alerts
}

// rolloutWriter stores the decisions about a service's rollout. Traffic sagas then apply them.
type rolloutWriter struct {
	op      *operation
	metrics *metrics
}

// advance stores the rollout's next phase, step or share in one commit.
func (w *rolloutWriter) advance(ctx context.Context) error {
	s := w.op.snapshot()
	status, changed := s.RolloutStatus(w.op.clusterState())
	if !changed {
		return nil
	}
	c, r, old := s.Catalog, status.Rollout, s.Catalog.Value.Rollout
	r.Since = time.Now()
	if !r.Active() {
		r.ExitsBefore = nil
	}
	c.Value.Rollout = r
	// A rollback must be recorded even when disk space is low.
	staged := []any{useReservedSpace{}}
	desired := any(requireUnchanged(service.KindDesired, s.Service, s.Desired))
	if failed, ok := s.FailedTrafficChange(); ok && old.Phase != r.Phase && old.Phase != service.PhaseWatching {
		failed.Value.State = saga.Superseded // or it would block the next change
		staged = append(staged, put(key(service.KindSaga, failed.Value.ID), failed.Version, failed.Value))
	}
	if r.Phase == service.PhaseRolledBack {
		records := s.FinishRollback(r, r.Since)
		c.Value = records.Catalog
		staged = append(staged, putRevision(records.Revision))
		if d := records.Deploy; d.Exists() {
			staged = append(staged, put(key(service.KindSaga, d.Value.ID), d.Version, d.Value))
		}
		if d := records.Desired; d.Exists() {
			desired = put(key(service.KindDesired, s.Service), d.Version, d.Value)
		}
	}
	event := w.op.eventWrite(saga.Record{Generation: s.Desired.Value.Generation, Subject: r.Revision}, "rollout", alert.Alert{
		Reason: alert.Reason("Rollout" + r.Phase), Message: r.Message,
		Details: details{"baseline": r.Baseline, "cause": string(r.Reason), "percent": strconv.Itoa(r.Percent)},
	})
	if _, err := w.op.commit(ctx, append(staged, desired, putCatalog(c), event)...); err != nil {
		return err
	}
	if !r.Active() {
		w.metrics.rollouts.WithLabelValues(string(r.Phase), string(r.Reason)).Inc()
	}
	w.op.log.Info("rollout changed", "service", s.Service, "revision", r.Revision, "phase", r.Phase, "reason", r.Reason, "message", r.Message)
	return nil
}
