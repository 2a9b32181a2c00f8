package sqlite

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"os"

	driver "modernc.org/sqlite"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
)

// applicationID ("Fair" in ASCII) marks a SQLite file as Fairlead's, via PRAGMA application_id.
const applicationID = 0x46616972

const schema = `
CREATE TABLE head (
	one INTEGER PRIMARY KEY CHECK (one = 1),
	incarnation TEXT NOT NULL,
	sequence INTEGER NOT NULL,   -- of the newest commit
	floor INTEGER NOT NULL,      -- changes of commits up to this one have been pruned
	log_bytes INTEGER NOT NULL,  -- of the bodies in changes
	recoveries INTEGER NOT NULL  -- number of in-doubt commits resolved
);
CREATE TABLE documents (
	kind TEXT NOT NULL, name TEXT NOT NULL,
	version INTEGER NOT NULL,    -- sequence of the commit that wrote it
	body TEXT NOT NULL,          -- JSON
	PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE TABLE commits (
	sequence INTEGER PRIMARY KEY,
	apply_id TEXT NOT NULL UNIQUE,
	digest BLOB NOT NULL,        -- of the checks and writes
	at INTEGER NOT NULL,         -- milliseconds since 1970
	bytes INTEGER NOT NULL       -- of its bodies in changes
);
CREATE TABLE changes (
	sequence INTEGER NOT NULL, position INTEGER NOT NULL,
	kind TEXT NOT NULL, name TEXT NOT NULL,
	body TEXT,                   -- NULL if the document was deleted
	PRIMARY KEY (sequence, position)
) WITHOUT ROWID;
`

// logState describes the extent of the commit log.
type logState struct {
	incarnation     string // random ID assigned when the store was created
	sequence, floor uint64 // the newest commit, and the last pruned one
	logBytes        int64  // total size of the document bodies in the log
	oldest          int64  // time of the oldest retained commit in Unix milliseconds, or zero
}

// engine holds the database connections: one for writes, two for reads and one for checkpoints.
type engine struct {
	writers      *sql.DB // the pool that owns writer
	writer       *sql.Conn
	readers      *sql.DB
	checkpointer *sql.DB

	get, list, listAll, log, head *sql.Stmt   // prepared on readers
	apply                         statements  // prepared on writer
	prepared                      []*sql.Stmt // all statements, for closing
}

// connect opens the connections and creates the schema if necessary. The file must exist, so that
// a removed database is not silently recreated. It checks the format before opening for writing.
func connect(o Options) (_ *engine, _ logState, err error) {
	ctx := context.Background()
	// Use fdatasync if available, as Linux distributions' SQLite does. It is as durable as fsync and
	// takes half the time.
	if _, err := driver.Fdatasync(true); err != nil && !errors.Is(err, driver.ErrFdatasyncUnavailable) {
		return nil, logState{}, err
	}
	if err := checkVersion(ctx, o.Path); err != nil {
		return nil, logState{}, err
	}
	e := &engine{}
	defer func() {
		if err != nil {
			err = errors.Join(err, e.close())
		}
	}()
	if err := e.openWriter(ctx, o); err != nil {
		return nil, logState{}, err
	}
	if err := e.openReaders(ctx, o); err != nil {
		return nil, logState{}, err
	}
	p, err := e.readLogState(ctx)
	return e, p, err
}

// dsn returns the SQLite connection URL for path. settings alternates keys and values.
func dsn(path string, settings ...string) string {
	u := url.URL{Scheme: "file", OmitHost: true, Path: path}
	q := url.Values{}
	for i := 0; i < len(settings); i += 2 {
		q.Add(settings[i], settings[i+1])
	}
	u.RawQuery = q.Encode()
	return u.String()
}

// CheckFormat checks the version in the header of the database file, which must not be open in this
// process. Unlike Open, it creates no lock or WAL files. It leaves all other problems to Open.
func CheckFormat(path string) error {
	var header [72]byte // https://sqlite.org/fileformat.html#the_database_header
	f, err := os.Open(path)
	if err == nil {
		defer f.Close()
		_, err = f.ReadAt(header[:], 0)
	}
	if err == nil && binary.BigEndian.Uint32(header[68:]) == applicationID {
		return dataformat.Check(int(binary.BigEndian.Uint32(header[60:])))
	}
	return nil
}

// checkVersion verifies the application ID and format version over a read-only connection.
func checkVersion(ctx context.Context, path string) error {
	if st, err := os.Stat(path); err != nil || st.Size() == 0 {
		return nil // a new database; any problem with the path is reported later
	}
	db, err := sql.Open("sqlite", dsn(path, "mode", "ro", "_pragma", "busy_timeout(5000)"))
	if err != nil {
		return err
	}
	db.SetMaxOpenConns(1)
	var version, application, tables int
	err = db.QueryRowContext(ctx, `SELECT user_version, application_id, (SELECT count(*) FROM sqlite_schema)
		FROM pragma_user_version, pragma_application_id`).Scan(&version, &application, &tables)
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	if tables > 0 && application != applicationID {
		return fmt.Errorf("the file is another application's database (application ID %d): choose a different path", application)
	}
	if version == 0 {
		return nil // the schema has not been created yet
	}
	return dataformat.Check(version)
}

func (e *engine) openWriter(ctx context.Context, o Options) error {
	db, err := sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "journal_mode(WAL)", "_pragma", "synchronous("+o.synchronous+")",
		"_pragma", "cache_size(-2000)", "_pragma", "journal_size_limit(8388608)", "_pragma", "temp_store(MEMORY)",
		"_pragma", fmt.Sprintf("wal_autocheckpoint(%d)", autoCheckpointFactor*o.checkpointPages)))
	if err != nil {
		return err
	}
	e.writers = db
	db.SetMaxOpenConns(1)
	if e.writer, err = db.Conn(ctx); err != nil {
		return err
	}
	var version int
	if err := e.writer.QueryRowContext(ctx, "PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	if version == 0 {
		if err := e.createSchema(ctx); err != nil {
			return fmt.Errorf("cannot create the schema: %w", err)
		}
		if err := syncDirs(o.Path); err != nil {
			return err
		}
	}
	return e.prepare(ctx, e.writer, e.apply.queries())
}

func (e *engine) createSchema(ctx context.Context) error {
	var b [16]byte
	rand.Read(b[:]) // never fails
	if err := e.exec(ctx, "BEGIN IMMEDIATE"); err != nil {
		return err
	}
	for _, q := range []string{
		schema,
		fmt.Sprintf("INSERT INTO head VALUES (1, '%s', 0, 0, 0, 0)", hex.EncodeToString(b[:])),
		fmt.Sprintf("PRAGMA application_id = %d", applicationID),
		fmt.Sprintf("PRAGMA user_version = %d", dataformat.Version),
		"COMMIT",
	} {
		if err := e.exec(ctx, q); err != nil {
			e.rollback(ctx)
			return err
		}
	}
	return nil
}

func (e *engine) exec(ctx context.Context, query string, args ...any) error {
	_, err := e.writer.ExecContext(ctx, query, args...)
	return err
}

// rollback aborts the transaction. It ignores errors, because SQLite may have rolled back already.
func (e *engine) rollback(ctx context.Context) {
	_ = e.exec(ctx, "ROLLBACK")
}

func (e *engine) openReaders(ctx context.Context, o Options) error {
	db, err := sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "query_only(1)", "_pragma", "cache_size(-1000)", "_pragma", "temp_store(MEMORY)"))
	if err != nil {
		return err
	}
	e.readers = db
	db.SetMaxOpenConns(2)
	db.SetMaxIdleConns(2)
	if e.checkpointer, err = sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "query_only(1)", "_pragma", "cache_size(-100)", "_pragma", "synchronous("+o.synchronous+")")); err != nil {
		return err
	}
	e.checkpointer.SetMaxOpenConns(1)
	if err := e.checkpointer.PingContext(ctx); err != nil { // connect now, so that all connections use the same file
		return err
	}
	return e.prepare(ctx, db, map[string]**sql.Stmt{
		queryGet: &e.get, queryList: &e.list, queryListAll: &e.listAll, queryLog: &e.log, queryHead: &e.head,
	})
}

type preparer interface {
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// prepare prepares each key of queries as SQL on p, and assigns the statement to *queries[key].
func (e *engine) prepare(ctx context.Context, p preparer, queries map[string]**sql.Stmt) error {
	for query, stmt := range queries {
		var err error
		if *stmt, err = p.PrepareContext(ctx, query); err != nil {
			return err
		}
		e.prepared = append(e.prepared, *stmt)
	}
	return nil
}

func (e *engine) readLogState(ctx context.Context) (logState, error) {
	var p logState
	err := e.writer.QueryRowContext(ctx, "SELECT incarnation, sequence, floor, log_bytes FROM head").Scan(&p.incarnation, &p.sequence, &p.floor, &p.logBytes)
	if err != nil {
		return p, err
	}
	err = e.writer.QueryRowContext(ctx, "SELECT at FROM commits ORDER BY sequence LIMIT 1").Scan(&p.oldest)
	if errors.Is(err, sql.ErrNoRows) {
		err = nil
	}
	return p, err
}

// close closes the statements, which would otherwise keep their connections open, and then the
// connections. Closing the last one checkpoints the WAL.
func (e *engine) close() error {
	var errs []error
	for _, stmt := range e.prepared {
		errs = append(errs, stmt.Close())
	}
	if e.readers != nil {
		errs = append(errs, e.readers.Close())
	}
	if e.checkpointer != nil {
		errs = append(errs, e.checkpointer.Close())
	}
	if e.writer != nil {
		errs = append(errs, e.writer.Close())
	}
	if e.writers != nil {
		errs = append(errs, e.writers.Close())
	}
	return errors.Join(errs...)
}
