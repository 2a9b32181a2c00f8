package memory

import (
	"context"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

func (s *Store) Watch(ctx context.Context, afterSequence uint64) (store.Watcher, error) {
	if err := s.checkOpen(ctx); err != nil {
		return nil, err
	}
	return s.feed.Watch(ctx, afterSequence)
}

func (b *Backend) logBounds(context.Context) (newest, prunedThrough uint64, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pruneLocked()
	return b.sequence, b.prunedThrough, nil
}

// readLog returns one commit at a time, so that a watcher notices as soon as its next one is pruned.
func (b *Backend) readLog(_ context.Context, afterSequence uint64) ([]store.Commit, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if afterSequence < b.prunedThrough {
		return nil, commitlog.PrunedError(afterSequence, b.prunedThrough)
	}
	return []store.Commit{commitlog.Clone(b.log[len(b.log)-int(b.sequence-afterSequence)].Commit)}, nil
}
