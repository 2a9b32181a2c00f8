// Package postgres implements store.Store in one schema of a PostgreSQL 13+ database, which several
// processes may share. Acknowledged writes are on the server's disk, and on its synchronous standby
// if it has one. The documents table has the current state; commits and changes have the last hour of
// history. Open refuses a transaction-mode pooler, because the store uses LISTEN and session settings.
//
// One goroutine batches pending writes into transactions, under an advisory lock that makes commits
// visible in sequence order. Another delivers the commits of all processes to watchers.
package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// Options configures Open. Only URL is required.
type Options struct {
	// URL is a libpq URL or connection string. Of its hosts, only one that accepts writes is used.
	URL string
	// Schema contains the store's tables and is created if necessary. The default is "fairlead".
	Schema string
	// MaxLogRows limits how many document changes are kept for watchers. The default is 500,000.
	MaxLogRows int64
	// Now is the clock for retention. The default is the server's clock, which all processes share.
	Now func() time.Time
	// Log receives connection failures and recoveries.
	Log *slog.Logger

	timeouts timeouts
	faults   faults
}

// timeouts holds the time limits of database operations. Zero fields get default values.
type timeouts struct {
	connect time.Duration // opening and preparing a connection
	read    time.Duration // one read
	lock    time.Duration // acquiring the write lock
	idle    time.Duration // inactivity after which the server aborts a transaction
	commit  time.Duration // writing and committing one batch
	resolve time.Duration // finding out whether an unacknowledged commit succeeded
	notify  time.Duration // delivery of the notification that tests a connection pooler
	poll    time.Duration // interval between log reads without a notification
}

// faults configures fault injection in tests.
type faults struct {
	skipLock     bool   // allocate sequences without the write lock
	skipNotify   bool   // send no commit notifications
	beforeWrites func() // called after sequences are allocated
}

func (o Options) withDefaults() Options {
	o.Schema = cmp.Or(o.Schema, "fairlead")
	o.MaxLogRows = cmp.Or(o.MaxLogRows, 500_000)
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	o.timeouts = o.timeouts.withDefaults()
	return o
}

func (t timeouts) withDefaults() timeouts {
	defaults := map[*time.Duration]time.Duration{
		&t.connect: 5 * time.Second, &t.read: 30 * time.Second, &t.lock: 10 * time.Second, &t.idle: 5 * time.Second,
		&t.commit: 15 * time.Second, &t.resolve: 15 * time.Second, &t.notify: 3 * time.Second, &t.poll: 5 * time.Second,
	}
	for field, value := range defaults {
		*field = cmp.Or(*field, value)
	}
	return t
}

// readPoolSize is the number of connections shared by Get, List and lagging watchers.
const readPoolSize = 4

// Store is a store.Store backed by PostgreSQL.
type Store struct {
	db     *database
	pool   *pgxpool.Pool // for reads
	queue  *commitlog.Queue
	feed   *commitlog.Feed
	writer *writer

	closeOnce sync.Once
	cancel    context.CancelFunc
	running   sync.WaitGroup // the writer and tailLog
}

var _ store.Store = (*Store)(nil)

// Open opens or creates the store. Where applicable, errors wrap store.ErrReadOnly, store.ErrFull or
// dataformat.ErrIncompatible. An incompatible store is not modified.
func Open(ctx context.Context, o Options) (*Store, error) {
	db, err := newDatabase(o)
	if err != nil {
		return nil, fmt.Errorf("cannot open the store: %w", err)
	}
	s := &Store{db: db, queue: commitlog.NewQueue("the PostgreSQL server")}
	db.storeCtx, s.cancel = context.WithCancel(context.Background())
	if err := s.start(ctx); err != nil {
		s.cancel()
		return nil, fmt.Errorf("cannot open the store %s: %w", db.location(), classifyError(err))
	}
	return s, nil
}

func (s *Store) start(ctx context.Context) error {
	conn, err := s.db.connect(ctx)
	if err != nil {
		return err
	}
	meta, err := s.db.prepareSchema(ctx, conn)
	if err == nil {
		s.db.incarnation = meta.incarnation
		s.feed = commitlog.NewFeed(s.db.storeCtx, meta.sequence, commitlog.Log{Bounds: s.logBounds, Read: s.readLogWithRetry})
		s.pool, err = s.db.newPool(ctx)
	}
	if err != nil {
		return errors.Join(err, closeNow(conn))
	}
	s.writer = &writer{db: s.db, pool: s.pool, queue: s.queue, feed: s.feed, conn: conn, inDoubt: commitlog.InDoubtSet{}}
	s.running.Go(s.writer.run)
	s.running.Go(s.tailLog)
	return nil
}

// Incarnation returns the random ID that the store was given when it was created.
func (s *Store) Incarnation() string { return s.db.incarnation }

// Durability describes which failures the data survives under the server's last known settings.
func (s *Store) Durability() store.Durability { return *s.db.durability.Load() }

// Close waits for any commit in progress and closes all connections.
func (s *Store) Close() error {
	s.closeOnce.Do(func() {
		s.cancel()
		s.queue.Close()
		s.running.Wait()
		s.pool.Close()
	})
	return nil
}

// Apply commits txn. It returns store.ErrUnknown if cancellation or a connection failure leaves the
// commit unconfirmed. It ignores txn.Essential, because this store reserves no disk space.
func (s *Store) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	return s.queue.Apply(ctx, txn)
}
