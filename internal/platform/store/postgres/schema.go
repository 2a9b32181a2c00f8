package postgres

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
)

// head is the store's metadata, from the single row of the head table.
type head struct {
	version     int    // data format version
	incarnation string // random ID assigned when the store was created
	sequence    uint64 // sequence number of the newest commit
}

func (db *database) readHead(ctx context.Context, conn *pgx.Conn) (head, error) {
	var h head
	err := conn.QueryRow(ctx, db.queries.head).Scan(&h.version, &h.incarnation, &h.sequence)
	if err != nil {
		return h, fmt.Errorf("cannot read the metadata of schema %s: %w", db.queries.schema, err)
	}
	return h, nil
}

// checkHead fails if metadata h has an unsupported format or shows that the database was replaced.
func (db *database) checkHead(h head) error {
	if err := dataformat.Check(h.version); err != nil {
		return err
	}
	if db.incarnation != "" && h.incarnation != db.incarnation {
		return fmt.Errorf("the database was replaced (new ID %s): restart the control plane to use it", h.incarnation)
	}
	return nil
}

// prepareSchema creates the schema if necessary and returns its metadata.
func (db *database) prepareSchema(ctx context.Context, conn *pgx.Conn) (head, error) {
	initialized, err := db.isInitialized(ctx, conn)
	if err != nil {
		return head{}, err
	}
	if !initialized {
		if err := db.createSchema(ctx, conn); err != nil {
			return head{}, fmt.Errorf("cannot create the schema: %w", err)
		}
	}
	h, err := db.readHead(ctx, conn)
	if err != nil {
		return h, err
	}
	return h, db.checkHead(h)
}

// isInitialized reports whether the schema contains a store. It fails if the schema contains only
// unrelated tables.
func (db *database) isInitialized(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var hasHead bool
	var relations int
	err := conn.QueryRow(ctx, `SELECT count(*) FILTER (WHERE c.relname = 'head' AND EXISTS (
			SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attname = 'incarnation')) = 1, count(*)
		FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $1`, db.queries.schema).Scan(&hasHead, &relations)
	if err != nil {
		return false, fmt.Errorf("cannot inspect the schema: %w", err)
	}
	if relations > 0 && !hasHead {
		return false, fmt.Errorf("schema %s contains another application's tables: choose a different schema", db.queries.schema)
	}
	return hasHead, nil
}

// createSchema creates the schema and its tables, under a lock in case processes start together.
func (db *database) createSchema(ctx context.Context, conn *pgx.Conn) (err error) {
	tx, err := conn.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return err
	}
	defer func() {
		if e := tx.Rollback(ctx); e != nil && !errors.Is(e, pgx.ErrTxClosed) {
			err = errors.Join(err, e)
		}
	}()
	if _, err := tx.Exec(ctx, db.queries.lock, db.queries.schemaLockKey); err != nil {
		return err
	}
	if initialized, err := db.isInitialized(ctx, conn); err != nil || initialized {
		return err
	}
	var exists bool
	if err := tx.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = $1)`, db.queries.schema).Scan(&exists); err != nil {
		return err
	}
	if !exists { // an operator may have created it for a user that lacks the CREATE privilege
		if _, err := tx.Exec(ctx, "CREATE SCHEMA "+pgx.Identifier{db.queries.schema}.Sanitize()); err != nil {
			return err
		}
	}
	if _, err := tx.Exec(ctx, db.queries.tables); err != nil {
		return err
	}
	var b [16]byte
	rand.Read(b[:]) // never fails
	if _, err := tx.Exec(ctx, db.queries.initHead, dataformat.Version, hex.EncodeToString(b[:])); err != nil {
		return err
	}
	return tx.Commit(ctx)
}
