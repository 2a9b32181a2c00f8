package api

import (
	"cmp"
	"context"
	"errors"
	"path"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Auditor records the calls that have an audit level, and counts the denials of all others. It is a
// Connect interceptor, and its Unary and Stream methods are gRPC interceptors.
type Auditor struct {
	Recorder *audit.Recorder
	// Store, if set, provides the owners of services.
	Store store.Store
}

// OnRejected counts a call that rpcauth.Guard rejected.
func (a Auditor) OnRejected(p identity.Peer, procedure string, err error) {
	r := audit.NewRecord(p, path.Base(procedure))
	if p.Expired {
		r.Reason = "CertificateExpired"
	}
	a.Recorder.Deny(r, err)
}

// OnSubscriptionDenied counts a subscription that a service's policy denied.
func (a Auditor) OnSubscriptionDenied(err error) {
	if denied, ok := errors.AsType[*authz.DeniedError](err); ok {
		a.Recorder.Deny(audit.Record{Actor: denied.Caller.String(), Action: "Subscribe", Service: denied.Service}, errcode.Forbidden)
	}
}

// intercept runs call, which must pass the request to received before it acts on it.
func (a Auditor) intercept(ctx context.Context, procedure string, call func(ctx context.Context, received func(any)) error) error {
	if a.Recorder == nil {
		return call(ctx, func(any) {})
	}
	rule, _ := rpcauth.RuleFor(procedure)
	if rule.Audit == rpcauth.AuditNone {
		var request any
		err := call(ctx, func(m any) { request = m })
		if audit.IsDenial(err) {
			r := audit.NewRecord(identity.PeerFromContext(ctx), path.Base(procedure))
			r.Service = objectOf(rule, request)
			a.Recorder.Deny(r, err)
		}
		return err
	}
	r := audit.NewRecord(identity.PeerFromContext(ctx), path.Base(procedure))
	ctx, end := a.Recorder.Begin(ctx, r, rule.Audit == rpcauth.AuditAttempts)
	err := call(ctx, func(m any) { a.describeRequest(ctx, rule, m.(proto.Message)) })
	end(err)
	return err
}

func (a Auditor) describeRequest(ctx context.Context, rule rpcauth.MethodRule, m proto.Message) {
	if dry, ok := m.(interface{ GetDryRun() bool }); ok && dry.GetDryRun() {
		audit.Skip(ctx)
	}
	name, owner := objectOf(rule, m), ""
	if a.Store != nil {
		owner, _ = policyOwner(ctx, a.Store, name) // without it, fewer users may read the record
	}
	audit.Annotate(ctx, func(r *audit.Record) {
		r.Request, r.Service, r.Owner = audit.Redact(withoutCredentials(m)), name, owner
		if run := stringField(m, "run"); rule.Field == "run" && run != name {
			r.Object = run
		}
		for _, field := range []string{"instance", "override", "name", "id", "user", "group"} {
			if field != rule.Field {
				r.Object = cmp.Or(r.Object, stringField(m, field))
			}
		}
	})
}

// WrapUnary implements [connect.Interceptor].
func (a Auditor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (resp connect.AnyResponse, err error) {
		err = a.intercept(ctx, req.Spec().Procedure, func(ctx context.Context, received func(any)) error {
			received(req.Any())
			resp, err = next(ctx, req)
			return err
		})
		return resp, err
	}
}

// WrapStreamingHandler implements [connect.Interceptor]. It records a stream's first message.
func (a Auditor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return a.intercept(ctx, conn.Spec().Procedure, func(ctx context.Context, received func(any)) error {
			return next(ctx, &auditedStream{conn, received})
		})
	}
}

// WrapStreamingClient implements [connect.Interceptor].
func (Auditor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

type auditedStream struct {
	connect.StreamingHandlerConn
	received func(any) // nil after the first message
}

func (s *auditedStream) Receive(m any) error {
	err := s.StreamingHandlerConn.Receive(m)
	if err == nil && s.received != nil {
		s.received(m)
		s.received = nil
	}
	return err
}

// Unary is a gRPC interceptor. It must run after authentication.
func (a Auditor) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (resp any, err error) {
	err = a.intercept(ctx, info.FullMethod, func(ctx context.Context, received func(any)) error {
		received(req)
		resp, err = next(ctx, req)
		return err
	})
	return resp, err
}

// Stream is a gRPC interceptor that counts denials. No gRPC stream has an audit level.
func (a Auditor) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	err := next(srv, ss)
	if audit.IsDenial(err) {
		a.OnRejected(identity.PeerFromContext(ss.Context()), info.FullMethod, err)
	}
	return err
}
