package api

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/safetext"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
)

// Limits on the anonymous calls from one address to one replica, per second and at once. They let a
// fleet behind one NAT join together. Bad credentials are limited to a twentieth of them.
const anonymousRate, anonymousBurst = 200, 2000

// gate decides all that it can about a call before the request is read.
type gate struct {
	auditor   Auditor
	anonymous *rpcauth.AddressLimiter
}

func newGate(auditor Auditor) gate {
	return gate{auditor, &rpcauth.AddressLimiter{Rate: anonymousRate, Burst: anonymousBurst}}
}

// options returns the handler options that apply the gate and limit what is decoded.
func (g gate) options() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithRequestGate(g.admit),
		connect.WithInterceptors(connect.UnaryInterceptorFunc(g.penalizeRejections)),
		connect.WithConditionalHandlerOptions(func(spec connect.Spec) []connect.HandlerOption {
			limit := connect.WithReadMaxBytes(rpcauth.MaxRequestBytes(spec.Procedure))
			if spec.StreamType&connect.StreamTypeServer == 0 {
				return []connect.HandlerOption{limit}
			}
			// Streams carry bulk data, which gzip would slow to a tenth of the network's speed.
			return []connect.HandlerOption{limit, connect.WithCompressMinBytes(math.MaxInt)}
		}),
		connect.WithCodec(codec{"proto", proto.MarshalOptions{}.MarshalAppend, unmarshalProto}),
		connect.WithCodec(codec{"json", marshalJSON, unmarshalJSON}),
		connect.WithCodec(codec{"json; charset=utf-8", marshalJSON, unmarshalJSON}),
	)
}

func (g gate) admit(ctx context.Context, spec connect.Spec, _ connect.Peer, _ http.Header) (context.Context, error) {
	p := identity.PeerFromContext(ctx)
	rule, isUser, err := userRule(p, spec.Procedure)
	switch {
	case err != nil:
	case p.Anonymous() && !g.anonymous.Allow(rpcauth.ClientIP(p)):
		err = &errcode.Error{
			Code: errcode.Exhausted, Reason: errcode.ReasonRateLimited, Hint: "retry in a few seconds",
			Message: "too many calls without a valid credential have come from this address",
		}
	case !isUser, rule.Audit == rpcauth.AuditAttempts: // the record of such a denial includes the request
	case sessionRequest(spec.Procedure) != nil: // and this one names the workload
	case rule.Scope == rpcauth.ClusterScope && !p.Grants().Allow(rule.Permission, rbac.Object{}):
		err = authorizer{}.permissions(ctx).denied(rule.Permission, wholeCluster)
	default:
		err = authorizer{}.permissions(ctx).checkRole(rule.Permission)
	}
	if err == nil {
		return ctx, nil
	}
	if g.auditor.Recorder != nil {
		g.auditor.OnRejected(p, spec.Procedure, err)
	}
	return ctx, errcode.ToConnect(err)
}

// penalizeRejections makes guessing a token or sending malformed requests use up an address's limit.
func (g gate) penalizeRejections(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		code := connect.CodeOf(err)
		if p := identity.PeerFromContext(ctx); p.Anonymous() && (code == connect.CodeUnauthenticated || code == connect.CodeInvalidArgument) {
			g.anonymous.Penalize(rpcauth.ClientIP(p))
		}
		return resp, err
	}
}

// userRule checks that p's kind of principal may call the procedure at all. If p is a user, isUser is
// set, and the caller must also enforce rule.
func userRule(p identity.Peer, procedure string) (rule rpcauth.MethodRule, isUser bool, _ error) {
	socket := rpcauth.SocketControl
	if p.Local {
		socket = rpcauth.SocketLocal
	}
	if forbidden, ok := errors.AsType[*rpcauth.ForbiddenError](rpcauth.Authorize(socket, procedure, p)); ok {
		return rule, false, errcode.Wrap(errcode.Forbidden, forbidden.Hint(), forbidden)
	}
	rule, _ = rpcauth.RuleFor(procedure)
	return rule, p.User != nil, nil
}

// codec implements [connect.Codec] for protobuf messages.
type codec struct {
	name      string
	marshal   func([]byte, proto.Message) ([]byte, error)
	unmarshal func([]byte, proto.Message) error
}

func (c codec) Name() string { return c.name }

func (c codec) Marshal(message any) ([]byte, error) { return c.MarshalAppend(nil, message) }

// MarshalAppend lets package connect reuse its buffers.
func (c codec) MarshalAppend(buffer []byte, message any) ([]byte, error) {
	if m, ok := message.(proto.Message); ok {
		return c.marshal(buffer, m)
	}
	return nil, fmt.Errorf("cannot encode %T", message)
}

func (c codec) Unmarshal(data []byte, message any) error {
	if m, ok := message.(proto.Message); ok {
		return c.unmarshal(data, m)
	}
	return fmt.Errorf("cannot decode into %T", message)
}

// unmarshalProto limits the number of elements in a request.
func unmarshalProto(data []byte, m proto.Message) error {
	if err := validate.WireElements(data, m.ProtoReflect().Descriptor(), elementLimit(m)); err != nil {
		return err
	}
	return proto.Unmarshal(data, m)
}

// marshalJSON appends a response that is safe to print with curl.
func marshalJSON(buffer []byte, m proto.Message) ([]byte, error) {
	text, err := protojson.MarshalOptions{}.MarshalAppend(buffer, m)
	return safetext.JSON(text), err
}

// unmarshalJSON also rejects unknown fields, so that typos are not silently ignored.
func unmarshalJSON(text []byte, m proto.Message) error {
	if len(text) == 0 {
		return errors.New("request body is empty; send {} for a request with no fields")
	}
	if err := validate.JSONElements(text, elementLimit(m)); err != nil {
		return err
	}
	return protojson.Unmarshal(text, m)
}

// elementLimit returns the limit of the method whose request is m.
func elementLimit(m proto.Message) int {
	return rpcauth.MaxRequestElements(strings.TrimSuffix(string(m.ProtoReflect().Descriptor().Name()), "Request"))
}
