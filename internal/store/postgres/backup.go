package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

var errRestoring = fmt.Errorf("%w by `fairlead cluster restore`, or by a migration", store.ErrInUse)

// holdOpen takes a shared lock for the life of the session, which excludes a Restorer.
func (db *database) holdOpen(ctx context.Context, conn *pgx.Conn) error {
	var locked bool
	err := conn.QueryRow(ctx, "SELECT pg_try_advisory_lock_shared($1)", db.queries.openLockKey).Scan(&locked)
	if err == nil && !locked {
		return errRestoring
	}
	return err
}

// connectForBulk opens a connection whose transactions have no time limit.
func (db *database) connectForBulk(ctx context.Context) (*pgx.Conn, error) {
	conn, err := db.connect(ctx)
	if err != nil {
		return nil, err
	}
	_, err = conn.Exec(ctx, `SELECT set_config(name, '0', false) FROM pg_settings
		WHERE name IN ('statement_timeout', 'transaction_timeout', 'idle_in_transaction_session_timeout', 'idle_session_timeout')`)
	if err != nil {
		return nil, errors.Join(err, closeNow(conn))
	}
	return conn, nil
}

// Scan implements [store.Scanner] on a connection of its own.
func (s *Store) Scan(ctx context.Context, visit func(store.Document) error) (sequence uint64, err error) {
	conn, err := s.db.connectForBulk(ctx)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", store.ErrUnavailable, err)
	}
	defer func() { _ = closeNow(conn) }() // ends the transaction
	socket := conn.PgConn().Conn()
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()
	if _, err := conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		return 0, err
	}
	meta, err := s.db.verifyMetadata(ctx, conn)
	if err != nil {
		return 0, err
	}
	rows, err := conn.Query(ctx, s.db.queries.scan)
	if err != nil {
		return 0, err
	}
	defer rows.Close()
	for rows.Next() {
		var d store.Document
		if err = rows.Scan(&d.Kind, &d.Name, &d.Version, &d.Body); err == nil {
			err = visit(d)
		}
		if err != nil {
			closeSocket(conn) // or closing rows would read the rest
			return 0, err
		}
	}
	return meta.sequence, rows.Err()
}

// Restorer implements [store.Restorer]. While it is open, no Store can connect to the schema.
type Restorer struct {
	db                 *database
	conn               *pgx.Conn
	initialized, empty bool
}

// OpenRestorer fails with store.ErrInUse while any process has the store open.
func OpenRestorer(ctx context.Context, o Options) (*Restorer, error) {
	db, err := newDatabase(o)
	if err != nil {
		return nil, fmt.Errorf("cannot open the store: %w", err)
	}
	db.storeCtx = ctx
	r := &Restorer{db: db, empty: true}
	if r.conn, err = r.db.connectForBulk(ctx); err == nil {
		if err = r.lockAndInspect(ctx); err != nil {
			err = errors.Join(err, r.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("cannot open the store %s: %w", r.db.location(), classifyError(err))
	}
	return r, nil
}

// lock retries briefly, because the server may still be closing the sessions of a stopped replica. It
// does not queue for the lock, which would keep a running replica from reconnecting.
func (r *Restorer) lock(ctx context.Context) error {
	for range 10 {
		var locked bool
		if err := r.conn.QueryRow(ctx, "SELECT pg_try_advisory_lock($1)", r.db.queries.openLockKey).Scan(&locked); err != nil || locked {
			return err
		}
		retry.Sleep(ctx, 50*time.Millisecond)
	}
	return fmt.Errorf("%w by a control-plane replica", store.ErrInUse)
}

func (r *Restorer) lockAndInspect(ctx context.Context) (err error) {
	if err := r.lock(ctx); err != nil {
		return err
	}
	if r.initialized, err = r.db.isInitialized(ctx, r.conn); err != nil || !r.initialized {
		return err
	}
	if _, err := r.db.verifyMetadata(ctx, r.conn); err != nil {
		return err
	}
	return r.conn.QueryRow(ctx, r.db.queries.isEmpty).Scan(&r.empty)
}

func (r *Restorer) Empty() bool { return r.empty }

func (r *Restorer) Get(ctx context.Context, key store.Key) (store.Document, error) {
	d, err := store.Document{Key: key}, pgx.ErrNoRows
	if r.initialized {
		err = r.conn.QueryRow(ctx, r.db.queries.getDocument, key.Kind, key.Name).Scan(&d.Version, &d.Body)
	}
	if errors.Is(err, pgx.ErrNoRows) {
		err = fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	return d, err
}

// Names returns the names of the documents of a kind that the store has before Replace.
func (r *Restorer) Names(ctx context.Context, kind string) (names []string, err error) {
	if r.initialized {
		err = r.conn.QueryRow(ctx, r.db.queries.listNames, kind).Scan(&names)
	}
	return names, err
}

// Head implements [store.Restorer].
func (r *Restorer) Head(ctx context.Context) (incarnation string, sequence uint64, _ error) {
	if !r.initialized {
		return "", 0, nil
	}
	meta, err := r.db.readMetadata(ctx, r.conn)
	return meta.incarnation, meta.sequence, err
}

// Replace loads s in one transaction.
func (r *Restorer) Replace(ctx context.Context, s store.Snapshot) error {
	if err := r.db.createSchema(ctx, r.conn); err != nil {
		return fmt.Errorf("cannot create the schema: %w", classifyError(err))
	}
	return classifyError(pgx.BeginFunc(ctx, r.conn, func(tx pgx.Tx) error { return r.replaceContent(ctx, tx, s) }))
}

func (r *Restorer) replaceContent(ctx context.Context, tx pgx.Tx, s store.Snapshot) error {
	// Unlike setval, restarting a sequence is undone by a rollback.
	if _, err := tx.Exec(ctx, fmt.Sprintf(r.db.queries.reset, s.Sequence+1)); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, r.db.queries.resetMetadata, s.Incarnation, s.Sequence); err != nil {
		return err
	}
	return r.copyDocuments(ctx, tx, s)
}

func (r *Restorer) copyDocuments(ctx context.Context, tx pgx.Tx, s store.Snapshot) error {
	const batchRows, batchBytes = 5000, 4 << 20
	var rows [][]any
	size := 0
	flush := func() error {
		_, err := tx.CopyFrom(ctx, pgx.Identifier{r.db.queries.schema, "documents"}, []string{"kind", "name", "version", "body"}, pgx.CopyFromRows(rows))
		rows, size = nil, 0
		return err
	}
	err := s.Documents(func(d store.Document) error {
		rows = append(rows, []any{d.Kind, d.Name, int64(d.Version), d.Body})
		if size += len(d.Body); size < batchBytes && len(rows) < batchRows {
			return nil
		}
		return flush()
	})
	if err != nil {
		return err
	}
	return flush()
}

// Close lets replicas connect again.
func (r *Restorer) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), r.db.options.timeouts.connect)
	defer cancel()
	// The end of the session releases the lock too, but only after Close has returned.
	_, _ = r.conn.Exec(ctx, "SELECT pg_advisory_unlock_all()")
	return closeNow(r.conn)
}
