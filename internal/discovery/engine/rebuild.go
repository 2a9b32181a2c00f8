package engine

import (
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
)

// Rebuilder returns the means to recompute or check the verdicts of the current leadership term.
func (e *Engine) Rebuilder() (*rebuild.Leader, error) {
	t := e.currentLeaderState()
	if t == nil {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "cannot rebuild verdicts: discovery is still starting")
	}
	return &rebuild.Leader{
		Term: t.ctx, Store: e.cfg.Store, Commit: t.leader.Commit, Records: t.records, Evidence: t.archiver.Evidence,
		Recomputing: &e.recomputing, Shards: t, FlushEvidence: func() { notify.Signal(t.archiveDue) },
	}, nil
}

// PublishedAll reports whether this leader has stopped withholding views until sources confirm their instances.
func (e *Engine) PublishedAll() bool {
	t := e.currentLeaderState()
	return t != nil && t.hasDirectory.Load()
}

// LastTick implements [rebuild.Shards].
func (ls *leaderState) LastTick() int64 { return ls.lastTick.Load() }

// PauseTicks implements [rebuild.Shards].
func (ls *leaderState) PauseTicks() (resume func()) {
	ls.ticking <- struct{}{}
	return func() { <-ls.ticking }
}

// Visit implements [rebuild.Shards].
func (ls *leaderState) Visit(f func(*evaluate.Evaluator, func(evaluate.Transition))) {
	ls.queryAll(func(sh *shard) {
		f(sh.eval, func(x evaluate.Transition) {
			sh.eval.Replace(x)
			sh.addTransition(x)
			sh.requestFlush()
		})
	})
}
