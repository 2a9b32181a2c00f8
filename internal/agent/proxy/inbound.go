package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
)

const handshakeTimeout = 10 * time.Second

// inbound terminates mutual TLS for one instance, and enforces its service's caller policy.
type inbound struct {
	p                *Proxy
	service, backend string
	http1            bool
	isPod            bool // the backend has an address of its own
	// owner is the user whose socket the backend must be, or nil if the instance does not have its own.
	owner      *uint32
	credential credential.Source
	revoked    *identity.RevocationList
	// choose, if set, returns the inbound that handles a connection from its TLS hello on; see [nodePort].
	choose func(serverName string) *inbound

	mu   sync.Mutex
	open inboundConns
	// handshakes holds the connections whose clients are not known yet, oldest first.
	handshakes []*net.TCPConn
}

type inboundConns map[*net.TCPConn]*inboundConn

type inboundConn struct {
	client  authz.Caller
	backend net.Conn
}

// maxHandshakes limits an instance's unauthenticated connections. A further one replaces the oldest, so that
// idle connections cannot lock clients out.
const maxHandshakes = 512

// serve handles a connection in the background.
func (in *inbound) serve(socket *net.TCPConn) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.backendListens() { // to a client, a reset at this point is a refusal, after which it can wait or retry
		in.p.metrics.inbound.WithLabelValues(in.service, "unreachable").Inc()
		splice.Reset(socket)
		return
	}
	if len(in.open) >= in.p.cfg.MaxConnections {
		in.p.metrics.limited.WithLabelValues(authz.RoleService + "/" + in.service).Inc()
		splice.Reset(socket)
		return
	}
	if in.handshakes = append(in.handshakes, socket); len(in.handshakes) > maxHandshakes {
		splice.Reset(in.handshakes[0])
		in.handshakes = in.handshakes[1:]
	}
	in.p.connections.Add(1)
	go in.terminate(socket)
}

// backendListens reports whether the instance has its port. While it does not, another workload could.
func (in *inbound) backendListens() bool {
	if in.isPod { // see admitToPod
		return true
	}
	address, _ := netip.ParseAddrPort(in.backend) // the host wrote it
	uid, listening := listenerOwner(address)
	return listening && (in.owner == nil || uid == *in.owner) || !canFindListeners()
}

// admitToPod reports whether a pod can take a further connection. Its sockets are not visible, so if it has no
// connection and may have exited, this tries one.
func (in *inbound) admitToPod() bool {
	in.mu.Lock()
	open := len(in.open)
	in.mu.Unlock()
	if open >= in.p.cfg.MaxConnections {
		in.p.metrics.limited.WithLabelValues(authz.RoleService + "/" + in.service).Inc()
		return false
	} else if open > 0 {
		return true
	}
	conn, err := net.DialTimeout("tcp", in.backend, time.Second)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// terminate handles a connection.
func (in *inbound) terminate(socket *net.TCPConn) {
	front := in
	ctx, cancel := context.WithTimeout(context.Background(), handshakeTimeout)
	defer cancel()
	c, result, stopWatching := &inboundConn{}, "handshake", func() {}
	cfg := &tls.Config{MinVersion: tls.VersionTLS13, ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true}
	cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if front.choose != nil {
			if in = cmp.Or(front.choose(hello.ServerName), front); in == front || !in.admitToPod() {
				result = "unreachable"
				splice.Reset(socket) // as in serve
				return nil, errors.New("no pod can take the connection")
			}
		}
		own, err := in.credential.Current()
		if err != nil {
			return nil, err
		}
		cfg.Certificates, cfg.NextProtos = []tls.Certificate{own.TLS}, hello.SupportedProtos
		if in.http1 && slices.Contains(cfg.NextProtos, "http/1.1") { // a client such as curl prefers HTTP/2
			cfg.NextProtos = []string{"http/1.1"}
		}
		cfg.VerifyConnection = func(cs tls.ConnectionState) error {
			if err := own.Verifier(time.Now()).VerifyChain(cs.PeerCertificates); err != nil {
				return err
			}
			peer, err := identity.PeerOf(cs)
			if err != nil || peer.Expired {
				return errors.Join(err, fmt.Errorf("cannot accept %s", peer))
			}
			if !in.allows(peer.Caller()) {
				in.awaitPolicy(ctx)
			}
			c.client, stopWatching = peer.Caller(), in.revoked.OnRevoke(peer, func() { splice.Reset(socket) })
			if slices.ContainsFunc(peer.RevocableIDs(), in.revoked.Contains) || !in.allows(c.client) {
				result = "denied"
				return fmt.Errorf("%s is revoked, or not an allowed caller", c.client)
			}
			// The backend is connected during the handshake, because a client can retry any request after that fails.
			if c.backend, err = new(net.Dialer).DialContext(ctx, "tcp", in.backend); err != nil || !in.backendListens() {
				result = "unreachable"
				return errors.Join(err, errors.New("the instance is not listening"))
			}
			return nil
		}
		return cfg, nil
	}
	conn := tls.Server(socket, cfg)
	err := conn.HandshakeContext(ctx)
	front.mu.Lock()
	front.handshakes = slices.DeleteFunc(front.handshakes, func(other *net.TCPConn) bool { return other == socket })
	front.mu.Unlock()
	in.mu.Lock()
	defer in.mu.Unlock()
	finish := func() {
		stopWatching()
		in.p.connections.Done()
	}
	if err != nil {
		in.p.metrics.inbound.WithLabelValues(in.service, result).Inc()
		in.p.cfg.Log.Debug("refused a mutual TLS connection", "service", in.service, "from", socket.RemoteAddr(), "error", err)
		if c.backend != nil {
			c.backend.Close()
		}
		go func() {
			defer finish()
			lingerAndClose(socket)
		}()
		return
	}
	in.p.metrics.inbound.WithLabelValues(in.service, "ok").Inc()
	in.open[socket] = c
	closed := func() {
		in.mu.Lock()
		defer in.mu.Unlock()
		delete(in.open, socket)
		finish()
	}
	if identity.Role(c.client.Role) != identity.Prober {
		splice.Start(conn, c.backend, closed)
		return
	}
	go func() {
		defer closed()
		serveProbes(conn, c.backend)
	}()
}

// lingerAndClose gives a client a moment to read the alert that ended its handshake. Closing a socket with
// unread data sends a reset, and the client could then not know that its request was not processed.
func lingerAndClose(socket *net.TCPConn) {
	if socket.CloseWrite() == nil && socket.SetReadDeadline(time.Now().Add(time.Second)) == nil {
		_, _ = io.CopyN(io.Discard, socket, 1<<20)
	}
	socket.Close()
}

// awaitPolicy waits until the service is known, because a new one's callers may learn of it before this agent.
func (in *inbound) awaitPolicy(ctx context.Context) {
	for ctx.Err() == nil {
		changed := in.p.changed.Wait()
		if _, known := in.p.describe(in.service); known {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// allows reports whether a client may call the instance. An agent's own certificate names no workload, so it is
// accepted if the policy lists any of them. That agent's proxy refuses the others.
func (in *inbound) allows(client authz.Caller) bool {
	e, known := in.p.describe(in.service)
	switch identity.Role(client.Role) {
	case identity.Gateway, identity.Prober, identity.Control, identity.Operator:
		return true
	case identity.Host, identity.Relay: // they may see every service, but have no reason to call one
		return false
	}
	return known && authz.Check(client, in.service, e.Callers) == nil
}

// enforcePolicy ends the connections of clients that are no longer allowed.
func (in *inbound) enforcePolicy() {
	if _, known := in.p.describe(in.service); !known { // the service was deleted, and the instance is draining
		return
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	for socket, c := range in.open {
		if !in.allows(c.client) {
			splice.Reset(socket)
			splice.Reset(c.backend)
		}
	}
}
