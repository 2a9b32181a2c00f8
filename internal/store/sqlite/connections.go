package sqlite

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"

	driver "modernc.org/sqlite"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
)

// applicationID ("Fair" in ASCII) marks a SQLite file as Fairlead's, via PRAGMA application_id.
const applicationID = 0x46616972

// schema marks the file and creates the tables.
var schema = fmt.Sprintf("PRAGMA application_id = %d; PRAGMA user_version = %d;", applicationID, dataformat.Version) + `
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
	dataVersion             int64  // PRAGMA data_version, which changes when another connection commits
}

// connections holds the SQLite connections: one for writes, two for reads and one for checkpoints.
type connections struct {
	writer       *sql.Conn
	readers      *sql.DB
	checkpointer *sql.DB

	get, list, listAll, readLog, logBounds *sql.Stmt   // prepared on readers
	writeStmts                             statements  // prepared on writer
	opened                                 []io.Closer // all pools, connections and statements, in order of opening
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

// openFile returns a connection pool for the database at path. mode is an SQLite access mode, such as "ro".
func openFile(path, mode string, pragmas ...string) (*sql.DB, error) {
	query := url.Values{"mode": {mode}, "_pragma": append([]string{"busy_timeout(5000)"}, pragmas...)}
	u := url.URL{Scheme: "file", OmitHost: true, Path: path, RawQuery: query.Encode()}
	return sql.Open("sqlite", u.String())
}

// CheckFormat returns an error if the file at path is a Fairlead database in a newer format.
// It ignores other problems and creates no files. The database must not be open in this process.
func CheckFormat(path string) error {
	return dataformat.Check(max(formatInHeader(path), dataformat.Version))
}

// formatInHeader returns the format of a database as of its last checkpoint, or 0 if that is unknown.
func formatInHeader(path string) int {
	var header [72]byte // https://sqlite.org/fileformat.html#the_database_header
	f, err := os.Open(path)
	if err == nil {
		defer f.Close()
		_, err = f.ReadAt(header[:], 0)
	}
	if err != nil || binary.BigEndian.Uint32(header[68:]) != applicationID {
		return 0
	}
	return int(binary.BigEndian.Uint32(header[60:]))
}

// checkVersion verifies the application ID and format version over a read-only connection.
func checkVersion(ctx context.Context, path string) error {
	version, err := readVersion(ctx, path)
	if err != nil || version == 0 {
		return err
	}
	return dataformat.Check(version)
}

// readVersion returns the format of a database, or 0 if its schema has not been created yet.
func readVersion(ctx context.Context, path string) (int, error) {
	if st, err := os.Stat(path); err != nil || st.Size() == 0 {
		return 0, nil // a new database; any problem with the path is reported later
	}
	db, err := openFile(path, "ro")
	if err != nil {
		return 0, err
	}
	var version, application, tables int
	err = db.QueryRowContext(ctx, `SELECT user_version, application_id, (SELECT count(*) FROM sqlite_schema)
		FROM pragma_user_version, pragma_application_id`).Scan(&version, &application, &tables)
	if err := errors.Join(err, db.Close()); err != nil {
		return 0, err
	}
	if tables > 0 && application != applicationID {
		return 0, fmt.Errorf("the file is another application's database (application ID %d): choose a different path", application)
	}
	return version, nil
}

// openPool opens up to size connections to the database at path, which close closes.
func (c *connections) openPool(path string, size int, pragmas ...string) (*sql.DB, error) {
	db, err := openFile(path, "rw", pragmas...)
	if err == nil {
		db.SetMaxOpenConns(size)
		c.opened = append(c.opened, db)
	}
	return db, err
}

func (c *connections) openWriter(ctx context.Context, o Options) error {
	pragmas := append(shrinkPragmas(o.Path), "journal_mode(WAL)", "synchronous("+o.synchronous+")", "cache_size(-2000)",
		"journal_size_limit(8388608)", "temp_store(MEMORY)",
		fmt.Sprintf("wal_autocheckpoint(%d)", autoCheckpointFactor*o.checkpointPages))
	db, err := c.openPool(o.Path, 1, pragmas...)
	if err != nil {
		return err
	}
	if c.writer, err = db.Conn(ctx); err != nil {
		return err
	}
	c.opened = append(c.opened, c.writer)
	var version int
	if err := c.writer.QueryRowContext(ctx, "PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	if version == 0 {
		var incarnation [16]byte
		rand.Read(incarnation[:]) // never fails
		script := fmt.Sprintf("BEGIN IMMEDIATE; %s INSERT INTO head VALUES (1, '%x', 0, 0, 0, 0); COMMIT", schema, incarnation)
		if err := c.exec(ctx, script); err != nil {
			c.rollback(ctx)
			return fmt.Errorf("cannot create the schema: %w", err)
		}
		if err := syncDirs(o.Path); err != nil {
			return err
		}
	}
	return c.prepare(ctx, c.writer, c.writeStmts.queries())
}

func (c *connections) exec(ctx context.Context, query string, args ...any) error {
	_, err := c.writer.ExecContext(ctx, query, args...)
	return err
}

// rollback aborts the transaction. It ignores errors, because SQLite may have rolled back already.
func (c *connections) rollback(ctx context.Context) {
	_ = c.exec(ctx, "ROLLBACK")
}

func (c *connections) openReaders(ctx context.Context, o Options) (err error) {
	if c.readers, err = c.openPool(o.Path, 2, "query_only(1)", "cache_size(-1000)", "temp_store(MEMORY)"); err != nil {
		return err
	}
	if c.checkpointer, err = c.openPool(o.Path, 1, "query_only(1)", "cache_size(-100)", "synchronous("+o.synchronous+")"); err != nil {
		return err
	}
	if err := c.checkpointer.PingContext(ctx); err != nil { // connect now, so that all connections use the same file
		return err
	}
	return c.prepare(ctx, c.readers, map[string]**sql.Stmt{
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
		c.opened = append(c.opened, *stmt)
	}
	return nil
}

func (c *connections) readLogState(ctx context.Context) (p logState, err error) {
	err = c.writer.QueryRowContext(ctx, `SELECT incarnation, sequence, floor, log_bytes,
		coalesce((SELECT at FROM commits ORDER BY sequence LIMIT 1), 0), data_version FROM head, pragma_data_version`).
		Scan(&p.incarnation, &p.sequence, &p.prunedThrough, &p.logBytes, &p.oldestMillis, &p.dataVersion)
	return p, err
}

// close closes the statements before their connections, which they would otherwise keep open.
// Closing the last connection checkpoints the WAL.
func (c *connections) close() (err error) {
	for _, x := range slices.Backward(c.opened) {
		err = errors.Join(err, x.Close())
	}
	return err
}
