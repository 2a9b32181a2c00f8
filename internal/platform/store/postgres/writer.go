package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/queue"
)

// writer is the state owned by the writer goroutine.
type writer struct {
	conn *pgx.Conn // nil while disconnected
	// inDoubt holds the apply IDs that returned store.ErrUnknown and may have been committed.
	inDoubt  map[string]bool
	prunedAt time.Time // time of the last pruning, according to Store.now
}

func newWriter(conn *pgx.Conn) writer {
	return writer{conn: conn, inDoubt: map[string]bool{}}
}

// Apply commits a. It returns store.ErrUnknown only if ctx is done during the commit, or if the
// connection fails during the commit and the outcome cannot be looked up. It ignores a.Essential,
// because this engine reserves no disk space.
func (s *Store) Apply(ctx context.Context, a store.Apply) (store.Result, error) {
	return s.queue.Apply(ctx, a)
}

// runWriter commits batches and prunes the log until the queue is closed.
func (s *Store) runWriter() {
	defer s.dropConnection()
	idle := time.NewTicker(s.options.Retention / pruneFraction)
	defer idle.Stop()
	for {
		batch, closed := s.queue.NextBatch(idle.C)
		if closed {
			return
		}
		if len(batch) > 0 {
			s.writeBatch(batch)
		}
		for s.pruneIfDue() && s.queue.Len() == 0 {
		}
	}
}

func (s *Store) dropConnection() {
	if s.writer.conn != nil {
		_ = closeNow(s.writer.conn)
		s.writer.conn = nil
	}
}

// writeBatch commits the batch in one transaction. If the server rejects its content, the requests
// are retried individually so that only the invalid ones fail.
func (s *Store) writeBatch(batch []*queue.Request) {
	err := s.tryBatch(batch)
	if errors.Is(err, errStaleConn) {
		err = s.tryBatch(batch)
	}
	var lost *inDoubtError
	switch {
	case err == nil:
	case errors.As(err, &lost):
		s.resolveInDoubt(batch, lost)
	case len(batch) > 1 && isDataError(err):
		for _, r := range batch {
			s.writeBatch([]*queue.Request{r})
		}
		return
	default:
		s.failBatch(batch, err)
	}
	for _, r := range batch {
		if r.InDoubt() {
			s.markInDoubt(r.Apply.ID)
		}
	}
}

// failBatch fails a batch that wrote nothing. A retry of an in-doubt Apply gets store.ErrUnknown
// again.
func (s *Store) failBatch(batch []*queue.Request, cause error) {
	cause = classifyError(cause)
	for _, r := range batch {
		outcome := errNothingWritten
		if s.writer.inDoubt[r.Apply.ID] {
			outcome = store.ErrUnknown
		}
		r.Complete(store.Result{}, fmt.Errorf("cannot apply %s: %w: %w", r.Apply.ID, outcome, cause))
	}
}

var (
	errNothingWritten = errors.New("nothing was written")
	// errStaleConn reports that an idle connection was already broken when it was next used.
	errStaleConn = errors.New("the connection was lost before anything was written")
)

// inDoubtError reports a COMMIT whose outcome is unknown.
type inDoubtError struct {
	cause     error
	commits   []store.Commit
	responses []response // valid if the commit succeeded
}

func (e *inDoubtError) Error() string { return "the commit was not acknowledged: " + e.cause.Error() }
func (e *inDoubtError) Unwrap() error { return e.cause }

// tryBatch runs the batch in one transaction and completes its requests. On error no request is
// completed, and nothing was written unless the error is an inDoubtError.
func (s *Store) tryBatch(batch []*queue.Request) error {
	fresh := s.writer.conn == nil
	if fresh {
		conn, err := s.connect(s.alive)
		if err != nil {
			return s.orClosed(err)
		}
		s.writer.conn = conn
	}
	t, err := s.begin(batch)
	if err != nil {
		lost := !isRejected(err)
		s.abort(lost)
		if lost && !fresh && !s.isClosed() && !isTimeout(err) {
			return fmt.Errorf("%w: %w", errStaleConn, err)
		}
		return s.orClosed(err)
	}
	if len(t.commits) == 0 {
		s.abort(false)
	} else if err := s.commit(t); err != nil {
		return err
	}
	for i, r := range batch {
		delete(s.writer.inDoubt, r.Apply.ID)
		r.Complete(t.responses[i].result, t.responses[i].err)
	}
	return nil
}

func (s *Store) orClosed(err error) error {
	if s.isClosed() {
		return store.ErrClosed
	}
	return err
}

func isTimeout(err error) bool { return errors.Is(err, context.DeadlineExceeded) }

// abort rolls back the transaction. If the connection is lost or the rollback fails, it drops the
// connection, which makes the server roll back.
func (s *Store) abort(lost bool) {
	ctx, cancel := context.WithTimeout(s.alive, s.options.timeouts.connect)
	defer cancel()
	if !lost {
		if _, err := s.writer.conn.Exec(ctx, "ROLLBACK"); err == nil {
			return
		}
	}
	s.dropConnection()
}

// begin takes the write lock, allocates sequences and reads the current versions in one round trip,
// and then evaluates the batch.
func (s *Store) begin(batch []*queue.Request) (*transaction, error) {
	l := s.options.timeouts
	ctx, cancel := context.WithTimeout(s.alive, l.lock+l.read)
	defer cancel()
	t := newTransaction(batch)
	if err := s.writer.conn.SendBatch(ctx, s.readQueries(t)).Close(); err != nil {
		return nil, err
	}
	if err := s.checkHead(t.head); err != nil {
		return nil, err
	}
	for id := range s.writer.inDoubt {
		if _, found := t.applied[id]; !found {
			delete(s.writer.inDoubt, id) // with the lock held, absence is final
		}
	}
	t.evaluateAll()
	if err := s.fillConflicts(ctx, t); err != nil {
		return nil, err
	}
	if s.options.faults.beforeWrites != nil {
		s.options.faults.beforeWrites()
	}
	return t, nil
}

// readQueries returns the first round trip. The lock is a separate statement, so that the later ones
// see all commits by its previous holders.
func (s *Store) readQueries(t *transaction) *pgx.Batch {
	q, b := &s.queries, &pgx.Batch{}
	b.Queue(q.begin)
	if !s.options.faults.skipLock {
		b.Queue(q.lock, q.lockKey)
	}
	b.Queue(q.head).QueryRow(func(row pgx.Row) error {
		return row.Scan(&t.head.version, &t.head.incarnation, &t.head.sequence)
	})
	b.Queue(q.sequences, len(t.batch)).Query(t.scanSequences)
	ids := t.ids()
	for id := range s.writer.inDoubt {
		ids = append(ids, encodeID(id))
	}
	b.Queue(q.applied, ids).Query(t.scanApplied)
	kinds, names := t.keys()
	b.Queue(q.versions, kinds, names).Query(t.scanVersions)
	return b
}

// commit writes and commits in one round trip. It times out by closing the socket, because canceling
// a context would make the driver cancel the COMMIT.
func (s *Store) commit(t *transaction) error {
	conn := s.writer.conn
	s.warned.Store(false)
	timer := time.AfterFunc(s.options.timeouts.commit, func() { closeSocket(conn) })
	err := conn.SendBatch(context.Background(), s.writeQueries(t)).Close()
	timer.Stop()
	switch {
	case err == nil && !s.warned.Swap(false):
		s.feed.Append(t.head.sequence, t.commits)
		return nil
	case err == nil:
		err = errors.New("PostgreSQL warned that the commit may not have reached the synchronous standby")
	case isRejected(err) || errors.Is(err, errRolledBack):
		s.abort(false)
		return err
	}
	s.dropConnection()
	return &inDoubtError{cause: err, commits: t.commits, responses: t.responses}
}
