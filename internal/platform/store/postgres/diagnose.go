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

const storeForm = "give a URL such as postgres://USER@HOST:5432/DATABASE by --store or FAIRLEAD_STORE; the password may come by PGPASSWORD or ~/.pgpass instead"

// CheckURL refuses what names no database. Nothing of the text is repeated: a
// password may be anywhere in it.
func CheckURL(name string) error {
	if name == "" {
		return nil
	}
	scheme, _, _ := strings.Cut(name, "://")
	if scheme != "postgres" && scheme != "postgresql" {
		return errcode.New(errcode.Invalid, storeForm, "what --store says is no PostgreSQL URL")
	}
	if u, err := url.Parse(name); err != nil || u.Fragment != "" {
		return errcode.New(errcode.Invalid, storeForm+"; percent-encode what is special in a URL (a password's # as %23)", "what --store says cannot be read as a URL")
	}
	if _, err := pgx.ParseConfig(name); err != nil {
		return errcode.New(errcode.Invalid, storeForm, "what --store says cannot be read as a PostgreSQL URL")
	}
	return nil
}

// Diagnose adds an error code and a hint for the operator to an error from Open.
func Diagnose(err error) error {
	var answered *pgconn.PgError
	switch {
	case errors.Is(err, dataformat.ErrIncompatible):
		return errcode.Wrap(errcode.Invalid, "to keep this data, run the Fairlead binary that wrote it; otherwise choose an empty database with --store", err)
	case errors.Is(err, store.ErrReadOnly):
		return errcode.Wrap(errcode.Invalid, "name the primary, and a role that may create a schema and write in it", err)
	case errors.Is(err, store.ErrFull):
		return errcode.Wrap(errcode.Exhausted, "make room on the server's disk", err)
	case errors.As(err, &answered) && strings.HasPrefix(answered.Code, "28"):
		return errcode.Wrap(errcode.Invalid, "look at the user and the password (PGPASSWORD or ~/.pgpass, if not in the URL), and at the server's pg_hba.conf", err)
	case errors.As(err, &answered) && answered.Code == "3D000":
		return errcode.Wrap(errcode.Invalid, "create it, with ENCODING 'UTF8', or name another in --store", err)
	case isAway(err, answered):
		return errcode.Wrap(errcode.Unavailable, "start the server, or name another in --store; nothing was changed, and what is deployed goes on", err)
	}
	return errcode.Wrap(errcode.Invalid, "", err)
}

// isAway says that no server was reached, or one that is starting, ending or full of sessions.
func isAway(err error, answered *pgconn.PgError) bool {
	if answered != nil {
		return strings.HasPrefix(answered.Code, "57P") || strings.HasPrefix(answered.Code, "53") || strings.HasPrefix(answered.Code, "08")
	}
	var connecting *pgconn.ConnectError
	return errors.As(err, &connecting) || errors.Is(err, context.DeadlineExceeded) || pgconn.Timeout(err)
}
