package postgres

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// metadata describes the store as a whole. It is the single row of the SQL table named "head".
type metadata struct {
	formatVersion int
	incarnation   string // random ID assigned when the store was created
	sequence      uint64 // sequence number of the newest commit
}

func (db *database) readMetadata(ctx context.Context, conn *pgx.Conn) (metadata, error) {
	var meta metadata
	err := conn.QueryRow(ctx, db.queries.getMetadata).Scan(&meta.formatVersion, &meta.incarnation, &meta.sequence)
	if err != nil {
		return meta, fmt.Errorf("cannot read the metadata of schema %s: %w", db.queries.schema, err)
	}
	return meta, nil
}

// verifyMetadata reads the metadata and applies checkMetadata.
func (db *database) verifyMetadata(ctx context.Context, conn *pgx.Conn) (metadata, error) {
	meta, err := db.readMetadata(ctx, conn)
	if err != nil {
		return meta, err
	}
	return meta, db.checkMetadata(meta)
}

// checkMetadata fails if the data format is unsupported or the database was replaced since Open.
func (db *database) checkMetadata(meta metadata) error {
	if err := dataformat.Check(meta.formatVersion); err != nil {
		return err
	}
	if db.incarnation != "" && meta.incarnation != db.incarnation {
		return fmt.Errorf("%w (new database ID %s): restart the control plane to use it", store.ErrGone, meta.incarnation)
	}
	return nil
}

// prepareSchema creates the schema if necessary and returns its metadata.
func (db *database) prepareSchema(ctx context.Context, conn *pgx.Conn) (metadata, error) {
	initialized, err := db.isInitialized(ctx, conn)
	if err != nil {
		return metadata{}, err
	}
	if !initialized {
		if err := db.createSchema(ctx, conn); err != nil {
			return metadata{}, fmt.Errorf("cannot create the schema: %w", err)
		}
	}
	return db.verifyMetadata(ctx, conn)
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
func (db *database) createSchema(ctx context.Context, conn *pgx.Conn) error {
	return pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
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
		if _, err := tx.Exec(ctx, db.queries.createTables); err != nil {
			return err
		}
		var b [16]byte
		rand.Read(b[:]) // never fails
		_, err := tx.Exec(ctx, db.queries.insertMetadata, dataformat.Version, hex.EncodeToString(b[:]))
		return err
	})
}
