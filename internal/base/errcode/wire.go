package errcode

import (
	"context"
	"errors"
	"maps"

	"connectrpc.com/connect"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The domain and metadata keys of the google.rpc.ErrorInfo detail that carries an Error over RPC. The
// detail is needed because several Codes share one RPC status.
const (
	detailDomain = "fairlead"
	detailHint   = "hint"
	detailReason = "reason"
)

// ToConnect converts err to a Connect error. It returns nil if err is nil.
func ToConnect(err error) *connect.Error {
	if err == nil {
		return nil
	}
	e := asError(err)
	out := connect.NewError(wireCode(err, e.Code), errors.New(e.Message))
	// Marshaling a few strings is not expected to fail.
	if d, derr := connect.NewErrorDetail(e.toErrorInfo()); derr == nil {
		out.AddDetail(d)
	}
	return out
}

// FromConnect converts an error from a Connect client to an [Error]. It returns nil if err is nil.
func FromConnect(err error) error {
	if err == nil {
		return nil
	}
	return asError(err)
}

// ToGRPC converts err to a gRPC status error. It returns nil if err is nil.
func ToGRPC(err error) error {
	if err == nil {
		return nil
	}
	e := asError(err)
	st := status.New(codes.Code(wireCode(err, e.Code)), e.Message)
	if detailed, derr := st.WithDetails(e.toErrorInfo()); derr == nil {
		st = detailed
	}
	return st.Err()
}

// FromGRPC converts an error from a gRPC client to an [Error]. It returns nil if err is nil.
func FromGRPC(err error) error { return FromConnect(err) }

func (e *Error) toErrorInfo() *errdetails.ErrorInfo {
	info := &errdetails.ErrorInfo{Reason: string(e.Code), Domain: detailDomain}
	info.Metadata = map[string]string{}
	maps.Copy(info.Metadata, e.Details)
	info.Metadata[detailHint], info.Metadata[detailReason] = e.Hint, e.Reason
	maps.DeleteFunc(info.Metadata, func(_, v string) bool { return v == "" })
	return info
}

// wireCode returns the gRPC or Connect status for c. It uses err only to detect cancellation.
func wireCode(err error, c Code) connect.Code {
	if c == Timeout && errors.Is(err, context.Canceled) {
		return connect.CodeCanceled
	}
	switch c {
	case Invalid:
		return connect.CodeInvalidArgument
	case NotFound:
		return connect.CodeNotFound
	case Conflict:
		return connect.CodeAborted
	case Exists:
		return connect.CodeAlreadyExists
	case Unavailable:
		return connect.CodeUnavailable
	case Unknown:
		return connect.CodeUnknown
	case Forbidden:
		return connect.CodePermissionDenied
	case Unauthenticated:
		return connect.CodeUnauthenticated
	case Exhausted:
		return connect.CodeResourceExhausted
	case Timeout:
		return connect.CodeDeadlineExceeded
	case Superseded, NeedsOperator:
		return connect.CodeFailedPrecondition
	default:
		return connect.CodeInternal
	}
}

// codeFromWire returns the Code for an RPC status that has no Fairlead error detail.
// FailedPrecondition becomes Invalid, because retrying the same request will not help.
func codeFromWire(c connect.Code) Code {
	switch c {
	case connect.CodeInvalidArgument, connect.CodeOutOfRange, connect.CodeFailedPrecondition, connect.CodeUnimplemented:
		return Invalid
	case connect.CodeNotFound:
		return NotFound
	case connect.CodeAborted:
		return Conflict
	case connect.CodeAlreadyExists:
		return Exists
	case connect.CodeUnavailable:
		return Unavailable
	case connect.CodeUnknown, connect.CodeDataLoss:
		return Unknown
	case connect.CodePermissionDenied:
		return Forbidden
	case connect.CodeUnauthenticated:
		return Unauthenticated
	case connect.CodeResourceExhausted:
		return Exhausted
	case connect.CodeDeadlineExceeded, connect.CodeCanceled:
		return Timeout
	default:
		return Internal
	}
}

// fromWire decodes a Connect error or gRPC status. It returns nil if err is neither.
func fromWire(err error) *Error {
	if ce, ok := errors.AsType[*connect.Error](err); ok {
		out := &Error{Code: codeFromWire(ce.Code()), Message: ce.Message(), cause: withContextError(err, ce.Code())}
		for _, d := range ce.Details() {
			if v, verr := d.Value(); verr == nil {
				out.readDetail(v)
			}
		}
		return out
	}
	st, ok := status.FromError(err)
	if !ok || st.Code() == codes.OK {
		return nil
	}
	code := connect.Code(st.Code())
	out := &Error{Code: codeFromWire(code), Message: st.Message(), cause: withContextError(err, code)}
	for _, d := range st.Details() {
		out.readDetail(d)
	}
	return out
}

// readDetail copies the code, hint, reason and details from an RPC error detail, if it is Fairlead's.
func (e *Error) readDetail(v any) {
	info, ok := v.(*errdetails.ErrorInfo)
	if !ok || info.GetDomain() != detailDomain || !Code(info.GetReason()).Known() {
		return
	}
	e.Code, e.Hint = Code(info.GetReason()), info.GetMetadata()[detailHint]
	e.Reason, e.Details = info.GetMetadata()[detailReason], maps.Clone(info.GetMetadata())
	delete(e.Details, detailHint)
	delete(e.Details, detailReason)
}

// withContextError makes err match context.Canceled or context.DeadlineExceeded if the RPC status c
// is a cancellation or timeout. Otherwise it returns err unchanged.
func withContextError(err error, c connect.Code) error {
	switch {
	case c == connect.CodeCanceled && !errors.Is(err, context.Canceled):
		return errors.Join(context.Canceled, err)
	case c == connect.CodeDeadlineExceeded && !errors.Is(err, context.DeadlineExceeded):
		return errors.Join(context.DeadlineExceeded, err)
	default:
		return err
	}
}
