// Package memory implements store.Store in memory, for tests. A [Backend] simulates the database, and
// a [Store] is one process's connection to it. The package works under testing/synctest: it starts no
// goroutines and holds no locks while waiting.
package memory

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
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
	// log holds the commits whose sequence numbers are greater than prunedThrough.
	log           []logEntry
	prunedThrough uint64
	// Committed transactions, by ID and in commit order.
	committed   map[string]committedTxn
	commitOrder []committedTxn
	// wake is notified by each commit.
	wake notify.Broadcast
}

type logEntry struct {
	commit store.Commit
	at     time.Time
}

// committedTxn remembers a committed transaction, so that a retry is not committed again.
type committedTxn struct {
	id       string
	digest   store.Digest
	sequence uint64
	at       time.Time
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
		committed: map[string]committedTxn{},
	}
}

// Open returns a new Store that shares b's data. Closing it stops only its own watchers.
func (b *Backend) Open() *Store {
	return &Store{backend: b, done: make(chan struct{})}
}

// Open returns a new, empty in-memory store.
func Open(o Options) *Store { return New(o).Open() }

// Store is a store.Store that simulates one process's connection to an in-memory Backend.
type Store struct {
	backend *Backend
	once    sync.Once
	done    chan struct{} // closed by Close
}

var _ store.Store = (*Store)(nil)

// Incarnation returns the ID that the database was given when it was created.
func (s *Store) Incarnation() string { return s.backend.options.Incarnation }

func (s *Store) Durability() store.Durability {
	return store.Durability{Engine: "memory", Description: "not durable: all data is lost when the process exits"}
}

func (s *Store) Close() error {
	s.once.Do(func() { close(s.done) })
	return nil
}

// checkOpen returns an error if the store is closed or ctx is done.
func (s *Store) checkOpen(ctx context.Context) error {
	select {
	case <-s.done:
		return store.ErrClosed
	default:
		return ctx.Err()
	}
}
