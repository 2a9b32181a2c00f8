// Package errcode defines Fairlead's error codes and preserves them across gRPC and Connect, so that
// errors.Is(err, errcode.NotFound) gives the same result on the client and the server.
package errcode

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// Code classifies an error. It is also a sentinel error: errors.Is(err, errcode.Conflict).
type Code string

// Error codes.
const (
	Invalid         Code = "invalid"         // invalid input; do not retry
	NotFound        Code = "not_found"       // the object does not exist
	Conflict        Code = "conflict"        // the object has changed; read it again
	Exists          Code = "exists"          // the object already exists
	Unavailable     Code = "unavailable"     // the operation had no effect; retry later
	Unknown         Code = "unknown"         // the operation may have taken effect
	Forbidden       Code = "forbidden"       // the caller lacks permission
	Unauthenticated Code = "unauthenticated" // the caller has no valid identity
	Exhausted       Code = "exhausted"       // a quota, disk or rate limit was reached
	Timeout         Code = "timeout"         // the wait timed out; the work may continue
	Superseded      Code = "superseded"      // a newer request replaced this one
	NeedsOperator   Code = "needs_operator"  // manual intervention is required
	Internal        Code = "internal"        // a bug in Fairlead
)

// Codes returns all codes in declaration order.
func Codes() []Code {
	return []Code{
		Invalid, NotFound, Conflict, Exists, Unavailable, Unknown, Forbidden,
		Unauthenticated, Exhausted, Timeout, Superseded, NeedsOperator, Internal,
	}
}

func (c Code) Error() string { return string(c) }

// Known reports whether c is a defined code.
func (c Code) Known() bool {
	return slices.Contains(Codes(), c)
}

// Error is an error with a code and an optional hint for the user.
type Error struct {
	Code    Code
	Message string
	Hint    string // suggested next step; may be empty
	Reason  string // optional machine-readable cause, such as ReasonRevoked
	// Details holds the names and numbers behind Reason. It may be nil.
	Details map[string]string
	cause   error // not sent over the wire
}

// New returns an Error whose message is formatted as by fmt.Errorf. hint may be empty.
func New(code Code, hint, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	return &Error{Code: code, Message: err.Error(), Hint: hint, cause: err}
}

// Wrap adds a code and hint to err. It returns nil if err is nil.
func Wrap(code Code, hint string, err error) error {
	if err == nil {
		return nil
	}
	return &Error{Code: code, Message: err.Error(), Hint: hint, cause: err}
}

// WithReason sets the error's Reason, and returns the error.
func (e *Error) WithReason(reason string) *Error {
	e.Reason = reason
	return e
}

func (e *Error) Error() string { return e.Message }

func (e *Error) Unwrap() error { return e.cause }

// Is reports whether target is the error's code.
func (e *Error) Is(target error) bool {
	c, ok := target.(Code)
	return ok && c == e.Code
}

// CodeOf returns the code of the outermost [Error], [Code] or RPC status in err's chain. It returns
// Timeout for context errors, Internal for all others, and "" for nil.
func CodeOf(err error) Code { return asError(err).Code }

// HintOf returns the hint of the outermost [Error] in err's chain, if any.
func HintOf(err error) string { return asError(err).Hint }

// noError is shared, so that inspecting a nil error allocates nothing.
var noError Error

// asError converts err to an Error, preserving its full message. It returns an empty Error for nil.
func asError(err error) *Error {
	if err == nil {
		return &noError
	}
	if coded, ok := errors.AsType[*Error](err); ok {
		return &Error{Code: coded.Code, Message: err.Error(), Hint: coded.Hint, Reason: coded.Reason, Details: coded.Details, cause: err}
	}
	if code, ok := errors.AsType[Code](err); ok {
		return &Error{Code: code, Message: err.Error(), cause: err}
	}
	if remote := fromWire(err); remote != nil {
		return remote
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &Error{Code: Timeout, Message: err.Error(), cause: err}
	}
	return &Error{Code: Internal, Message: err.Error(), cause: err}
}

// ReasonRevoked is the Reason of a Forbidden error when the caller's identity has been revoked.
const ReasonRevoked = "IdentityRevoked"

// ReasonPermissionDenied is the Reason of a Forbidden error when a user's roles lack a permission.
const ReasonPermissionDenied = "PermissionDenied"

// ReasonRequestTooLarge means that a request has too many bytes or elements for its procedure.
const ReasonRequestTooLarge = "RequestTooLarge"

// ReasonRateLimited means that too many anonymous calls have come from the client's address.
const ReasonRateLimited = "RateLimited"

// HasReason reports whether a local or remote error has the given Reason.
func HasReason(err error, reason string) bool { return err != nil && asError(err).Reason == reason }

// ReasonOf returns the Reason of a local or remote error, if any.
func ReasonOf(err error) string { return asError(err).Reason }
