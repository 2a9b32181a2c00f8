package sqlite

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Scan implements [store.Scanner] on a connection of its own. The write-ahead log grows while it runs.
func (s *Store) Scan(ctx context.Context, visit func(store.Document) error) (sequence uint64, err error) {
	db, err := openFile(s.options.Path, "ro")
	if err != nil {
		return 0, err
	}
	defer db.Close()
	tx, err := db.BeginTx(ctx, nil)
	if err == nil {
		defer func() { _ = tx.Rollback() }() // nothing was written
		err = tx.QueryRowContext(ctx, "SELECT sequence FROM head").Scan(&sequence)
	}
	// The new connection must not have opened a file that replaced the store's.
	if err := errors.Join(s.Health(), err); err != nil {
		return 0, err
	}
	rows, err := tx.QueryContext(ctx, "SELECT kind, name, version, body FROM documents ORDER BY kind, name")
	if err != nil {
		return 0, err
	}
	defer rows.Close()
	for rows.Next() {
		var d store.Document
		if err := rows.Scan(&d.Kind, &d.Name, &d.Version, &d.Body); err != nil {
			return 0, err
		}
		if err := visit(d); err != nil {
			return 0, err
		}
	}
	return sequence, rows.Err()
}

// Suffixes of the database that a Restorer is writing, and of the one that it replaced.
const (
	suffixRestoring = ".restoring"
	suffixReplaced  = ".replaced"
)

// Restorer implements [store.Restorer]. It can replace a corrupt database, and keeps the replaced one
// next to the new one.
type Restorer struct {
	path  string
	files *openFiles // nil until the locks are held
	old   *sql.DB    // nil if there is no database
	empty bool
}

// OpenRestorer locks the database at path, if there is one.
func OpenRestorer(ctx context.Context, path string) (*Restorer, error) {
	r := &Restorer{path: path, empty: true}
	st, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return r, nil
	}
	if err == nil {
		r.files, err = lockFiles(path)
	}
	if err == nil {
		err = r.files.openAndLock()
	}
	if err == nil && st.Size() > 0 {
		r.old, err = openFile(path, "ro")
	}
	if errors.Is(err, fsutil.ErrLocked) {
		err = fmt.Errorf("%w: %w", store.ErrInUse, err)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cannot open the store %s: %w", path, err), r.Close())
	}
	if r.old != nil {
		err := r.old.QueryRowContext(ctx, "SELECT NOT EXISTS (SELECT 1 FROM documents)").Scan(&r.empty)
		r.empty = r.empty && err == nil
	}
	return r, nil
}

func (r *Restorer) Empty() bool { return r.empty }

func (r *Restorer) Get(ctx context.Context, key store.Key) (store.Document, error) {
	d, err := store.Document{Key: key}, sql.ErrNoRows
	if r.old != nil {
		err = r.old.QueryRowContext(ctx, queryGet, key.Kind, key.Name).Scan(&d.Version, &d.Body)
	}
	if errors.Is(err, sql.ErrNoRows) {
		err = fmt.Errorf("%s: %w", key, store.ErrNotFound)
	}
	return d, err
}

// Names returns the names of the documents of a kind that the store has before Replace.
func (r *Restorer) Names(ctx context.Context, kind string) (names []string, err error) {
	if r.old == nil {
		return nil, nil
	}
	var list []byte
	if err := r.old.QueryRowContext(ctx, `SELECT json_group_array(name) FROM documents WHERE kind = ?`, kind).Scan(&list); err != nil {
		return nil, err
	}
	err = json.Unmarshal(list, &names)
	return names, err
}

// Head implements [store.Restorer].
func (r *Restorer) Head(ctx context.Context) (incarnation string, sequence uint64, err error) {
	if r.old != nil {
		err = r.old.QueryRowContext(ctx, "SELECT incarnation, sequence FROM head").Scan(&incarnation, &sequence)
	}
	return incarnation, sequence, err
}

// Replace builds a new database and renames it into place.
func (r *Restorer) Replace(ctx context.Context, s store.Snapshot) (err error) {
	if r.files == nil {
		if r.files, err = lockFiles(r.path); err != nil {
			return err
		}
		if _, err := os.Stat(r.path); err == nil {
			return fmt.Errorf("%w: another process has created %s", store.ErrInUse, r.path)
		}
	}
	next := r.path + suffixRestoring
	if err := buildDatabase(ctx, next, s); err != nil {
		return errors.Join(classifyError(err), fsutil.IgnoreNotExist(os.Remove(next)))
	}
	if err := r.moveAside(); err != nil {
		return err
	}
	if err := os.Rename(next, r.path); err != nil {
		return err
	}
	return syncDirs(r.path)
}

// moveAside renames the old database together with its write-ahead log, which SQLite would otherwise
// apply to the new one.
func (r *Restorer) moveAside() error {
	aside := r.path + suffixReplaced
	if r.old != nil {
		if err := errors.Join(r.old.Close(), fsutil.IgnoreNotExist(os.Remove(aside+"-wal")), fsutil.IgnoreNotExist(os.Remove(aside+"-shm"))); err != nil {
			return err
		}
		if err := os.Rename(r.path, aside); err != nil {
			return err
		}
	}
	for _, suffix := range []string{"-wal", "-shm"} {
		if err := fsutil.IgnoreNotExist(os.Rename(r.path+suffix, aside+suffix)); err != nil {
			return err
		}
	}
	return syncDirs(r.path)
}

// buildDatabase durably writes a database with the content of s, and overwrites any file at path.
func buildDatabase(ctx context.Context, path string, s store.Snapshot) error {
	file, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	// No journal is needed, because an incomplete file is never used.
	db, err := openFile(path, "rw", "journal_mode(OFF)", "synchronous(OFF)")
	if err != nil {
		return err
	}
	if err := errors.Join(fillDatabase(ctx, db, s), db.Close()); err != nil {
		return err
	}
	return file.Sync()
}

func fillDatabase(ctx context.Context, db *sql.DB, s store.Snapshot) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails after a commit
	if _, err := tx.ExecContext(ctx, schema); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO head VALUES (1, ?1, ?2, ?2, 0, 0)", s.Incarnation, s.Sequence); err != nil {
		return err
	}
	insert, err := tx.PrepareContext(ctx, "INSERT INTO documents VALUES (?, ?, ?, ?)")
	if err != nil {
		return err
	}
	defer insert.Close()
	err = s.Documents(func(d store.Document) error {
		_, err := insert.Exec(d.Kind, d.Name, d.Version, string(d.Body))
		return err
	})
	if err != nil {
		return err
	}
	return tx.Commit()
}

// Close releases the locks.
func (r *Restorer) Close() (err error) {
	if r.old != nil {
		err = r.old.Close()
	}
	if r.files != nil {
		err = errors.Join(err, r.files.close())
	}
	return err
}
