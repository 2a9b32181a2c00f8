package postgres

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// SQLSTATE codes.
const (
	codeDiskFull  = "53100"
	codeReadOnly  = "25006"
	codeForbidden = "42501"
	codeLocked    = "55P03"
)

func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// isReadOnly reports whether the server is a standby, or a primary that accepts no writes.
func isReadOnly(err error) bool {
	return errors.Is(err, pgconn.ErrReadOnlyConnection) || sqlState(err) == codeReadOnly
}

// classifyError wraps err with store.ErrFull, store.ErrReadOnly or store.ErrUnavailable, if they fit.
func classifyError(err error) error {
	if isReadOnly(err) { // a failover passes through this state, so callers must wait as in any outage
		return fmt.Errorf("%w: %w: the PostgreSQL server is a standby or is configured as read-only: %w", store.ErrUnavailable, store.ErrReadOnly, err)
	}
	switch sqlState(err) {
	case codeDiskFull:
		return fmt.Errorf("%w: free disk space on the PostgreSQL server: %w", store.ErrFull, err)
	case codeForbidden:
		return fmt.Errorf("%w: the PostgreSQL user lacks write permission: %w", store.ErrReadOnly, err)
	case codeLocked:
		return fmt.Errorf("%w: another process holds the store's write lock: %w", store.ErrUnavailable, err)
	}
	if isUnavailable(err) && !isStatementRejected(err) { // the same statement could always fail
		return fmt.Errorf("%w: %w", store.ErrUnavailable, err)
	}
	return err
}

// isDataError reports whether the server rejected the data itself, such as too deeply nested JSON.
func isDataError(err error) bool {
	class := sqlState(err)
	return isStatementRejected(err) && (strings.HasPrefix(class, "22") || strings.HasPrefix(class, "54"))
}

// isConnError reports whether a read may have failed because of its connection, so that a new
// connection could succeed.
func isConnError(err error) bool {
	answered := errors.Is(err, pgx.ErrNoRows) || errors.Is(err, store.ErrTooOld) || errors.Is(err, dataformat.ErrIncompatible)
	return !answered && !isStatementRejected(err)
}

// isStatementRejected reports whether the server returned a non-fatal error, which means that the statement
// had no effect and the connection is still usable.
func isStatementRejected(err error) bool {
	var e *pgconn.PgError
	return errors.As(err, &e) && e.SeverityUnlocalized == "ERROR"
}

const urlHint = "set --store or FAIRLEAD_STORE to a URL such as postgres://USER@HOST:5432/DATABASE; the password can be in PGPASSWORD or ~/.pgpass"

// CheckURL returns an error unless rawURL is empty or a valid PostgreSQL URL. The error never quotes
// the URL, which may contain a password.
func CheckURL(rawURL string) error {
	if rawURL == "" {
		return nil
	}
	scheme, _, _ := strings.Cut(rawURL, "://")
	if scheme != "postgres" && scheme != "postgresql" {
		return errcode.New(errcode.Invalid, urlHint, "--store is not a PostgreSQL URL")
	}
	if u, err := url.Parse(rawURL); err != nil || u.Fragment != "" {
		return errcode.New(errcode.Invalid, urlHint+"; percent-encode special characters (for example, # as %23)", "cannot parse --store as a URL")
	}
	if _, err := pgx.ParseConfig(rawURL); err != nil {
		return errcode.New(errcode.Invalid, urlHint, "cannot parse --store as a PostgreSQL URL")
	}
	return nil
}

// Diagnose adds an error code and a hint for the operator to an error from Open.
func Diagnose(err error) error {
	switch {
	case errors.Is(err, dataformat.ErrIncompatible):
		return errcode.Wrap(errcode.Invalid, "to keep this data, run the Fairlead binary that wrote it; otherwise choose an empty database with --store", err)
	case errors.Is(err, ErrTransactionPooling):
		return errcode.Wrap(errcode.Invalid, "set pool_mode=session for this database or user in PgBouncer, "+
			"or connect to PostgreSQL directly; nothing was changed", err)
	case isReadOnly(err):
		return errcode.Wrap(errcode.Unavailable, "wait until the failover has finished, or give --store the address of the writable primary; "+
			"nothing was changed, and deployed services keep running", err)
	case errors.Is(err, store.ErrReadOnly):
		return errcode.Wrap(errcode.Invalid, "connect as a PostgreSQL user that can create and write to a schema", err)
	case errors.Is(err, store.ErrInUse):
		return errcode.Wrap(errcode.Unavailable, "wait until the restore has finished", err)
	case errors.Is(err, store.ErrFull):
		return errcode.Wrap(errcode.Exhausted, "free disk space on the PostgreSQL server", err)
	case strings.HasPrefix(sqlState(err), "28"):
		return errcode.Wrap(errcode.Invalid, "check the user, the password (in the URL, PGPASSWORD or ~/.pgpass) and the server's pg_hba.conf", err)
	case sqlState(err) == "3D000":
		return errcode.Wrap(errcode.Invalid, "create the database with ENCODING 'UTF8', or choose another with --store", err)
	case isUnavailable(err):
		return errcode.Wrap(errcode.Unavailable, "start the PostgreSQL server, or choose another with --store; "+
			"nothing was changed, and deployed services keep running", err)
	}
	return errcode.Wrap(errcode.Invalid, "", err)
}

// isUnavailable reports whether the server is unreachable, starting, shutting down or overloaded.
func isUnavailable(err error) bool {
	if code := sqlState(err); code != "" {
		return strings.HasPrefix(code, "57P") || strings.HasPrefix(code, "53") || strings.HasPrefix(code, "08")
	}
	var connecting *pgconn.ConnectError
	var network net.Error // includes context.DeadlineExceeded
	return errors.As(err, &connecting) || errors.As(err, &network) || pgconn.Timeout(err) ||
		errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) || errors.Is(err, pgconn.ErrConnClosed)
}
