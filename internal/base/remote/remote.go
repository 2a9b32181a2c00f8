// Package remote classifies the failures of other systems' APIs, so that sources and sinks report
// them with the same reason codes.
package remote

import (
	"errors"
	"fmt"
)

// Reason is a stable code for a failure.
type Reason string

const (
	Unreachable        Reason = "Unreachable"        // no response, or a server error
	CredentialsInvalid Reason = "CredentialsInvalid" // missing, wrong or expired
	PermissionDenied   Reason = "PermissionDenied"
	Throttled          Reason = "Throttled"
	NotFound           Reason = "NotFound"      // a configured resource does not exist
	Misconfigured      Reason = "Misconfigured" // such as an invalid annotation, tag or certificate
	NameCollision      Reason = "NameCollision" // the name belongs to something else
)

// Error is a failure of another system, with advice for the operator.
type Error struct {
	Reason Reason
	Remedy string
	Err    error
}

// Errorf returns an Error whose cause is formatted as by fmt.Errorf.
func Errorf(reason Reason, remedy, format string, args ...any) error {
	return &Error{Reason: reason, Remedy: remedy, Err: fmt.Errorf(format, args...)}
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// Describe returns the reason and remedy of err. An unclassified error counts as Unreachable.
func Describe(err error) (reason Reason, remedy string) {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Reason, e.Remedy
	}
	return Unreachable, "check the address, and the network path from the control plane"
}
