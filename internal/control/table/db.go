// Package table keeps a replica's copy of the store in memory, as typed tables with immutable
// snapshots. One list and one watch feed all of them. See docs/adr/0092.
package table

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const (
	reloadDelay = 100 * time.Millisecond
	// syncTimeout is how long a read waits for the tables to show this replica's own writes.
	syncTimeout = 2 * time.Second
)

// DB is a store together with its in-memory tables. It is safe for concurrent use.
//
// As a [store.Store], it reads and writes the underlying store, unless the context of the call comes
// from [DB.ReadOnly] or [DB.Begin].
type DB struct {
	store.Store
	log *slog.Logger

	written  atomic.Uint64 // the newest commit that readers must see
	current  atomic.Pointer[Snapshot]
	advanced notify.Broadcast
	rewound  notify.Broadcast

	mu      sync.Mutex // held while the tables and indexes change
	indexes []Index
}

// Index is state that is derived from the tables, and changes together with them. Its methods are never
// called concurrently, and must not wait for the DB.
type Index interface {
	// Load replaces the index's contents with what follows from the tables.
	Load(*Snapshot)
	// Apply adds the next commit. The tables include it.
	Apply(*Snapshot, store.Commit)
	// Updated is called once every index has received a Load or Apply. Side effects belong here.
	Updated()
}

// Tables provides snapshots. A [DB] implements it.
type Tables interface {
	Snapshot() *Snapshot
	Sync(context.Context) (*Snapshot, error)
}

// New returns a DB whose tables are empty until [DB.Run] has loaded them.
func New(s store.Store, log *slog.Logger) *DB {
	db := &DB{Store: s, log: log}
	db.current.Store(Empty())
	return db
}

// Run keeps the tables current, and reloads them whenever the watch fails. It returns nil when ctx is
// done, and an error if the store is closed.
func (db *DB) Run(ctx context.Context) error {
	var throttle logthrottle.Throttle
	for delay := time.Duration(0); retry.Sleep(ctx, delay); {
		watcher, err := db.load(ctx)
		if errors.Is(err, store.ErrClosed) {
			return err
		}
		loadedAt := time.Now()
		if err == nil {
			err = db.follow(ctx, watcher)
		}
		if errors.Is(err, store.ErrFuture) {
			db.rewound.Notify()
		}
		delay = reloadDelay - time.Since(loadedAt)
		if ctx.Err() == nil && throttle.RecordFailure(time.Now()) {
			db.log.Warn("lost the watch on the state store; reloading the cache", "error", err)
		}
	}
	return nil
}

// load replaces the tables' contents, and opens a watch from there.
func (db *DB) load(ctx context.Context) (store.Watcher, error) {
	written := db.written.Load()
	docs, sequence, err := db.Store.List(ctx, store.Query{})
	if err != nil {
		return nil, fmt.Errorf("cannot list the store: %w", err)
	}
	watcher, err := db.Store.Watch(ctx, sequence)
	if err != nil {
		return nil, fmt.Errorf("cannot watch the store: %w", err)
	}
	if sequence < written { // the store has lost commits, which will never arrive
		db.written.CompareAndSwap(written, sequence)
	}
	next := db.Snapshot().Reloaded(docs, sequence)
	db.publish(next, func(x Index) { x.Load(next) })
	return watcher, nil
}

func (db *DB) follow(ctx context.Context, watcher store.Watcher) error {
	defer watcher.Close()
	for ctx.Err() == nil {
		commit, err := watcher.Next(ctx)
		if err != nil {
			return err
		}
		if s := db.Snapshot(); commit.Sequence > s.sequence {
			next := s.After(commit)
			db.publish(next, func(x Index) { x.Apply(next, commit) })
		}
	}
	return ctx.Err()
}

func (db *DB) publish(next *Snapshot, update func(Index)) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, x := range db.indexes {
		update(x)
	}
	db.current.Store(next)
	db.advanced.Notify()
	for _, x := range db.indexes {
		x.Updated()
	}
}

// Attach loads the tables into indexes, calls loaded, and then keeps the indexes current until detach
// is called. loaded runs before their first side effects.
func (db *DB) Attach(loaded func(), indexes ...Index) (detach func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, x := range indexes {
		x.Load(db.Snapshot())
	}
	loaded()
	for _, x := range indexes {
		x.Updated()
	}
	db.indexes = append(db.indexes, indexes...)
	return func() {
		db.mu.Lock()
		defer db.mu.Unlock()
		db.indexes = slices.DeleteFunc(db.indexes, func(x Index) bool { return slices.Contains(indexes, x) })
	}
}

// Rewound returns a channel that is closed when the store is next found to have lost commits.
func (db *DB) Rewound() <-chan struct{} { return db.rewound.Wait() }

// Snapshot returns the newest snapshot without waiting. It may lack the latest writes.
func (db *DB) Snapshot() *Snapshot { return db.current.Load() }

// Await returns the first loaded snapshot that satisfies ready. The indexes are at least as new.
func (db *DB) Await(ctx context.Context, ready func(*Snapshot) bool) (*Snapshot, error) {
	for {
		advanced := db.advanced.Wait()
		if s := db.Snapshot(); s.Loaded() && ready(s) {
			return s, nil
		}
		select {
		case <-advanced:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Wait returns a snapshot that includes the commit with the given sequence. It does not wait for the
// result of a write in a [Txn], which is not committed yet.
func (db *DB) Wait(ctx context.Context, sequence uint64) (*Snapshot, error) {
	return db.Await(ctx, func(s *Snapshot) bool { return s.sequence >= sequence || sequence >= firstStagedVersion })
}

// Sync returns a snapshot that includes every write that was made through db. It fails after two
// seconds, because the watch is then probably stalled.
func (db *DB) Sync(ctx context.Context) (*Snapshot, error) {
	if s, written := db.Snapshot(), db.written.Load(); s.Loaded() && s.sequence >= written {
		return s, nil
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return db.Wait(ctx, db.written.Load())
}

// Written returns the newest commit that was made through db.
func (db *DB) Written() uint64 { return db.written.Load() }

// Changes yields the current snapshot once one is loaded, and then a new one whenever a record of the
// given kinds has changed, until ctx is done. A slow consumer skips snapshots.
func (db *DB) Changes(ctx context.Context, kinds ...kind.Any) iter.Seq[*Snapshot] {
	return func(yield func(*Snapshot) bool) {
		var last Position
		for ctx.Err() == nil {
			s, err := db.Await(ctx, func(s *Snapshot) bool { return s.ChangedSince(last, kinds...) })
			if err != nil {
				return
			}
			last = s.Position()
			if !yield(s) {
				return
			}
		}
	}
}

// scope is the source of a context's reads. It is stored under the DB to which it applies.
type scope struct {
	snapshot *Snapshot
	txn      *Txn
}

func (db *DB) scope(ctx context.Context) scope {
	s, _ := ctx.Value(db).(scope)
	return s
}

// ReadOnly returns a context in which reads of cached kinds see one snapshot, and do not reach the
// store. The snapshot includes db's own writes and the commit with the given sequence. If no such
// snapshot arrives in time, reads reach the store.
func (db *DB) ReadOnly(ctx context.Context, sequence uint64) context.Context {
	wait, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	s, _ := db.Wait(wait, max(sequence, db.written.Load()))
	return db.At(ctx, s)
}

// Cached is like ReadOnly, but settles for the latest snapshot if a newer one does not arrive in time.
func (db *DB) Cached(ctx context.Context) context.Context {
	s, err := db.Sync(ctx)
	if err != nil && db.Snapshot().Loaded() {
		s = db.Snapshot()
	}
	return db.At(ctx, s)
}

// At returns a context in which reads of cached kinds see s, or the store if s is nil.
func (db *DB) At(ctx context.Context, s *Snapshot) context.Context {
	return context.WithValue(ctx, db, scope{snapshot: s})
}

func (db *DB) reader(ctx context.Context, kind string) store.Reader {
	switch s := db.scope(ctx); {
	case s.txn != nil:
		return s.txn
	case s.snapshot != nil && isCached(kind):
		return s.snapshot
	}
	return db.Store
}

// Get implements [store.Store].
func (db *DB) Get(ctx context.Context, key store.Key) (store.Document, error) {
	return db.reader(ctx, key.Kind).Get(ctx, key)
}

// List implements [store.Store].
func (db *DB) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	return db.reader(ctx, q.Kind).List(ctx, q)
}

// Apply implements [store.Store].
func (db *DB) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if t := db.scope(ctx).txn; t != nil {
		return t.stage(ctx, txn)
	}
	result, err := db.Store.Apply(ctx, txn)
	for old := db.written.Load(); err == nil && len(txn.Writes) > 0 && old < result.Sequence; old = db.written.Load() {
		db.written.CompareAndSwap(old, result.Sequence)
	}
	return result, err
}
