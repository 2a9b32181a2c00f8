package postgres

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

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
	results, err := conn.PgConn().Exec(ctx, "SELECT pg_backend_pid(), pg_is_in_recovery()").ReadAll()
	if err != nil {
		return err
	}
	// A pooler invents the process ID that it reports at login. A standby does not support LISTEN.
	row := results[0].Rows[0]
	if string(row[0]) == strconv.FormatUint(uint64(conn.PgConn().PID()), 10) || string(row[1]) == "t" {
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
