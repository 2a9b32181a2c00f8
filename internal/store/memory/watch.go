package memory

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/store"
)

func (s *Store) Watch(ctx context.Context, afterSequence uint64) (store.Watcher, error) {
	if err := s.checkOpen(ctx); err != nil {
		return nil, err
	}
	b := s.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pruneLocked()
	if afterSequence < b.prunedThrough {
		return nil, b.prunedSequenceErrorLocked(afterSequence)
	}
	if afterSequence > b.sequence {
		return nil, fmt.Errorf("cannot watch from sequence %d: %w (the latest is %d)", afterSequence, store.ErrFuture, b.sequence)
	}
	return &watcher{store: s, lastSequence: afterSequence, done: make(chan struct{})}, nil
}

func (b *Backend) prunedSequenceErrorLocked(afterSequence uint64) error {
	return fmt.Errorf("cannot watch from sequence %d: %w (pruned through %d)", afterSequence, store.ErrTooOld, b.prunedThrough)
}

type watcher struct {
	store        *Store
	lastSequence uint64 // of the last commit delivered
	err          error  // once set, returned by every call to Next
	once         sync.Once
	done         chan struct{} // closed by Close
}

func (w *watcher) Next(ctx context.Context) (store.Commit, error) {
	for w.err == nil {
		c, wake, err := w.poll(ctx)
		if err != nil {
			w.err = err
			break
		}
		if wake == nil {
			w.lastSequence = c.Sequence
			return c, nil
		}
		// The next poll determines which of these happened.
		select {
		case <-wake:
		case <-w.done:
		case <-w.store.done:
		case <-ctx.Done():
		}
	}
	return store.Commit{}, w.err
}

// poll returns the next commit, or a channel to wait on if there is none yet.
func (w *watcher) poll(ctx context.Context) (store.Commit, <-chan struct{}, error) {
	select {
	case <-w.done:
		return store.Commit{}, nil, store.ErrClosed
	default:
	}
	if err := w.store.checkOpen(ctx); err != nil {
		return store.Commit{}, nil, err
	}
	b := w.store.backend
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.lastSequence < b.prunedThrough {
		return store.Commit{}, nil, b.prunedSequenceErrorLocked(w.lastSequence)
	}
	if w.lastSequence == b.sequence {
		return store.Commit{}, b.wake.Wait(), nil
	}
	c := b.log[w.lastSequence-b.prunedThrough].commit
	c.Changes = slices.Clone(c.Changes)
	for i := range c.Changes {
		c.Changes[i].Document = clone(c.Changes[i].Document)
	}
	return c, nil, nil
}

// Close stops the watcher. It may be called while Next waits.
func (w *watcher) Close() { w.once.Do(func() { close(w.done) }) }
