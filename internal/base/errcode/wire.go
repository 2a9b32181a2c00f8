package errcode

import (
	"context"
	"errors"
	"maps"
	"slices"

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

// statuses lists the gRPC or Connect statuses of each Code. The first is the one that is sent.
var statuses = map[Code][]connect.Code{
	Invalid:         {connect.CodeInvalidArgument, connect.CodeOutOfRange, connect.CodeFailedPrecondition, connect.CodeUnimplemented},
	NotFound:        {connect.CodeNotFound},
	Conflict:        {connect.CodeAborted},
	Exists:          {connect.CodeAlreadyExists},
	Unavailable:     {connect.CodeUnavailable},
	Unknown:         {connect.CodeUnknown, connect.CodeDataLoss},
	Forbidden:       {connect.CodePermissionDenied},
	Unauthenticated: {connect.CodeUnauthenticated},
	Exhausted:       {connect.CodeResourceExhausted},
	Timeout:         {connect.CodeDeadlineExceeded, connect.CodeCanceled},
	Superseded:      {connect.CodeFailedPrecondition},
	NeedsOperator:   {connect.CodeFailedPrecondition},
}

// wireCode returns the gRPC or Connect status for c. It uses err only to detect cancellation.
func wireCode(err error, c Code) connect.Code {
	switch {
	case c == Timeout && errors.Is(err, context.Canceled):
		return connect.CodeCanceled
	case statuses[c] == nil:
		return connect.CodeInternal
	}
	return statuses[c][0]
}

// codeFromWire returns the first Code that has an RPC status, for an error without a Fairlead detail.
// FailedPrecondition becomes Invalid, because retrying the same request will not help.
func codeFromWire(c connect.Code) Code {
	for _, code := range Codes() {
		if slices.Contains(statuses[code], c) {
			return code
		}
	}
	return Internal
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
