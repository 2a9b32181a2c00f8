package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Convert returns the documents of a store that has an earlier format, in the current one.
type Convert = func(format int, incarnation string, documents []store.Document) ([]store.Document, error)

// Migrate brings the store to the current format in one transaction. It keeps the earlier documents in a table, and
// returns its name, or "" if the store needs no migration. It waits until no other process has the store open.
func Migrate(ctx context.Context, o Options, convert Convert) (copyTable string, err error) {
	db, err := newDatabase(o)
	if err != nil {
		return "", fmt.Errorf("cannot open the store: %w", err)
	}
	db.storeCtx, db.migrating = ctx, true
	if copyTable, err = db.migrate(ctx, convert); err != nil {
		return "", fmt.Errorf("cannot open the store %s: %w", db.location(), classifyError(err))
	}
	return copyTable, nil
}

func (db *database) migrate(ctx context.Context, convert Convert) (copyTable string, err error) {
	conn, err := db.connectForBulk(ctx)
	if err != nil {
		return "", err
	}
	r := &Restorer{db: db, conn: conn}
	defer func() { _ = r.Close() }() // the end of the session releases its locks too
	if initialized, err := db.isInitialized(ctx, conn); err != nil || !initialized {
		return "", err
	}
	if meta, err := db.readMetadata(ctx, conn); err != nil || meta.formatVersion >= dataformat.Version {
		return "", err
	}
	// Of the replicas that start together, one migrates and the others wait here.
	if _, err := conn.Exec(ctx, fmt.Sprintf("SET lock_timeout = 0; SELECT pg_advisory_lock(%d)", db.queries.migrateLockKey)); err != nil {
		return "", err
	}
	if meta, err := db.readMetadata(ctx, conn); err != nil || meta.formatVersion >= dataformat.Version {
		return "", err
	}
	if err := r.awaitSoleAccess(ctx); err != nil {
		return "", err
	}
	meta, err := db.readMetadata(ctx, conn) // the earlier replicas have written meanwhile
	if err != nil {
		return "", err
	}
	table := pgx.Identifier{db.queries.schema, fmt.Sprintf("documents_format_%d", meta.formatVersion)}
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return r.convertContent(ctx, tx, meta, table, convert) })
	return table[0] + "." + table[1], err
}

// awaitSoleAccess takes the exclusive lock. Not every release takes the shared one, so it also waits for the sessions
// of this application that have no lock.
func (r *Restorer) awaitSoleAccess(ctx context.Context) error {
	const query = `SELECT CASE WHEN EXISTS (SELECT FROM pg_stat_activity a
			WHERE datname = current_database() AND application_name = current_setting('application_name')
			AND NOT EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.locktype = 'advisory'))
		THEN false ELSE pg_try_advisory_lock($1) END`
	for attempt := 0; ; attempt++ {
		var alone bool
		if err := r.conn.QueryRow(ctx, query, r.db.queries.openLockKey).Scan(&alone); err != nil || alone {
			return err
		}
		if attempt%60 == 1 { // the server may just have been closing a stopped replica's sessions
			r.db.options.Log.Warn("the store needs a migration; waiting until all replicas of the earlier release have stopped")
		}
		if !retry.Sleep(ctx, 500*time.Millisecond) {
			return ctx.Err()
		}
	}
}

func (r *Restorer) convertContent(ctx context.Context, tx pgx.Tx, meta metadata, copyTable pgx.Identifier, convert Convert) error {
	rows, _ := tx.Query(ctx, r.db.queries.scan) // CollectRows returns the error
	documents, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (d store.Document, err error) {
		err = row.Scan(&d.Kind, &d.Name, &d.Version, &d.Body)
		return d, err
	})
	if err != nil {
		return err
	}
	if documents, err = convert(meta.formatVersion, meta.incarnation, documents); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, fmt.Sprintf(r.db.queries.beginMigration, copyTable.Sanitize(), dataformat.Version)); err != nil {
		return err
	}
	// A store without commits has no version to give to an added document.
	return r.replaceContent(ctx, tx, store.Snapshot{
		Incarnation: meta.incarnation, Sequence: max(meta.sequence, 1),
		Documents: func(put func(store.Document) error) error {
			for _, d := range documents {
				if err := put(d); err != nil {
					return err
				}
			}
			return nil
		},
	})
}
