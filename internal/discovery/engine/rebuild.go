package engine

import (
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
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
		Recomputing: &e.recomputing, Lock: &t.mu, Eval: t.eval,
		FlushEvidence: func() { notify.Signal(t.archiveDue) },
		OnReplace:     func(x evaluate.Transition) []history.Record { return t.applyTransition(x, e.cfg.Now().UTC()) },
		Publish: func() {
			t.requestFlush()
			e.changed.Notify()
		},
	}, nil
}
