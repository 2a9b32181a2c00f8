package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Convert returns the documents of a store that has an earlier format, in the current one.
type Convert = func(format int, incarnation string, documents []store.Document) ([]store.Document, error)

// Migrate brings the database at path to the current format in one transaction. It first makes a copy of the database,
// and returns its path. It returns "" if the database needs no migration, or has a problem that [Open] reports.
func Migrate(ctx context.Context, path string, convert Convert) (copyPath string, err error) {
	if st, err := os.Stat(path); err != nil || st.Size() == 0 || formatInHeader(path) >= dataformat.Version {
		return "", nil
	}
	files, err := lockFiles(path)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, files.close()) }()
	if err := files.openAndLock(); err != nil {
		return "", err
	}
	format, err := readVersion(ctx, path)
	if err != nil || format == 0 || format >= dataformat.Version {
		return "", nil
	}
	copyPath = fmt.Sprintf("%s.format-%d", path, format)
	if err := migrate(ctx, path, copyPath, format, convert); err != nil {
		return "", diagnoseError(path, err)
	}
	return copyPath, nil
}

func migrate(ctx context.Context, path, copyPath string, format int, convert Convert) error {
	db, err := openFile(path, "rw", "synchronous(FULL)", "temp_store(MEMORY)")
	if err != nil {
		return err
	}
	defer func() { _ = db.Close() }() // if its checkpoint fails, the commit is still in the log
	incarnation, documents, err := readAll(ctx, db)
	if err != nil {
		return err
	}
	if documents, err = convert(format, incarnation, documents); err != nil {
		return err
	}
	if err := copyDatabase(ctx, db, copyPath); err != nil {
		return fmt.Errorf("cannot make the copy %s: %w", copyPath, err)
	}
	return replaceDocuments(ctx, db, documents)
}

func readAll(ctx context.Context, db *sql.DB) (incarnation string, documents []store.Document, _ error) {
	if err := db.QueryRowContext(ctx, "SELECT incarnation FROM head").Scan(&incarnation); err != nil {
		return "", nil, err
	}
	rows, err := db.QueryContext(ctx, "SELECT kind, name, version, body FROM documents")
	if err != nil {
		return "", nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var d store.Document
		if err := rows.Scan(&d.Kind, &d.Name, &d.Version, &d.Body); err != nil {
			return "", nil, err
		}
		documents = append(documents, d)
	}
	return incarnation, documents, rows.Err()
}

// copyDatabase durably replaces the file at path with a copy of db, including what is only in its write-ahead log.
func copyDatabase(ctx context.Context, db *sql.DB, path string) (err error) {
	partial := path + ".tmp"
	remove := func() error {
		return errors.Join(fsutil.IgnoreNotExist(os.Remove(partial+"-journal")), fsutil.IgnoreNotExist(os.Remove(partial)))
	}
	if err := remove(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, remove()) }()
	file, err := os.OpenFile(partial, os.O_CREATE|os.O_RDWR, 0o600) // SQLite would let everyone read it
	if err != nil {
		return err
	}
	_, err = db.ExecContext(ctx, "VACUUM INTO ?", partial)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	if err := os.Rename(partial, path); err != nil {
		return err
	}
	return syncDirs(path)
}

// replaceDocuments also empties the commit log, whose changes have the earlier format.
func replaceDocuments(ctx context.Context, db *sql.DB, documents []store.Document) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails after a commit
	_, err = tx.ExecContext(ctx, fmt.Sprintf(`DELETE FROM documents; DELETE FROM commits; DELETE FROM changes;
		UPDATE head SET floor = sequence, log_bytes = 0; PRAGMA user_version = %d`, dataformat.Version))
	if err != nil {
		return err
	}
	insert, err := tx.PrepareContext(ctx, "INSERT INTO documents VALUES (?, ?, ?, ?)")
	if err != nil {
		return err
	}
	defer insert.Close()
	newest := uint64(0)
	for _, d := range documents {
		if _, err := insert.ExecContext(ctx, d.Kind, d.Name, d.Version, string(d.Body)); err != nil {
			return err
		}
		newest = max(newest, d.Version)
	}
	// A store without commits has no version to give to an added document.
	if _, err := tx.ExecContext(ctx, "UPDATE head SET sequence = ?1, floor = ?1 WHERE sequence < ?1", newest); err != nil {
		return err
	}
	return tx.Commit()
}
