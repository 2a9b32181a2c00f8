// Package watchcache keeps in-memory indexes of the store current with a single list and watch.
package watchcache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

const relistDelay = 100 * time.Millisecond

// Index is an in-memory copy of selected store documents, which a Cache keeps current. Its methods
// are never called concurrently. Load and Apply must not call the Cache.
type Index interface {
	// Load replaces the index's contents with all documents as of the commit numbered sequence.
	Load(documents []store.Document, sequence uint64)
	// Apply adds the next commit.
	Apply(store.Commit)
	// Updated is called once every index has received a Load or Apply. Side effects belong here.
	Updated()
}

// Cache delivers whole commits to indexes in order, and tracks how current the indexes are.
// Wait and LastChange are safe for concurrent use.
type Cache struct {
	store   store.Store
	kind    string // empty for all kinds
	log     *slog.Logger
	indexes []Index
	watcher store.Watcher
	changed notify.Broadcast

	mu             sync.Mutex // held while the indexes change
	sequence       uint64
	loadSequence   uint64            // commit sequence number of the last full load
	sequenceByKind map[string]uint64 // sequence number of the last commit, by document kind
}

// Open loads all of the store's documents into indexes. The caller must then call NotifyIndexes once,
// and Run to keep them current.
func Open(ctx context.Context, s store.Store, log *slog.Logger, indexes ...Index) (*Cache, error) {
	return OpenKind(ctx, s, log, "", indexes...)
}

// OpenKind is like [Open], but loads only documents of one kind. Indexes still receive every commit.
func OpenKind(ctx context.Context, s store.Store, log *slog.Logger, kind string, indexes ...Index) (*Cache, error) {
	c := &Cache{store: s, kind: kind, log: log, indexes: indexes}
	if err := c.listAndWatch(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// NotifyIndexes calls the Updated method of every index.
func (c *Cache) NotifyIndexes() {
	for _, index := range c.indexes {
		index.Updated()
	}
}

// Run applies each new commit to the indexes, and reloads them whenever the watch fails. It returns
// an error when ctx is done, or the store is closed or has reverted to an earlier state.
func (c *Cache) Run(ctx context.Context) error {
	for {
		err := c.applyWatchedCommits(ctx)
		if ctx.Err() == nil {
			c.log.Warn("lost the watch on the state store; reloading the cache", "error", err)
		}
		if err := c.reloadWithRetry(ctx); err != nil {
			return err
		}
		c.NotifyIndexes()
	}
}

func (c *Cache) applyWatchedCommits(ctx context.Context) error {
	defer c.watcher.Close()
	for ctx.Err() == nil {
		commit, err := c.watcher.Next(ctx)
		if err != nil {
			return err
		}
		c.apply(commit)
		c.NotifyIndexes()
	}
	return ctx.Err()
}

func (c *Cache) reloadWithRetry(ctx context.Context) error {
	for ; ctx.Err() == nil; retry.Sleep(ctx, relistDelay) {
		err := c.listAndWatch(ctx)
		if err == nil || errors.Is(err, store.ErrFuture) || errors.Is(err, store.ErrClosed) {
			return err
		}
	}
	return ctx.Err()
}

// listAndWatch loads all documents into the indexes and opens a watch from that snapshot.
func (c *Cache) listAndWatch(ctx context.Context) error {
	for {
		documents, sequence, err := c.store.List(ctx, store.Query{Kind: c.kind})
		if err != nil {
			return fmt.Errorf("cannot list the store: %w", err)
		}
		if c.watcher, err = c.store.Watch(ctx, sequence); err == nil {
			c.load(documents, sequence)
			return nil
		}
		if !errors.Is(err, store.ErrTooOld) {
			return fmt.Errorf("cannot watch the store: %w", err)
		}
	}
}

func (c *Cache) load(documents []store.Document, sequence uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, index := range c.indexes {
		index.Load(documents, sequence)
	}
	c.sequence, c.loadSequence, c.sequenceByKind = sequence, sequence, map[string]uint64{}
	c.changed.Notify()
}

func (c *Cache) apply(commit store.Commit) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if commit.Sequence <= c.sequence {
		return
	}
	for _, index := range c.indexes {
		index.Apply(commit)
	}
	for _, change := range commit.Changes {
		c.sequenceByKind[change.Kind] = commit.Sequence
	}
	c.sequence = commit.Sequence
	c.changed.Notify()
}

// Wait blocks until every index contains the commit with the given sequence.
func (c *Cache) Wait(ctx context.Context, sequence uint64) error {
	for {
		c.mu.Lock()
		at, changed := c.sequence, c.changed.Wait()
		c.mu.Unlock()
		if at >= sequence {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// LastChange returns the sequence of the last commit that may have changed these document kinds.
func (c *Cache) LastChange(kinds ...string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := c.loadSequence
	for _, kind := range kinds {
		at = max(at, c.sequenceByKind[kind])
	}
	return at
}
