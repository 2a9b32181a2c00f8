// Package sqlite implements store.Store in a SQLite file, and is the default engine. Acknowledged
// writes survive a crash and power loss. The documents table has the current state; commits and
// changes have the last hour of history.
//
// One process locks the database, and one goroutine batches pending writes into transactions. If the
// files are removed or replaced, all further writes fail with store.ErrGone.
package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/commitlog"
)

// Options configures Open. Only Path is required.
type Options struct {
	// Path is the database file. Its directory is created with mode 0700 if necessary.
	Path string
	// ReserveBytes is the disk space set aside for deletes and essential writes on a full disk.
	ReserveBytes int64
	// MaxLogBytes limits the size of the document changes kept for watchers. The default is 64 MiB.
	MaxLogBytes int64
	// Now is the clock for retention. The default is time.Now.
	Now func() time.Time
	// Log receives disk failures and recoveries.
	Log *slog.Logger

	// synchronous sets PRAGMA synchronous, by default to FULL. Tests disable it to prove that they
	// detect lost writes.
	synchronous string
	// checkpointPages is the WAL size that triggers a checkpoint. The default is 1000; tests lower it.
	checkpointPages int
}

func (o Options) withDefaults() Options {
	o.MaxLogBytes = cmp.Or(o.MaxLogBytes, 64<<20)
	if o.Now == nil {
		o.Now = time.Now
	}
	o.Log = cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	o.checkpointPages = cmp.Or(o.checkpointPages, 1000)
	o.synchronous = cmp.Or(o.synchronous, "FULL")
	return o
}

// Store is a store.Store backed by SQLite.
type Store struct {
	options     Options
	files       *openFiles
	reserve     *diskReserve // owned by the writer goroutine after Open
	incarnation string
	queue       *commitlog.Queue
	feed        *commitlog.Feed
	cancelFeed  context.CancelCauseFunc

	// connsMu guards conns and files.wal. Queries and file checks hold it for reading.
	connsMu sync.RWMutex
	conns   *connections // nil while the database cannot be opened, and after Close

	// Owned by the writer goroutine after Open.
	state                logState // as of the last commit
	needsReopen          bool     // a COMMIT failed on the current connections
	inDoubt              commitlog.InDoubtSet
	walPages             int // estimated WAL growth since the last checkpoint request
	dataVersionCheckedAt time.Time

	gone       atomic.Pointer[error] // set when the files are found to be removed or replaced
	corruption atomic.Pointer[error] // the first corruption error from a read

	checkpointDue chan struct{}
	closeOnce     sync.Once
	done          chan struct{} // closed when Close is called
	writerDone    chan struct{} // closed when the writer goroutine exits
}

var _ store.Store = (*Store)(nil)

// Open opens or creates the database. Where applicable, errors wrap fsutil.ErrLocked,
// store.ErrReadOnly, store.ErrFull or dataformat.ErrIncompatible. An incompatible database is not
// modified.
func Open(o Options) (*Store, error) {
	s, err := open(o.withDefaults())
	if err != nil {
		return nil, fmt.Errorf("cannot open the store %s: %w", o.Path, err)
	}
	return s, nil
}

func open(o Options) (_ *Store, err error) {
	if o.Path, err = filepath.Abs(o.Path); err != nil {
		return nil, err
	}
	files, err := lockFiles(o.Path)
	if err != nil {
		return nil, err
	}
	s := &Store{
		options: o, files: files,
		reserve: &diskReserve{path: o.Path + ".ballast", size: o.ReserveBytes},
		queue:   commitlog.NewQueue("the disk"), inDoubt: commitlog.InDoubtSet{},
		checkpointDue: make(chan struct{}, 1),
		done:          make(chan struct{}),
		writerDone:    make(chan struct{}),
	}
	// SQLite takes a missing or empty file for a new database. The reserve is created after a database is.
	file, fileErr := os.Stat(o.Path)
	if _, err := os.Stat(s.reserve.path); err == nil && (errors.Is(fileErr, os.ErrNotExist) || fileErr == nil && file.Size() == 0) {
		return nil, errors.Join(s.withAdvice(errLost), s.files.close())
	}
	if err := s.start(); err != nil {
		return nil, errors.Join(err, s.files.close())
	}
	go s.runWriter()
	go s.runCheckpoints()
	return s, nil
}

// start opens the database and sets up watches. On a full disk it first frees the reserved space.
func (s *Store) start() error {
	conns, p, err := s.openConnections()
	if errors.Is(err, store.ErrFull) && s.reserve.releaseAll() {
		conns, p, err = s.openConnections()
	}
	if errors.Is(err, store.ErrFull) || IsCorrupt(err) {
		return s.withAdvice(err)
	}
	if err != nil {
		return err
	}
	s.conns, s.state, s.incarnation = conns, p, p.incarnation
	ctx, cancel := context.WithCancelCause(context.Background())
	s.feed, s.cancelFeed = commitlog.NewFeed(ctx, p.sequence, commitlog.Log{Bounds: s.logBounds, Read: s.readLog}), cancel
	if err := s.reserve.allocate(); err != nil {
		s.options.Log.Warn("cannot reserve disk space for the store; only deletes and essential writes are accepted", "path", s.reserve.path, "error", err)
		s.useReserve()
	}
	return nil
}

// openConnections creates and locks the database file unless that has been done, connects to it, and
// remembers its write-ahead log files.
func (s *Store) openConnections() (*connections, logState, error) {
	if err := s.files.openAndLock(); err != nil {
		return nil, logState{}, err
	}
	conns, p, err := connect(s.options)
	if err != nil {
		return nil, logState{}, diagnoseError(s.options.Path, err)
	}
	if err := s.files.trackWAL(); err != nil {
		return nil, logState{}, errors.Join(err, conns.close())
	}
	return conns, p, nil
}

// Incarnation returns the random ID that the store was given when it was created.
func (s *Store) Incarnation() string { return s.incarnation }

func (s *Store) Durability() store.Durability {
	return store.Durability{Engine: "sqlite", Description: "survives a crash and power loss, but not the loss of its disk"}
}

// DiskFull reports whether the disk was full at the last write. If so, the store accepts only
// deletions and transactions that set [store.Transaction.Essential].
func (s *Store) DiskFull() bool { return s.reserve.diskFull.Load() }

// ReserveUsedUp reports whether the disk is so full that even deletions and essential transactions fail.
func (s *Store) ReserveUsedUp() bool { return s.DiskFull() && s.reserve.usedUp.Load() }

// Close waits for any commit in progress, closes the database and releases its locks.
func (s *Store) Close() error {
	var err error
	s.closeOnce.Do(func() {
		close(s.done)
		s.cancelFeed(store.ErrClosed)
		s.queue.Close()
		<-s.writerDone
		s.connsMu.Lock()
		defer s.connsMu.Unlock()
		if s.conns != nil {
			err = s.conns.close()
			s.conns = nil
		}
		err = errors.Join(err, s.files.close())
	})
	if err != nil {
		return fmt.Errorf("cannot close the store %s: %w", s.options.Path, err)
	}
	return nil
}

// runRead calls read with the open database connections, and records any corruption it reports.
func (s *Store) runRead(ctx context.Context, read func(*connections) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	s.connsMu.RLock()
	defer s.connsMu.RUnlock()
	if notify.IsClosed(s.done) {
		return store.ErrClosed
	}
	if s.conns == nil {
		return errors.New("the database is unavailable because it could not be reopened")
	}
	err := read(s.conns)
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	if primaryCode(err) != 0 { // the pool may have tried to open a new connection
		if gone := s.checkFilesLocked(); gone != nil {
			return gone
		}
	}
	if IsCorrupt(err) {
		err = s.withAdvice(err)
		s.corruption.CompareAndSwap(nil, &err)
	}
	return err
}
