package controller

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// SourceAnalyzer is an [Analyzer] that also compares a service's sources, which it is given as the request
// groups of [routing.SourceGroup].
type SourceAnalyzer interface {
	Analyzer
	// SourceHealth returns the health of a service's sources by name, or nil if it is not known yet.
	SourceHealth(service string) map[string]policy.SourceHealth
}

// Moves advances and rolls back the moves of traffic between services' sources. It is a [leader.Component].
// A move starts no instance, so each decision is one commit and needs no saga.
type Moves struct {
	Controller *Controller
	Analyzer   SourceAnalyzer

	mu   sync.Mutex
	live map[string]table.Row[rollout.MoveDecision] // by service, with the version of the move that was judged
}

// Lead implements [leader.Component].
func (m *Moves) Lead(t *leader.Term) {
	observer := &rolloutObserver{Analyzer: m.Analyzer, watchPeriod: m.Controller.cfg.RollbackWindow, stages: map[rolloutTimer]rolloutStage{}}
	t.Go(func(ctx context.Context) {
		defer m.setLive(nil)
		for ok := true; ok; ok = retry.Sleep(ctx, time.Second) {
			m.judgeAll(ctx, t, observer)
			observer.prune()
		}
	})
}

func (m *Moves) setLive(live map[string]table.Row[rollout.MoveDecision]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.live = live
}

func (m *Moves) judgeAll(ctx context.Context, t *leader.Term, observer *rolloutObserver) {
	s, live := t.Snapshot(), map[string]table.Row[rollout.MoveDecision]{}
	for r := range table.All(s, rollout.KindMove, "") {
		d := rollout.MoveDecision{Move: r.Value}
		if r.Value.Active() {
			if health := m.Analyzer.SourceHealth(r.Name); health != nil {
				d = rollout.EvaluateMove(r.Name, r.Value, health, observer)
			}
		}
		if d.Changed { // a decision is reported only once it is stored
			m.store(ctx, t, r, table.Get(s, policy.KindSources, r.Name), d.Move)
			d = rollout.MoveDecision{Move: r.Value}
		}
		live[r.Name] = table.Row[rollout.MoveDecision]{Name: r.Name, Value: d, Version: r.Version}
	}
	m.setLive(live)
}

func (m *Moves) store(ctx context.Context, t *leader.Term, old table.Row[rollout.Move], sources table.Row[policy.Sources], next rollout.Move) {
	c := m.Controller
	next.Since = time.Now()
	var tx records.Tx
	records.Put(&tx, rollout.KindMove, old.Name, old.Version, next)
	records.Put(&tx, policy.KindSources, old.Name, sources.Version, sources.Value.WithPercents(next.Shares()))
	if err := t.Commit(ctx, tx.Writes); err != nil {
		if store.AsConflict(err) == nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("cannot store the state of a move between sources; retrying", "service", old.Name, "error", err)
		}
		return
	}
	if !next.Active() {
		c.metrics.rollouts.WithLabelValues(string(next.Phase), string(next.Reason)).Inc()
	}
	c.cfg.Logger.Info("move between sources changed",
		"service", old.Name, "source", next.Revision, "phase", next.Phase, "reason", next.Reason, "message", next.Message)
}

// Move returns the live status of the service's stored move, which has the given version.
func (m *Moves) Move(service string, version uint64) (_ rollout.MoveDecision, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.live[service].Value, version != 0 && m.live[service].Version == version
}

// MoveAlerts returns the alerts of the moves, by service.
func (m *Moves) MoveAlerts() map[string]condition.Alerts {
	m.mu.Lock()
	live := maps.Clone(m.live)
	m.mu.Unlock()
	out := map[string]condition.Alerts{}
	for name, r := range live {
		out[name] = r.Value.Alerts(name)
	}
	return out
}
