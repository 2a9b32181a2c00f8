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

// Index holds the documents that one consumer needs, in the form in which it needs them. Its
// methods are never called concurrently. Load and Apply must not call the Cache.
type Index interface {
	// Load replaces the contents with a complete listing. Commits may have been missed before it.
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
	log     *slog.Logger
	indexes []Index
	watcher store.Watcher
	changed notify.Broadcast

	mu       sync.Mutex // held while the indexes change
	sequence uint64
	loadedAt uint64            // sequence of the last listing
	kindAt   map[string]uint64 // sequence of the last commit to each kind
}

// Open loads all of the store's documents into indexes. The caller must then call Notify, which runs
// their Updated callbacks for the first time, and Run, which keeps them current.
func Open(ctx context.Context, s store.Store, log *slog.Logger, indexes ...Index) (*Cache, error) {
	c := &Cache{store: s, log: log, indexes: indexes}
	if err := c.list(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// Notify signals every index that all indexes are up to date, by calling its Updated method.
func (c *Cache) Notify() {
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
			c.log.Warn("store watch failed; listing again", "error", err)
		}
		if err := c.reloadWithRetry(ctx); err != nil {
			return err
		}
		c.Notify()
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
		c.Notify()
	}
	return ctx.Err()
}

func (c *Cache) reloadWithRetry(ctx context.Context) error {
	for ; ctx.Err() == nil; retry.Sleep(ctx, relistDelay) {
		err := c.list(ctx)
		if err == nil || errors.Is(err, store.ErrFuture) || errors.Is(err, store.ErrClosed) {
			return err
		}
	}
	return ctx.Err()
}

// list loads all documents into the indexes and opens a watch from that snapshot.
func (c *Cache) list(ctx context.Context) error {
	for {
		documents, sequence, err := c.store.List(ctx, store.Query{})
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
	c.sequence, c.loadedAt, c.kindAt = sequence, sequence, map[string]uint64{}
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
		c.kindAt[change.Kind] = commit.Sequence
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

// LastChange returns the number of the last commit that may have changed a document of these kinds.
func (c *Cache) LastChange(kinds ...string) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := c.loadedAt
	for _, kind := range kinds {
		at = max(at, c.kindAt[kind])
	}
	return at
}
