// Package memory implements store.Store in memory, for tests. A [Backend] simulates the database, and
// a [Store] is one process's connection to it. The package works under testing/synctest: it starts no
// goroutines and holds no locks while waiting.
package memory

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// Options configures a Backend. All fields are optional.
type Options struct {
	// Now is the clock for retention. The default is time.Now.
	Now func() time.Time
	// KeepCommits, if positive, limits how many commits are kept for watchers.
	KeepCommits int
	// Incarnation is the ID that distinguishes this database from others. The default is random.
	Incarnation string
}

// Backend holds the data shared by all Stores opened on it. With testing/synctest, create it inside
// the bubble.
type Backend struct {
	options Options

	mu sync.Mutex
	// documents is keyed by kind, then name.
	documents map[string]map[string]store.Document
	sequence  uint64
	// log holds the retained commits in order. Watchers can read only those after prunedThrough.
	log           []*logEntry
	prunedThrough uint64
	committed     map[string]*logEntry     // by transaction ID, so that a retry is not committed again
	feeds         map[*commitlog.Feed]bool // of the open Stores
}

type logEntry struct {
	store.Commit
	digest store.Digest
	at     time.Time
}

// New returns an empty Backend.
func New(o Options) *Backend {
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Incarnation == "" {
		var b [16]byte
		rand.Read(b[:]) // never fails
		o.Incarnation = hex.EncodeToString(b[:])
	}
	return &Backend{
		options:   o,
		documents: map[string]map[string]store.Document{},
		committed: map[string]*logEntry{},
		feeds:     map[*commitlog.Feed]bool{},
	}
}

// Open returns a new Store that shares b's data. Closing it stops only its own watchers.
func (b *Backend) Open() *Store {
	b.mu.Lock()
	defer b.mu.Unlock()
	ctx, cancel := context.WithCancelCause(context.Background())
	feed := commitlog.NewFeed(ctx, b.sequence, commitlog.Log{Bounds: b.logBounds, Read: b.readLog})
	b.feeds[feed] = true
	return &Store{backend: b, feed: feed, ctx: ctx, cancel: cancel}
}

// Open returns a new, empty in-memory store.
func Open(o Options) *Store { return New(o).Open() }

// Store is a store.Store that simulates one process's connection to an in-memory Backend.
type Store struct {
	backend *Backend
	feed    *commitlog.Feed
	ctx     context.Context // canceled by Close
	cancel  context.CancelCauseFunc
}

var _ store.Store = (*Store)(nil)

// Incarnation returns the ID that the database was given when it was created.
func (s *Store) Incarnation() string { return s.backend.options.Incarnation }

func (s *Store) Durability() store.Durability {
	return store.Durability{Engine: "memory", Description: "not durable: all data is lost when the process exits"}
}

func (s *Store) Close() error {
	s.cancel(store.ErrClosed)
	s.backend.mu.Lock()
	defer s.backend.mu.Unlock()
	delete(s.backend.feeds, s.feed)
	return nil
}

// checkOpen returns an error if the store is closed or ctx is done.
func (s *Store) checkOpen(ctx context.Context) error { return cmp.Or(context.Cause(s.ctx), ctx.Err()) }
