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

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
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
	incarnation             string // random ID assigned when the store was created
	sequence, prunedThrough uint64 // sequence numbers of the newest and last pruned commits
	logBytes                int64  // total size of the document bodies in the log
	oldestMillis            int64  // Unix time of the oldest retained commit, or zero
}

// connections holds the SQLite connections: one for writes, two for reads and one for checkpoints.
type connections struct {
	writerPool   *sql.DB // owns writer
	writer       *sql.Conn
	readers      *sql.DB
	checkpointer *sql.DB

	get, list, listAll, readLog, logBounds *sql.Stmt   // prepared on readers
	writeStmts                             statements  // prepared on writer
	prepared                               []*sql.Stmt // all statements, for closing
}

// connect opens the connections and creates the schema if necessary. The file must exist, so that
// a removed database is not silently recreated. It checks the format before opening for writing.
func connect(o Options) (_ *connections, _ logState, err error) {
	ctx := context.Background()
	// Use fdatasync if available, as Linux distributions' SQLite does. It is as durable as fsync and
	// takes half the time.
	if _, err := driver.Fdatasync(true); err != nil && !errors.Is(err, driver.ErrFdatasyncUnavailable) {
		return nil, logState{}, err
	}
	if err := checkVersion(ctx, o.Path); err != nil {
		return nil, logState{}, err
	}
	c := &connections{}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.close())
		}
	}()
	if err := c.openWriter(ctx, o); err != nil {
		return nil, logState{}, err
	}
	if err := c.openReaders(ctx, o); err != nil {
		return nil, logState{}, err
	}
	p, err := c.readLogState(ctx)
	return c, p, err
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

// CheckFormat returns an error if the file at path is a Fairlead database in an unsupported format.
// It ignores other problems and creates no files. The database must not be open in this process.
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
	db, err := openReadOnly(path)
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

func (c *connections) openWriter(ctx context.Context, o Options) error {
	db, err := sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "journal_mode(WAL)", "_pragma", "synchronous("+o.synchronous+")",
		"_pragma", "cache_size(-2000)", "_pragma", "journal_size_limit(8388608)", "_pragma", "temp_store(MEMORY)",
		"_pragma", fmt.Sprintf("wal_autocheckpoint(%d)", autoCheckpointFactor*o.checkpointPages)))
	if err != nil {
		return err
	}
	c.writerPool = db
	db.SetMaxOpenConns(1)
	if c.writer, err = db.Conn(ctx); err != nil {
		return err
	}
	var version int
	if err := c.writer.QueryRowContext(ctx, "PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	if version == 0 {
		if err := c.createSchema(ctx); err != nil {
			return fmt.Errorf("cannot create the schema: %w", err)
		}
		if err := syncDirs(o.Path); err != nil {
			return err
		}
	}
	return c.prepare(ctx, c.writer, c.writeStmts.queries())
}

func (c *connections) createSchema(ctx context.Context) error {
	var b [16]byte
	rand.Read(b[:]) // never fails
	if err := c.exec(ctx, "BEGIN IMMEDIATE"); err != nil {
		return err
	}
	for _, q := range []string{
		schema,
		fmt.Sprintf("INSERT INTO head VALUES (1, '%s', 0, 0, 0, 0)", hex.EncodeToString(b[:])),
		fmt.Sprintf("PRAGMA application_id = %d", applicationID),
		fmt.Sprintf("PRAGMA user_version = %d", dataformat.Version),
		"COMMIT",
	} {
		if err := c.exec(ctx, q); err != nil {
			c.rollback(ctx)
			return err
		}
	}
	return nil
}

func (c *connections) exec(ctx context.Context, query string, args ...any) error {
	_, err := c.writer.ExecContext(ctx, query, args...)
	return err
}

// rollback aborts the transaction. It ignores errors, because SQLite may have rolled back already.
func (c *connections) rollback(ctx context.Context) {
	_ = c.exec(ctx, "ROLLBACK")
}

func (c *connections) openReaders(ctx context.Context, o Options) error {
	db, err := sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "query_only(1)", "_pragma", "cache_size(-1000)", "_pragma", "temp_store(MEMORY)"))
	if err != nil {
		return err
	}
	c.readers = db
	db.SetMaxOpenConns(2)
	db.SetMaxIdleConns(2)
	if c.checkpointer, err = sql.Open("sqlite", dsn(o.Path, "mode", "rw",
		"_pragma", "busy_timeout(5000)", "_pragma", "query_only(1)", "_pragma", "cache_size(-100)", "_pragma", "synchronous("+o.synchronous+")")); err != nil {
		return err
	}
	c.checkpointer.SetMaxOpenConns(1)
	if err := c.checkpointer.PingContext(ctx); err != nil { // connect now, so that all connections use the same file
		return err
	}
	return c.prepare(ctx, db, map[string]**sql.Stmt{
		queryGet: &c.get, queryList: &c.list, queryListAll: &c.listAll, queryCommitRange: &c.readLog, queryLogBounds: &c.logBounds,
	})
}

type preparer interface {
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// prepare prepares each SQL string in targets, and stores the statement through the mapped pointer.
func (c *connections) prepare(ctx context.Context, p preparer, targets map[string]**sql.Stmt) error {
	for query, stmt := range targets {
		var err error
		if *stmt, err = p.PrepareContext(ctx, query); err != nil {
			return err
		}
		c.prepared = append(c.prepared, *stmt)
	}
	return nil
}

func (c *connections) readLogState(ctx context.Context) (logState, error) {
	var p logState
	err := c.writer.QueryRowContext(ctx, "SELECT incarnation, sequence, floor, log_bytes FROM head").
		Scan(&p.incarnation, &p.sequence, &p.prunedThrough, &p.logBytes)
	if err != nil {
		return p, err
	}
	err = c.writer.QueryRowContext(ctx, "SELECT at FROM commits ORDER BY sequence LIMIT 1").Scan(&p.oldestMillis)
	if errors.Is(err, sql.ErrNoRows) {
		err = nil
	}
	return p, err
}

// close closes the statements, which would otherwise keep their connections open, and then the
// connections. Closing the last one checkpoints the WAL.
func (c *connections) close() error {
	var errs []error
	for _, stmt := range c.prepared {
		errs = append(errs, stmt.Close())
	}
	if c.readers != nil {
		errs = append(errs, c.readers.Close())
	}
	if c.checkpointer != nil {
		errs = append(errs, c.checkpointer.Close())
	}
	if c.writer != nil {
		errs = append(errs, c.writer.Close())
	}
	if c.writerPool != nil {
		errs = append(errs, c.writerPool.Close())
	}
	return errors.Join(errs...)
}
