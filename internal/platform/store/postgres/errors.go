package postgres

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/fairlead-platform/fairlead/internal/platform/dataformat"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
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

// classifyError wraps err with store.ErrFull, store.ErrReadOnly or an explanation of a lock timeout,
// where applicable.
func classifyError(err error) error {
	switch sqlState(err) {
	case codeDiskFull:
		return fmt.Errorf("%w: free disk space on the PostgreSQL server: %w", store.ErrFull, err)
	case codeReadOnly:
		return fmt.Errorf("%w: the PostgreSQL server is a standby or is configured as read-only: %w", store.ErrReadOnly, err)
	case codeForbidden:
		return fmt.Errorf("%w: the PostgreSQL user lacks write permission: %w", store.ErrReadOnly, err)
	case codeLocked:
		return fmt.Errorf("another process holds the store's write lock: %w", err)
	}
	return err
}

// isDataError reports whether the server rejected the content of an Apply, such as JSON that is
// nested too deeply.
func isDataError(err error) bool {
	class := sqlState(err)
	return isRejected(err) && (strings.HasPrefix(class, "22") || strings.HasPrefix(class, "54"))
}

// isConnError reports whether a read may have failed because of its connection, so that a new
// connection could succeed.
func isConnError(err error) bool {
	for _, known := range []error{pgx.ErrNoRows, store.ErrTooOld, dataformat.ErrIncompatible} {
		if errors.Is(err, known) {
			return false
		}
	}
	return !isRejected(err)
}

// isRejected reports whether the server returned a non-fatal error, which means that the statement
// had no effect and the connection is still usable.
func isRejected(err error) bool {
	var e *pgconn.PgError
	return errors.As(err, &e) && e.SeverityUnlocalized == "ERROR"
}
