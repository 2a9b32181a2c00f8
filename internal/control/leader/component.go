package leader

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/table"
)

// Component is a part of the control plane that works only on the leader.
type Component interface {
	// Lead begins the component's work for one term. Components start one at a time, in the order in
	// which they were declared, so Lead must not wait for I/O. It reads its state from the term's
	// tables, and starts everything else with [Term.Go].
	Lead(*Term)
}

// Indexer is a [Component] that derives state from every commit.
type Indexer interface {
	// Index returns a new index for a term. All indexes are loaded before any component starts.
	Index(*Term) table.Index
}

// Func is a [Component] that runs in the background until ctx is done.
type Func func(ctx context.Context, t *Term)

// Lead implements [Component].
func (f Func) Lead(t *Term) { t.Go(func(ctx context.Context) { f(ctx, t) }) }

// ErrNotLeading is the error of an operation that needs the leader's memory.
var ErrNotLeading = errcode.New(errcode.Unavailable, "retry in a few seconds", "this replica is not the leader, or is still starting")

// Local holds the state that a component has during one term. The zero value is ready to use. It is
// safe for concurrent use.
type Local[T any] struct {
	latest atomic.Pointer[termValue[T]]
}

type termValue[T any] struct {
	term  *Term
	value *T
}

// Set stores the state for a term.
func (l *Local[T]) Set(t *Term, value *T) {
	l.latest.Store(&termValue[T]{t, value})
	t.mu.Lock()
	defer t.mu.Unlock()
	t.forget = append(t.forget, func() { l.latest.Store(nil) })
}

// forgetLocals frees the state of a term that has ended, which a standby would otherwise keep.
func (t *Term) forgetLocals() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, forget := range t.forget {
		forget()
	}
}

// Latest is like Load, but also returns the state while the term is starting, and until its goroutines have ended.
func (l *Local[T]) Latest() *T { return cmp.Or(l.latest.Load(), &termValue[T]{}).value }

// Load returns the state of the current term, or nil if this replica is not the leader.
func (l *Local[T]) Load() *T {
	if v := l.latest.Load(); v != nil && v.term.ctx.Err() == nil && notify.IsClosed(v.term.started) {
		return v.value
	}
	return nil
}

// Get is like Load, but returns [ErrNotLeading] instead of nil.
func (l *Local[T]) Get() (*T, error) {
	if v := l.Load(); v != nil {
		return v, nil
	}
	return nil, ErrNotLeading
}

// Await is like Get, but first calls [Elector.AwaitTerm]. Its error names the leader, if that is known.
func (l *Local[T]) Await(ctx context.Context, e *Elector) (*T, error) {
	e.AwaitTerm(ctx)
	if v := l.Load(); v != nil {
		return v, nil
	}
	return nil, cmp.Or(ctx.Err(), e.NotLeaderError())
}
