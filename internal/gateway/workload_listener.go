package gateway

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/gateway/crossregion"
	"github.com/fairlead-platform/fairlead/internal/gateway/httpserver"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// workloadServer is the activator with mutual TLS. It serves the connections to the host listener whose TLS
// server name is [TAG---]SERVICE.fairlead.internal. It enforces the service's caller policy, so the route's
// visibility does not apply. It is the listener and the handler of its HTTP server.
type workloadServer struct {
	net.Listener
	g    *Gateway
	http *httpserver.Server
	open sync.Map // *tls.Conn to *workloadConn; it also has the connections that closed in the last second
}

type workloadConn struct {
	socket *clientConn
	// verified is the gateway's certificate when the client's was last verified. A CA rotation replaces it.
	verified *tls.Certificate
}

// share takes the connections of workloads from l, and returns a listener for the rest.
func (s *workloadServer) share(l net.Listener) (hosts net.Listener) {
	base := s.g.cfg.HostTLS
	shared, own := base.Clone(), base.Clone()
	own.SessionTicketsDisabled, own.VerifyConnection = true, func(cs tls.ConnectionState) error {
		err := base.VerifyConnection(cs)
		if peer, _ := s.g.cfg.PeerAt(cs, time.Now()); err == nil && peer.Expired {
			err = fmt.Errorf("cannot accept %s", peer)
		}
		if err = cmp.Or(err, s.authorize(cs)); err != nil {
			s.g.metrics.workloadConns.WithLabelValues("denied").Inc()
		}
		return err
	}
	shared.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		switch {
		case !naming.IsInternalHost(hello.ServerName):
			return nil, nil
		case s.g.draining.Load(): // the client has sent nothing yet, so it can try another gateway
			return nil, http.ErrServerClosed
		}
		return own, nil
	}
	s.Listener, hosts = listen.Splitter{Log: s.g.log, Match: func(cs tls.ConnectionState, _ time.Time) bool {
		return naming.IsInternalHost(cs.ServerName) || cs.ServerName == crossregion.SignalHost
	}}.Split(clientListener{l}, shared)
	return hosts
}

// authorize returns an error unless the client of a verified connection may call the service that it named.
func (s *workloadServer) authorize(cs tls.ConnectionState) error {
	_, service := naming.CutTaggedHost(cs.ServerName)
	peer, err := identity.PeerOf(cs)
	switch v := s.g.router.currentView(service); {
	case err != nil:
		return err
	case !slices.Contains([]identity.Role{identity.Service, identity.Caller, identity.Agent, identity.AgentWorkload}, peer.ID.Role):
		return fmt.Errorf("%s is not a workload", peer)
	case slices.ContainsFunc(peer.RevocableIDs(), s.g.cfg.Revoked.Contains):
		return fmt.Errorf("%w: %s", identity.ErrRevoked, peer)
	case v == nil:
		return errNoView
	default:
		return authz.Check(peer.Caller(), service, v.Callers)
	}
}

var errNoView = errors.New("the gateway does not know the service or its caller policy")

// Accept returns the next connection that carries HTTP. It serves those of TCP services itself.
func (s *workloadServer) Accept() (net.Conn, error) {
	for {
		c, err := s.Listener.Accept()
		if err != nil {
			return nil, err
		}
		conn := c.(*tls.Conn)
		name := conn.ConnectionState().ServerName
		if name == crossregion.SignalHost {
			return conn, nil
		}
		s.g.metrics.workloadConns.WithLabelValues("ok").Inc()
		s.open.Store(conn, &workloadConn{socket: withClientConn(s.g.aborted, conn).Value(clientConnKey{}).(*clientConn)})
		tag, service := naming.CutTaggedHost(name)
		svc := s.g.router.index.liveService(service)
		switch {
		case svc == nil || !s.g.router.isTCP(service):
			return conn, nil
		case s.g.inflight.TryRLock():
			go s.g.proxyTCP(conn, target{svc, tag}, s.g.inflight.RUnlock)
		default:
			splice.Reset(conn)
		}
	}
}

// ServeHTTP proxies a request to its connection's service. Its Host header can select only a tag.
func (s *workloadServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.TLS.ServerName == crossregion.SignalHost {
		s.g.regions.ServeSignal(w, r, s.g.router.reportInstances)
		return
	}
	tag, service := naming.CutTaggedHost(r.TLS.ServerName)
	if hostTag, name := naming.CutTaggedHost(normalizeHostname(r.Host)); name == service {
		tag = cmp.Or(hostTag, tag)
	}
	svc := s.g.router.index.liveService(service)
	if svc == nil || s.authorize(*r.TLS) != nil {
		WriteError(w, r, http.StatusForbidden, "denied", "service "+service+" does not exist or does not allow this caller")
		return
	}
	if d := svc.refusalOf(r, authz.ParseCaller(callerOf(*r.TLS))); d != nil {
		WriteError(w, r, d.Status, d.Reason, d.Explain())
		return
	}
	r = withCaller(r, *r.TLS)
	r.TLS = nil // the application used http, which X-Forwarded-Proto must say
	s.g.proxy(w, r, nil, selection{target: target{svc, tag}})
}

// enforcePolicies ends the connections of clients that are no longer trusted or allowed. Those to a deleted
// service may finish.
func (s *workloadServer) enforcePolicies() {
	for key, value := range s.open.Range {
		conn, c := key.(*tls.Conn), value.(*workloadConn)
		if raw, err := c.socket.SyscallConn(); err != nil || raw.Control(func(uintptr) {}) != nil {
			s.open.Delete(conn)
			continue
		}
		err := s.authorize(conn.ConnectionState())
		if own, _ := s.g.cfg.HostTLS.GetCertificate(nil); own != c.verified && err == nil {
			c.verified, err = own, s.g.cfg.HostTLS.VerifyConnection(conn.ConnectionState())
		}
		if err != nil && !errors.Is(err, errNoView) {
			splice.Reset(conn)
		}
	}
}

func (rt *requestRouter) isTCP(service string) bool {
	v := rt.currentView(service)
	return v != nil && v.Protocol == view.TCP
}
