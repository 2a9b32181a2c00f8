package gateway

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"net/url"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// A request that fails over must pass the rules of both regions. The sending gateway describes its client, and the
// receiving one admits that client as it would on its own listener of the same kind.

type callerKey struct{}

// withCaller returns a copy of r that records the workload at the other end of a verified connection.
func withCaller(r *http.Request, cs tls.ConnectionState) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), callerKey{}, callerOf(cs)))
}

func callerOf(cs tls.ConnectionState) string {
	peer, _ := identity.PeerOf(cs) // the listener has checked it
	return peer.Caller().String()
}

// describeClient tells another region who has sent the request or opened the connection.
func (x *exchange) describeClient() crossregion.Client {
	if x.tunnel != nil {
		if conn, ok := x.tunnel.client.(*tls.Conn); ok {
			return crossregion.Client{Caller: callerOf(conn.ConnectionState())}
		}
		return crossregion.Client{Internal: x.svc.route.TCP.Internal}
	}
	if x.fromGateway {
		return crossregion.Client{Caller: x.g.asCaller().String()}
	}
	if caller, ok := x.r.Context().Value(callerKey{}).(string); ok {
		return crossregion.Client{Caller: caller}
	}
	request, listener := ruleRequest(x.r, "")
	return crossregion.Client{
		Internal: listener == rules.Internal, IP: x.g.cfg.TrustedProxies.ClientIP(x.r), HTTPS: request.Scheme == "https",
		Host: x.r.Host, Path: request.Path, Authorization: x.info.credentials,
	}
}

// mayReach reports whether a service's visibility and allowed callers admit the client of another region.
func (rt *requestRouter) mayReach(svc *service, client crossregion.Client) bool {
	switch {
	case client.Caller != "":
		v := rt.currentView(svc.name)
		return v != nil && authz.Check(authz.ParseCaller(client.Caller), svc.name, v.Callers) == nil
	case rt.isTCP(svc.name):
		port := svc.route.TCP
		return port.Number != 0 && (client.Internal || !port.Internal)
	case client.Internal:
		return svc.visibility <= routing.Internal
	}
	return svc.visibility == routing.Public
}

// protectGuest enforces this region's protection on a peer's request. If that refuses it, protectGuest responds
// and returns false.
func (x *exchange) protectGuest(ix *routeIndex, client crossregion.Client) bool {
	if x.r == nil { // a TCP connection has no paths
		return true
	}
	r := clientRequest(x.r, client)
	var to selection
	if client.Caller == "" {
		to = x.g.withPaths(ix.selectForGuest(r, x.r.URL, x.svc, client.Internal), r)
	} else if to.decision = x.svc.refusalOf(x.r, authz.ParseCaller(client.Caller)); to.decision == nil {
		return true // protection does not apply to calls with an identity
	}
	if to.svc == nil {
		x.decision = to.decision
		x.respondByRule()
		return false
	}
	return x.admit(r, to)
}

// selectForGuest returns the protection that routes give r, which a peer has forwarded to svc with the path of
// forwarded. If they would not have done that, it gives r that path.
func (ix *routeIndex) selectForGuest(r *http.Request, forwarded *url.URL, svc *service, internal bool) selection {
	if to := ix.selectTarget(r); to.forwards(r, svc.name, forwarded) {
		return to
	}
	if r.URL = forwarded; internal {
		return selection{target: target{svc: svc}}
	}
	return ix.selectByBuiltInName(r, svc)
}

// clientRequest returns a forwarded request as its client sent it, but to a listener of this gateway.
func clientRequest(forwarded *http.Request, client crossregion.Client) *http.Request {
	listener := servedListener{kind: HTTPListener}
	if client.Internal {
		listener.kind = InternalListener
	}
	r := forwarded.Clone(context.WithValue(forwarded.Context(), listenerKey{}, listener))
	r.RemoteAddr = net.JoinHostPort(client.IP, "0")
	rules.RemoveProxyHeaders(r.Header)
	if !client.HTTPS {
		r.TLS = nil
	}
	if client.Authorization != nil {
		r.Header["Authorization"] = client.Authorization
	}
	if path, err := url.PathUnescape(client.Path); err == nil && path != "" {
		r.Host, r.URL.Path, r.URL.RawPath = client.Host, path, client.Path
	}
	return r
}

// forwards reports whether s sends r to a service, with the path of u.
func (s selection) forwards(r *http.Request, service string, u *url.URL) bool {
	if s.svc == nil || s.svc.name != service || s.tag != "" {
		return false
	}
	own := *r.URL
	if s.decision != nil {
		s.decision.RewriteURL(&own)
	}
	return own.EscapedPath() == u.EscapedPath()
}

// selectByBuiltInName returns the protection that r would get under a built-in name of svc. That is all which any
// route gives its path, so it suits a request that this region's own names and rules would not have sent there.
func (ix *routeIndex) selectByBuiltInName(r *http.Request, svc *service) selection {
	ix.mu.RLock()
	tables := ix.rules
	ix.mu.RUnlock()
	out, guard := selection{target: target{svc: svc}}, tables.guards[svc.name]
	if guard == nil {
		return out
	}
	out.vouched = guard.Vouched
	request, _ := ruleRequest(r, svc.name)
	protections, ok := guard.Protections(request, "", nil, true)
	return tables.protect(out, protections, ok)
}
