package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	"github.com/pires/go-proxyproto"

	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file opens the addresses on which a gateway accepts requests, and connects them to one
// HTTPListener server. It terminates TLS and the PROXY protocol, and redirects HTTP to HTTPS.

// ListenerKind identifies one of a gateway's listeners. It is used as a metric label.
type ListenerKind string

// The kinds of listener.
const (
	HTTPListener     ListenerKind = "requests"
	HTTPSListener    ListenerKind = "https"
	InternalListener ListenerKind = "internal"
	PeerListener     ListenerKind = "peers"
)

// Certificates supplies the certificates of the HTTPS listener.
type Certificates interface {
	// Start is called with the listener's address before its first connection. The certificates are
	// kept up to date until stop is called.
	Start(addr *net.TCPAddr) (stop func())
	TLSConfig() *tls.Config
	// Covers reports whether there is an unexpired certificate for a host name.
	Covers(host string) bool
	// ServeChallenge responds to r and returns true if r is a pending ACME challenge.
	ServeChallenge(w http.ResponseWriter, r *http.Request) bool
}

// ListenerConfig selects the optional listeners. Port 0 in an address picks a free port.
type ListenerConfig struct {
	// Internal, if set, is a plain-text address that also reaches services that are not public.
	Internal string
	// Peer, if set, is the address for the gateways of other regions. [Listeners.Serve] leaves it to the caller.
	Peer string
	// HTTPS, if set, is the TLS address. It requires Certificates.
	HTTPS        string
	Certificates Certificates
	// HTTPSPort, if set, is the port at which clients reach HTTPS, through a load balancer.
	HTTPSPort int
	// Redirect sends public HTTP requests to HTTPS if their host name has a certificate.
	Redirect bool
	// ProxyProtocol lets trusted proxies send a PROXY header to the HTTP and HTTPS listeners.
	ProxyProtocol bool
	// LocalNetworks lists the clients, besides those on loopback, to which the HTTP and HTTPS listeners serve
	// built-in names such as NAME.localhost.
	LocalNetworks []netip.Prefix
	// Listen, if set, replaces [net.Listen], also for the ports of TCP services.
	Listen func(network, address string) (net.Listener, error)
}

// Listeners is a gateway's open listeners.
type Listeners struct {
	cfg       ListenerConfig
	trusted   TrustedProxies
	listeners map[ListenerKind]net.Listener
}

// OpenListeners listens for plain HTTP on httpAddr, and on the addresses in cfg.
func OpenListeners(httpAddr string, cfg ListenerConfig, trustedProxies []netip.Prefix) (*Listeners, error) {
	if cfg.Listen == nil {
		cfg.Listen = net.Listen
	}
	s := &Listeners{cfg: cfg, trusted: trustedProxies, listeners: map[ListenerKind]net.Listener{}}
	for kind, addr := range map[ListenerKind]string{HTTPListener: httpAddr, HTTPSListener: cfg.HTTPS, InternalListener: cfg.Internal, PeerListener: cfg.Peer} {
		if addr == "" && kind != HTTPListener {
			continue
		}
		l, err := cfg.Listen("tcp", addr)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("cannot listen for requests: %w", err), s.Close())
		}
		s.listeners[kind] = l
	}
	return s, nil
}

// Addr returns the address of a listener, or nil if it is not enabled.
func (s *Listeners) Addr(kind ListenerKind) net.Addr {
	if l := s.listeners[kind]; l != nil {
		return l.Addr()
	}
	return nil
}

// Close closes a set on which Serve was never called.
func (s *Listeners) Close() error {
	var errs []error
	for _, l := range s.listeners {
		errs = append(errs, l.Close())
	}
	return errors.Join(errs...)
}

// Serve runs srv on every listener, and returns the first error from [httpserver.Server.Serve]. Its handler must come
// from [Listeners.Intercept]. The function wrap is applied to each TCP listener.
func (s *Listeners) Serve(srv *httpserver.Server, wrap func(l net.Listener, name string) net.Listener) error {
	if addr, ok := s.Addr(HTTPSListener).(*net.TCPAddr); ok {
		stop := s.cfg.Certificates.Start(addr)
		defer stop()
	}
	errs := make(chan error, len(s.listeners))
	for kind, l := range s.listeners {
		if kind == PeerListener {
			continue
		}
		l = wrap(l, string(kind))
		if s.cfg.ProxyProtocol && kind != InternalListener {
			l = proxyListener{l, s.trusted}
		}
		if kind == HTTPSListener {
			l = tls.NewListener(l, s.cfg.Certificates.TLSConfig())
		}
		ctx := context.WithValue(context.Background(), listenerKey{}, servedListener{l, kind, s.trusted, s.cfg.LocalNetworks})
		go func() { errs <- srv.Serve(ctx, l) }()
	}
	return <-errs
}

// servedListener is a listener with the properties that apply to its requests.
type servedListener struct {
	net.Listener
	kind    ListenerKind
	trusted TrustedProxies
	local   []netip.Prefix
}

type listenerKey struct{}

// listenerOf returns the listener that received r, or the zero value if no [Listeners] did.
func listenerOf(r *http.Request) servedListener {
	l, _ := r.Context().Value(listenerKey{}).(servedListener)
	return l
}

// isInternalRequest reports whether r arrived on the internal listener.
func isInternalRequest(r *http.Request) bool { return listenerOf(r).kind == InternalListener }

// isLocalRequest reports whether r arrived on a listener that is bound to loopback, from a loopback address
// that is not a trusted proxy. If there was a PROXY header, its source address counts.
func isLocalRequest(r *http.Request) bool {
	l := listenerOf(r)
	isLoopback := func(address string) bool {
		a, err := netip.ParseAddrPort(address)
		return err == nil && a.Addr().IsLoopback()
	}
	return l.Listener != nil && isLoopback(l.Addr().String()) && isLoopback(r.RemoteAddr) && !l.trusted.ContainsPeer(r.RemoteAddr)
}

// proxyListener accepts an optional PROXY header from trusted peers. A header from any other peer
// reaches the HTTP or TLS parser, which rejects it.
type proxyListener struct {
	net.Listener
	trusted TrustedProxies
}

// Accept does not wait for the header, which is read on the connection's first use.
func (l proxyListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil || !l.trusted.ContainsPeer(c.RemoteAddr().String()) {
		return c, err
	}
	return proxyConn{proxyproto.NewConn(c, proxyproto.WithPolicy(proxyproto.USE))}, nil
}

type proxyConn struct{ *proxyproto.Conn }

// CloseWrite half-closes the connection, which the server and upgraded connections rely on.
func (c proxyConn) CloseWrite() error {
	if tcp, ok := c.Raw().(interface{ CloseWrite() error }); ok {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}

// Intercept returns a handler that answers ACME challenges and sends redirects on the public HTTP listener, and passes
// other requests to next.
func (s *Listeners) Intercept(next http.Handler) http.Handler {
	addr, ok := s.Addr(HTTPSListener).(*net.TCPAddr)
	if !ok {
		return next
	}
	httpsPort := cmp.Or(s.cfg.HTTPSPort, addr.Port)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if listenerOf(r).kind == HTTPListener && (s.cfg.Certificates.ServeChallenge(w, r) || s.redirect(w, r, httpsPort)) {
			return
		}
		if listenerOf(r).kind == HTTPListener && s.isTagOfSecureSite(r) {
			r = r.WithContext(context.WithValue(r.Context(), downgradedKey{}, true))
		}
		next.ServeHTTP(w, r)
	})
}

// downgradedKey marks the context of a plain HTTP request for a site whose clients are otherwise sent to HTTPS.
type downgradedKey struct{}

// wantsHTTPS reports whether r would be redirected if its host name had a certificate.
func (s *Listeners) wantsHTTPS(r *http.Request) bool {
	terminatedByProxy := r.Header.Get("X-Forwarded-Proto") == "https" && s.trusted.ContainsPeer(r.RemoteAddr) // a redirect would loop
	return s.cfg.Redirect && !terminatedByProxy
}

// isTagOfSecureSite reports whether r names a tag that has no certificate, although its site has one.
func (s *Listeners) isTagOfSecureSite(r *http.Request) bool {
	_, site, tagged := naming.CutTag(normalizeHostname(r.Host))
	return tagged && s.wantsHTTPS(r) && !naming.IsInternalHost(site) && s.cfg.Certificates.Covers(site)
}

// redirect responds with r's HTTPS URL and returns true, unless r should be served as it is.
func (s *Listeners) redirect(w http.ResponseWriter, r *http.Request, port int) bool {
	if !s.wantsHTTPS(r) {
		return false
	}
	host, target := (&url.URL{Host: r.Host}).Hostname(), r.URL.RequestURI()
	if !strings.HasPrefix(target, "/") || !s.cfg.Certificates.Covers(host) {
		return false
	}
	if naming.IsInternalHost(strings.TrimSuffix(strings.ToLower(host), ".")) {
		return false // clients inside the cluster use these names, and may not trust the certificate
	}
	authority := strings.TrimSuffix(net.JoinHostPort(host, strconv.Itoa(port)), ":443")
	http.Redirect(w, r, "https://"+authority+target, http.StatusPermanentRedirect)
	return true
}
