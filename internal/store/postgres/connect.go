package postgres

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// minServerVersion is the oldest supported server_version_num.
const minServerVersion = 130000

// database opens connections, and verifies that each reaches the same store with durable settings.
// It is safe for concurrent use once Open has returned.
type database struct {
	// migrating omits the shared lock, which would keep another process from migrating the store.
	migrating bool

	options     Options
	config      *pgxpool.Config
	queries     queries
	storeCtx    context.Context // canceled when the store is closed
	incarnation string          // the store's unique ID; empty until the schema has been read
	pooled      bool            // connections go through a pooler; set by Open
	durability  atomic.Pointer[store.Durability]
	warned      atomic.Bool // the server sent a warning during the current commit
}

// newDatabase validates o. It does not connect.
func newDatabase(o Options) (*database, error) {
	o = o.withDefaults()
	if o.URL == "" {
		return nil, errors.New("no database URL is configured")
	}
	if !regexp.MustCompile(`^[a-z_][a-z0-9_]{0,39}$`).MatchString(o.Schema) {
		return nil, fmt.Errorf("schema name %q must be at most 40 lowercase letters, digits or underscores, and must not start with a digit", o.Schema)
	}
	p, err := pgxpool.ParseConfig(o.URL)
	if err != nil {
		return nil, err
	}
	c := p.ConnConfig
	c.ConnectTimeout = o.timeouts.connect
	p.MaxConns, p.MinConns, p.MinIdleConns = readPoolSize, 0, 0
	if _, set := c.RuntimeParams["application_name"]; !set {
		c.RuntimeParams["application_name"] = "fairlead"
	}
	c.RuntimeParams["client_encoding"] = "UTF8"
	// Even a single host name can lead to a standby or a fenced primary, for a while after a failover.
	c.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	return &database{options: o, config: p, queries: queriesFor(o.Schema)}, nil
}

// connect opens a dedicated connection and prepares its session.
func (db *database) connect(ctx context.Context) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, db.options.timeouts.connect)
	defer cancel()
	c := db.config.ConnConfig.Copy()
	c.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" {
			db.warned.Store(true)
		}
	}
	// The driver dials again to cancel the query of an abandoned connection. That could interrupt a
	// COMMIT that is waiting for its synchronous standby.
	var connected atomic.Bool
	c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if connected.Load() {
			return nil, errors.New("query cancellation is disabled for this connection")
		}
		return db.config.ConnConfig.DialFunc(ctx, network, address)
	}
	conn, err := pgx.ConnectConfig(ctx, c)
	if err != nil {
		return nil, err
	}
	connected.Store(true)
	if err = db.prepareSession(ctx, conn); err == nil && !db.migrating {
		err = db.holdOpen(ctx, conn)
	}
	if err != nil {
		return nil, errors.Join(err, closeNow(conn))
	}
	return conn, nil
}

// newPool returns the connection pool for reads, which connects lazily.
func (db *database) newPool(ctx context.Context) (*pgxpool.Pool, error) {
	c := db.config.Copy()
	c.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		if db.pooled { // a full pooler accepts the login, and then queues the first query
			defer time.AfterFunc(db.options.timeouts.connect, func() {
				db.options.Log.Warn("waiting for a database connection", "store", db.location(), "hint", errPoolFull)
			}).Stop()
		}
		return db.prepareSession(ctx, conn)
	}
	return pgxpool.NewWithConfig(ctx, c)
}

// prepareSession enables timeouts and synchronous commits, and verifies that the connection reaches
// the database that was originally opened.
func (db *database) prepareSession(ctx context.Context, conn *pgx.Conn) error {
	if db.incarnation == "" {
		if err := db.checkPooler(ctx, conn); err != nil {
			return err
		}
	}
	if err := db.configureSession(ctx, conn); err != nil {
		return fmt.Errorf("cannot prepare the session: %w", err)
	}
	if err := db.checkSettings(ctx, conn); err != nil {
		return err
	}
	if db.incarnation == "" {
		return nil
	}
	_, err := db.verifyMetadata(ctx, conn)
	return err
}

// configureSession sets durability, timeout and planner options. The timeouts let the server abort a
// frozen writer, which would otherwise block all others indefinitely.
func (db *database) configureSession(ctx context.Context, conn *pgx.Conn) error {
	l := db.options.timeouts
	settings := [][2]string{
		{"lock_timeout", formatMilliseconds(l.lock)},
		{"idle_in_transaction_session_timeout", formatMilliseconds(l.idle)},
		{"tcp_keepalives_idle", "10"},
		{"tcp_keepalives_interval", "5"},
		{"tcp_keepalives_count", "3"},
		// Every query has an index. Prevent full scans in plans cached while the tables were small.
		{"enable_seqscan", "off"},
		{"enable_hashjoin", "off"},
		{"enable_mergejoin", "off"},
		{"jit", "off"},
	}
	var b pgx.Batch
	b.Queue(`SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') <> 'remote_apply'`)
	for _, x := range settings {
		b.Queue(`SELECT set_config($1, $2, false)`, x[0], x[1])
	}
	// This setting exists from PostgreSQL 17 on.
	b.Queue(`SELECT set_config(name, $1, false) FROM pg_settings WHERE name = 'transaction_timeout'`,
		formatMilliseconds(l.lock+l.commit))
	return conn.SendBatch(ctx, &b).Close()
}

func formatMilliseconds(d time.Duration) string { return fmt.Sprintf("%dms", max(d.Milliseconds(), 1)) }

// checkSettings rejects an unsupported server version or configuration, and a session that has become read-only.
// It updates db.durability.
func (db *database) checkSettings(ctx context.Context, conn *pgx.Conn) error {
	var commit, standbys, fsync, encoding string
	var version int
	var readOnly bool
	err := conn.QueryRow(ctx, `SELECT current_setting('synchronous_commit'), current_setting('synchronous_standby_names'),
		current_setting('fsync'), current_setting('server_encoding'), current_setting('server_version_num')::integer,
		current_setting('transaction_read_only')::boolean`).
		Scan(&commit, &standbys, &fsync, &encoding, &version, &readOnly)
	switch {
	case err != nil:
		return fmt.Errorf("cannot read the server's settings: %w", err)
	case readOnly:
		return pgconn.ErrReadOnlyConnection
	case version < minServerVersion:
		return fmt.Errorf("PostgreSQL 13 or newer is required, but the server runs %d.%d", version/10000, version%10000)
	case encoding != "UTF8":
		return fmt.Errorf("database encoding %s is not supported: create a database with ENCODING 'UTF8'", encoding)
	case commit != "on" && commit != "remote_apply":
		return fmt.Errorf("commits would not be durable: synchronous_commit is %s and cannot be set to on", commit)
	}
	db.durability.Store(&store.Durability{Engine: "postgres", Description: describeDurability(standbys, fsync)})
	return nil
}

// describeDurability explains which failures a commit survives, given two server settings.
func describeDurability(synchronousStandbyNames, fsync string) string {
	switch {
	case fsync == "off":
		return "does not survive power loss: the server runs with fsync=off"
	case synchronousStandbyNames != "":
		return fmt.Sprintf("survives a crash, power loss and the loss of the server's disk: each commit waits for a synchronous standby (%s)",
			synchronousStandbyNames)
	}
	return "survives a crash and power loss, but not the loss of the server's disk: no synchronous standby is configured"
}

// closeNow closes a connection, waiting at most a second for a graceful shutdown.
func closeNow(conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	err := conn.Close(ctx)
	closeSocket(conn)
	<-conn.PgConn().CleanupDone()
	return err
}

// closeSocket closes the underlying socket, which unblocks pending I/O without sending a cancel
// request. The socket may already be closed.
func closeSocket(conn *pgx.Conn) { _ = conn.PgConn().Conn().Close() }

// location identifies the store in messages, without credentials.
func (db *database) location() string {
	c := db.config.ConnConfig
	return fmt.Sprintf("%s:%d/%s, schema %s", c.Host, c.Port, c.Database, db.options.Schema)
}

func (db *database) isClosed() bool { return db.storeCtx.Err() != nil }

// ErrTransactionPooling reports a connection pooler that shares server sessions between clients. That
// loses notifications and session settings, including the one that makes commits durable.
var ErrTransactionPooling = errors.New("the connection pooler is in transaction or statement mode, which is not supported")

// connectionsPerStore counts the read pool, the writer and the reader of the commit log.
const connectionsPerStore = readPoolSize + 2

// errPoolFull is a likely cause of a timeout behind a pooler.
var errPoolFull = fmt.Errorf("the connection pooler may be full: its pool_size must allow %d connections per replica", connectionsPerStore)

// checkPooler returns ErrTransactionPooling unless conn keeps its server session between transactions.
// It must run first, and uses only the simple protocol, so that it leaves no settings or prepared
// statements in a session that other applications share.
func (db *database) checkPooler(ctx context.Context, conn *pgx.Conn) error {
	results, err := conn.PgConn().Exec(ctx, "SELECT pg_backend_pid()").ReadAll()
	if err != nil {
		return err
	}
	// A pooler invents the process ID that it reports at login.
	if string(results[0].Rows[0][0]) == strconv.FormatUint(uint64(conn.PgConn().PID()), 10) {
		return nil
	}
	db.pooled = true
	// Comparing process IDs would depend on the pool's size and load. A notification does not: it can
	// reach an idle client only if that client still has its session.
	channel := "fairlead_" + strings.ToLower(rand.Text())
	if err := conn.PgConn().Exec(ctx, "LISTEN "+channel).Close(); err != nil {
		return err
	}
	sender, err := pgconn.ConnectConfig(ctx, &db.config.ConnConfig.Copy().Config)
	if err == nil {
		err = errors.Join(sender.Exec(ctx, "NOTIFY "+channel).Close(), sender.Close(ctx))
	}
	if err != nil {
		return fmt.Errorf("cannot use a second connection through the pooler, which must allow %d per replica: %w", connectionsPerStore, err)
	}
	// The wait has its own limit, so that a slow connection setup cannot cause a false result.
	wait, cancel := context.WithTimeout(db.storeCtx, db.options.timeouts.notify)
	defer cancel()
	for {
		switch n, err := conn.WaitForNotification(wait); {
		case errors.Is(err, context.DeadlineExceeded):
			return ErrTransactionPooling
		case err != nil:
			return err
		case n.Channel == channel: // a shared session can also deliver those of other clients
			return conn.PgConn().Exec(ctx, "UNLISTEN "+channel).Close()
		}
	}
}
