package postgres

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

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
	var pgErr *pgconn.PgError
	switch {
	case errors.Is(err, dataformat.ErrIncompatible):
		return errcode.Wrap(errcode.Invalid, "to keep this data, run the Fairlead binary that wrote it; otherwise choose an empty database with --store", err)
	case errors.Is(err, store.ErrReadOnly):
		return errcode.Wrap(errcode.Invalid, "connect to the PostgreSQL primary as a user that can create and write to a schema", err)
	case errors.Is(err, store.ErrFull):
		return errcode.Wrap(errcode.Exhausted, "free disk space on the PostgreSQL server", err)
	case errors.As(err, &pgErr) && strings.HasPrefix(pgErr.Code, "28"):
		return errcode.Wrap(errcode.Invalid, "check the user, the password (in the URL, PGPASSWORD or ~/.pgpass) and the server's pg_hba.conf", err)
	case errors.As(err, &pgErr) && pgErr.Code == "3D000":
		return errcode.Wrap(errcode.Invalid, "create the database with ENCODING 'UTF8', or choose another with --store", err)
	case isUnavailable(err, pgErr):
		return errcode.Wrap(errcode.Unavailable, "start the PostgreSQL server, or choose another with --store; nothing was changed, and deployed services keep running", err)
	}
	return errcode.Wrap(errcode.Invalid, "", err)
}

// isUnavailable reports whether the server is unreachable, starting, shutting down or overloaded.
func isUnavailable(err error, pgErr *pgconn.PgError) bool {
	if pgErr != nil {
		return strings.HasPrefix(pgErr.Code, "57P") || strings.HasPrefix(pgErr.Code, "53") || strings.HasPrefix(pgErr.Code, "08")
	}
	var connecting *pgconn.ConnectError
	return errors.As(err, &connecting) || errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err)
}
