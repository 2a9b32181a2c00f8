package rpcauth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

var errNoTLS = errors.New("the connection does not use TLS")

// Guard authorizes every call on one socket and adds the [identity.Peer] to the call's context.
type Guard struct {
	Socket Socket
	// Now defaults to time.Now. Expiry is checked per call, because a connection can outlive its
	// certificate.
	Now func() time.Time
	// PeerAt identifies the peer of a gRPC call. It defaults to [identity.PeerAt].
	PeerAt identity.PeerFunc
	// Revoked lists the identities whose calls are always rejected. It may be nil.
	Revoked *identity.RevocationList
	// Authenticate, if set, verifies the bearer token of an HTTP request. The context that it returns is
	// derived from ctx, and is canceled when the token expires or is revoked, or its grants change.
	Authenticate func(ctx context.Context, token string) (context.Context, identity.Peer, error)
	// OnDenied, if set, is called for each rejected call. If authentication failed, the peer is
	// anonymous, unless Authenticate returned the owner of a genuine token along with its error.
	OnDenied func(p identity.Peer, procedure string, err error)
}

// LocalMiddleware authorizes Unix socket requests, treating every client as the named operator.
func LocalMiddleware(trustDomain, name string, next http.Handler) http.Handler {
	guard := Guard{Socket: SocketLocal}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		guard.authorizeAndServe(w, r, identity.LocalOperator(trustDomain, name), next)
	})
}

// PrincipalHeader carries the original client's SPIFFE ID when a standby replica forwards a request
// to the leader. The leader authorizes and audits the request as that client. The header is ignored
// unless a control-plane replica sent it.
const PrincipalHeader = "Fairlead-Principal"

// LeaderRequiredHeader asks a standby to forward a request that it would otherwise serve itself. Clients
// set it on the deploy of a pool with a queue, because only the leader can create the queue.
const LeaderRequiredHeader = "Fairlead-Leader-Required"

// ReasonLeaderRequired is the reason of a standby's error for a request that must be repeated with [LeaderRequiredHeader].
const ReasonLeaderRequired = "LeaderRequired"

// StaleHeader marks the response of a leader that could not reach the store, and answered from its memory. It may
// lack changes that another replica has just made.
const StaleHeader = "Fairlead-Stale"

// attestationHeader accompanies PrincipalHeader, and carries the client's identity.Attestation.
const attestationHeader = "Fairlead-Attestation"

// Headers that carry the original client's address and certificate serial number, for audit records.
// They are ignored unless a control-plane replica sent them.
const addressHeader, serialHeader = "Fairlead-Client-Address", "Fairlead-Client-Serial"

// SetPrincipal makes a forwarded request, whose header is h, act as p. It replaces any values that the
// client sent. The leader verifies a user's token itself, so that is copied from the original header:
// a proxy drops it from h if the client lists it under Connection.
func SetPrincipal(h, original http.Header, p identity.Peer) {
	if p.User != nil {
		h.Set("Authorization", original.Get("Authorization"))
		h.Del(PrincipalHeader)
	} else {
		h.Del("Authorization") // the local socket ignores tokens, so the leader must too
		h.Set(PrincipalHeader, p.ID.String())
	}
	h.Set(addressHeader, p.Address)
	h.Set(serialHeader, p.Serial)
	h[attestationHeader] = p.Attestation.Fields()
}

// HTTP wraps a handler that is served over TLS, rejecting unauthorized or revoked peers.
func (g Guard) HTTP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS == nil {
			WriteError(w, r, errcode.New(errcode.Unauthenticated, "", "this API requires TLS"))
			return
		}
		guard := g
		p, err := identity.PeerAt(*r.TLS, g.now())
		address := r.RemoteAddr
		if subjectOf(p) == Subject(identity.Control) {
			address = cmp.Or(r.Header.Get(addressHeader), address)
		}
		if token, ok := bearerToken(r); ok && g.Authenticate != nil {
			// A standby forwards the token, so the leader verifies it again.
			g.serveWithToken(w, r, token, address, next)
			return
		}
		if principal := r.Header.Get(PrincipalHeader); principal != "" && subjectOf(p) == Subject(identity.Control) {
			// The standby enforces revocation, because only it knows whether the client used
			// the local socket, which is exempt.
			trustDomain := p.ID.TrustDomain
			p, guard.Revoked = identity.Peer{Attestation: identity.ParseAttestation(r.Header[attestationHeader])}, nil
			p.Serial = r.Header.Get(serialHeader)
			if p.ID, err = identity.ParseID(principal); err == nil && p.ID.TrustDomain != trustDomain {
				err = fmt.Errorf("%s is not in trust domain %q", p.ID, trustDomain)
			}
		}
		if err != nil {
			WriteError(w, r, g.denied(identity.Peer{Address: address}, r.URL.Path, errcode.Wrap(errcode.Unauthenticated, "", err)))
			return
		}
		p.Address = address
		guard.authorizeAndServe(w, r, p, next)
	})
}

func (g Guard) serveWithToken(w http.ResponseWriter, r *http.Request, token, address string, next http.Handler) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	ctx, p, err := g.Authenticate(ctx, token)
	if p.Address = address; err != nil {
		WriteError(w, r, g.denied(p, r.URL.Path, err))
		return
	}
	defer interruptWhenCredentialEnds(ctx, w)()
	g.authorizeAndServe(w, r.WithContext(ctx), p, next)
}

// OnBehalfOf returns a handler that serves every request as p, which an earlier request with the given
// header authenticated. It stops doing so when p's token or certificate expires or is revoked. The
// caller must authenticate the requests.
func (g Guard) OnBehalfOf(p identity.Peer, header http.Header, next http.Handler) http.Handler {
	authorization := header.Get("Authorization")
	if p.Local {
		g = Guard{Socket: SocketLocal}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.User != nil {
			r.Header.Set("Authorization", authorization) // a standby forwards it
			token, _ := bearerToken(r)
			g.serveWithToken(w, r, token, r.RemoteAddr, next)
			return
		}
		current := p
		current.Address, current.Expired = r.RemoteAddr, p.Expired || !p.Local && g.now().After(p.NotAfter)
		g.authorizeAndServe(w, r, current, next)
	})
}

func bearerToken(r *http.Request) (string, bool) {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return token, strings.EqualFold(scheme, "Bearer")
}

// denied reports a rejected call to OnDenied, and returns err.
func (g Guard) denied(p identity.Peer, procedure string, err error) error {
	if g.OnDenied != nil {
		g.OnDenied(p, procedure, err)
	}
	return err
}

func (g Guard) authorizeAndServe(w http.ResponseWriter, r *http.Request, p identity.Peer, next http.Handler) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	stop := g.Revoked.OnRevoke(p, cancel)
	defer stop()
	if IsTunnel(r.URL.Path) && p.Serial != "" && !p.NotAfter.IsZero() {
		defer time.AfterFunc(p.NotAfter.Sub(g.now()), cancel).Stop() // Authenticate does this for tokens
	}
	if err := g.authorize(r.URL.Path, p); err != nil {
		WriteError(w, r, g.denied(p, r.URL.Path, err))
		return
	}
	next.ServeHTTP(w, r.WithContext(identity.ContextWithPeer(ctx, p)))
}

// WriteError responds with err in the request's protocol: Connect, gRPC or plain HTTP.
func WriteError(w http.ResponseWriter, r *http.Request, err error) {
	writer := connect.NewErrorWriter()
	if writer.IsSupported(r) {
		// The write fails only if the client has disconnected.
		_ = writer.Write(w, r, errcode.ToConnect(err))
		return
	}
	status := http.StatusForbidden
	switch {
	case errors.Is(err, errcode.Unauthenticated):
		status = http.StatusUnauthorized
	case errors.Is(err, errcode.NotFound):
		status = http.StatusNotFound
	}
	text := err.Error()
	if hint := errcode.HintOf(err); hint != "" {
		text += "\n  " + hint
	}
	http.Error(w, text, status)
}

// Unary is a gRPC interceptor that rejects unary calls from unauthorized or revoked peers.
func (g Guard) Unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	ctx, err := g.authorizeGRPC(ctx, info.FullMethod)
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return handler(ctx, req)
}

// Stream is a gRPC interceptor that rejects streams from unauthorized or revoked peers.
func (g Guard) Stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, err := g.authorizeGRPC(ss.Context(), info.FullMethod)
	if err != nil {
		return errcode.ToGRPC(err)
	}
	return handler(srv, &authorizedStream{ServerStream: ss, ctx: ctx})
}

// authorizeGRPC authorizes a gRPC call and returns a context that carries the peer's identity.
func (g Guard) authorizeGRPC(ctx context.Context, procedure string) (context.Context, error) {
	p, err := g.grpcPeer(ctx)
	if err != nil {
		return nil, errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if err := g.authorize(procedure, p); err != nil {
		return nil, g.denied(p, procedure, err)
	}
	return identity.ContextWithPeer(ctx, p), nil
}

func (g Guard) grpcPeer(ctx context.Context) (identity.Peer, error) {
	remote, ok := peer.FromContext(ctx)
	if !ok {
		return identity.Peer{}, errNoTLS
	}
	info, ok := remote.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return identity.Peer{}, errNoTLS
	}
	peerAt := g.PeerAt
	if peerAt == nil {
		peerAt = identity.PeerAt
	}
	p, err := peerAt(info.State, g.now())
	if remote.Addr != nil {
		p.Address = remote.Addr.String()
	}
	return p, err
}

// authorize authorizes a call. It returns Unauthenticated for a denied anonymous peer, NotFound for an
// unknown procedure, and Forbidden for any other denial.
func (g Guard) authorize(procedure string, p identity.Peer) error {
	for _, id := range p.RevocableIDs() {
		if g.Revoked.Contains(id) {
			hint := "a revoked identity cannot be restored: create one with a new name; see `fairlead get identities`"
			switch id.Role {
			case identity.Binding:
				hint = "the binding was changed or deleted: attest again; see `fairlead get bindings`"
				if p.ID.Role == identity.Host { // with the reason, it would stop its instances and never return
					return errcode.New(errcode.Forbidden, hint, "%w: %s", identity.ErrRevoked, id)
				}
			case identity.Deleted:
				id, hint = p.ID, "the workload that this certificate was issued for has been deleted; a new one with its name has other certificates"
			}
			return errcode.New(errcode.Forbidden, hint, "%w: %s", identity.ErrRevoked, id).WithReason(errcode.ReasonRevoked)
		}
	}
	err := Authorize(g.Socket, procedure, p)
	var forbidden *ForbiddenError
	if !errors.As(err, &forbidden) {
		return err
	}
	if forbidden.Subject == Anonymous {
		return errcode.Wrap(errcode.Unauthenticated, forbidden.Hint(), err)
	}
	if !hasRule(procedure) {
		return errcode.New(errcode.NotFound, allowedPathsHint(g.Socket, forbidden.Subject, procedure), "unknown API path %q", procedure)
	}
	return errcode.Wrap(errcode.Forbidden, forbidden.Hint(), err)
}

func (g Guard) now() time.Time {
	if g.Now == nil {
		return time.Now()
	}
	return g.Now()
}

// authorizedStream is a server stream whose context carries the authenticated peer.
type authorizedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *authorizedStream) Context() context.Context { return s.ctx }
