// Package standby lets a control-plane replica that is not the leader serve the API.
package standby

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

// Config configures a Proxy.
type Config struct {
	Name      string // of this replica
	IsStandby func(context.Context) bool
	Leader    func() leader.Info
	Written   func() uint64      // returns the newest commit that this replica has made
	TLS       func() *tls.Config // returns a new client configuration with this replica's identity
}

// Proxy lets a standby replica forward the API requests that need the leader's in-memory state.
// Forwarded requests keep the original caller's identity.
type Proxy struct {
	cfg         Config
	transport   *http.Transport
	errorWriter *connect.ErrorWriter
}

// SequenceHeader carries the newest commit of the replica that forwards a request. The leader's answer
// includes it, so that a client reads what it has written.
const SequenceHeader = "Fairlead-Sequence"

// forwardedHeader marks requests forwarded by another replica, to prevent loops.
const forwardedHeader = "Fairlead-Forwarded-By"

const (
	dialTimeout    = 2 * time.Second
	forwardTimeout = 10 * time.Second
)

// NewProxy returns a Proxy that connects on first use.
func NewProxy(cfg Config) *Proxy {
	w := &Proxy{cfg: cfg, errorWriter: connect.NewErrorWriter()}
	w.transport = &http.Transport{DialTLSContext: w.dial, ForceAttemptHTTP2: true, IdleConnTimeout: time.Minute}
	return w
}

// Close closes idle connections to the leader.
func (px *Proxy) Close() { px.transport.CloseIdleConnections() }

// dial connects to the leader with this replica's control-plane certificate. No other role may make
// requests on behalf of another caller.
func (px *Proxy) dial(ctx context.Context, network, address string) (net.Conn, error) {
	cfg := px.cfg.TLS()
	cfg.NextProtos = []string{"h2", "http/1.1"}
	return (&tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: cfg}).DialContext(ctx, network, address)
}

// Wrap returns a handler that forwards leader-only requests while this replica is a standby. It
// passes all other requests to localHandler.
func (px *Proxy) Wrap(localHandler http.Handler) http.Handler {
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		rule, _ := rpcauth.RuleFor(r.URL.Path)
		if !rule.Forward && r.Header.Get(rpcauth.LeaderRequiredHeader) == "" || !px.cfg.IsStandby(r.Context()) {
			localHandler.ServeHTTP(rw, r)
			return
		}
		leader := px.cfg.Leader()
		if leader.Address == "" || r.Header.Get(forwardedHeader) != "" {
			px.writeLeaderRequiredError(rw, r, errors.New(DescribeLeader(leader)))
			return
		}
		// The leader also ends a call whose token was revoked, and its response gives the reason.
		ctx, cancel := rpcauth.WithGracePeriod(r.Context())
		defer cancel()
		r = r.WithContext(ctx)
		if !rule.Waits {
			ctx, cancel := context.WithTimeout(r.Context(), forwardTimeout)
			defer cancel()
			r = r.WithContext(ctx)
		}
		proxy := px.reverseProxyTo(leader.Address, r)
		if rpcauth.IsTunnel(r.URL.Path) {
			// On a shared connection, data that an instance does not read would block all other requests.
			conn, err := px.transport.NewClientConn(ctx, "https", leader.Address)
			if err != nil {
				proxy.ErrorHandler(rw, r, err)
				return
			}
			context.AfterFunc(ctx, func() { conn.Close() })
			rewrite := proxy.Rewrite
			proxy.Transport, proxy.Rewrite = conn, func(p *httputil.ProxyRequest) {
				rewrite(p)
				p.Out.Body = r.Body // unless the transport can close it, the response ends only at the client's next message
			}
		}
		proxy.ServeHTTP(rw, r)
	})
}

func (px *Proxy) reverseProxyTo(address string, in *http.Request) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&url.URL{Scheme: "https", Host: address})
			p.Out.Header.Set(forwardedHeader, px.cfg.Name)
			p.Out.Header.Set(SequenceHeader, strconv.FormatUint(px.cfg.Written(), 10))
			rpcauth.SetPrincipal(p.Out.Header, p.In.Header, identity.PeerFromContext(p.In.Context()))
		},
		Transport: px.transport, FlushInterval: -1,
		ModifyResponse: func(resp *http.Response) error {
			reportBrokenStream(resp, func(rw http.ResponseWriter, err error) {
				px.writeLeaderRequiredError(rw, in, fmt.Errorf("lost the connection to the leader at %s: %w", address, err))
			})
			return nil
		},
		ErrorHandler: func(rw http.ResponseWriter, r *http.Request, err error) {
			if refused, ok := errors.AsType[*connect.Error](err); ok { // the body exceeded a limit
				_ = px.errorWriter.Write(rw, r, refused) // fails only if the client has disconnected
				return
			}
			px.writeLeaderRequiredError(rw, r, fmt.Errorf("cannot reach the leader at %s: %w", address, err))
		},
	}
}

func (px *Proxy) writeLeaderRequiredError(rw http.ResponseWriter, r *http.Request, cause error) {
	err := errcode.New(errcode.Unavailable, "retry in a few seconds, or select another replica with --api; if no replica becomes the leader, check PostgreSQL",
		"this request requires the leader: %w", cause)
	// The write fails only if the client has disconnected.
	_ = px.errorWriter.Write(rw, r, errcode.ToConnect(err))
}

// Unary is a gRPC interceptor that forwards calls as [Proxy.Wrap] does.
func (px *Proxy) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	rule, _ := rpcauth.RuleFor(info.FullMethod) // gRPC and Connect use the same paths
	if !rule.Forward || !px.cfg.IsStandby(ctx) {
		return next(ctx, req)
	}
	leader := px.cfg.Leader()
	if leader.Address == "" {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds, or use another replica", "%s", DescribeLeader(leader))
	}
	audit.Forwarded(ctx)
	if !rule.Waits {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, forwardTimeout)
		defer cancel()
	}
	// An Empty carries any message, as unknown fields.
	encoded, err := proto.Marshal(req.(proto.Message))
	if err != nil {
		return nil, err
	}
	forwarded := connect.NewRequest(&emptypb.Empty{})
	forwarded.Msg.ProtoReflect().SetUnknown(encoded)
	forwarded.Header().Set(forwardedHeader, px.cfg.Name)
	rpcauth.SetPrincipal(forwarded.Header(), nil, identity.PeerFromContext(ctx))
	url := "https://" + leader.Address + info.FullMethod
	resp, err := connect.NewClient[emptypb.Empty, emptypb.Empty](&http.Client{Transport: px.transport}, url).CallUnary(ctx, forwarded)
	if err != nil {
		return nil, errcode.FromConnect(err)
	}
	return resp.Msg, nil
}
