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
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/schema/tunnel"
)

const handshakeTimeout = 10 * time.Second

// inbound terminates mutual TLS for one instance, and enforces its service's caller policy.
type inbound struct {
	p       *Proxy
	service string
	backend string // the address of the main port; empty if clients can only ask for further ports
	http1   bool
	isPod   bool // the backend has an address of its own
	// hasNetwork means that the backend is in a network of its own, where no other workload can take its port.
	hasNetwork bool
	// dial connects to a port of the instance. Zero stands for the main port.
	dial    func(ctx context.Context, port int) (net.Conn, error)
	further furtherPorts
	// owner is the user whose socket the backend must be, or nil if the instance does not have its own.
	owner      *uint32
	credential credential.Source
	revoked    *identity.RevocationList
	// choose, if set, returns the inbound that handles a connection from its TLS hello on; see [nodePort].
	choose func(serverName string) *inbound
	paths  atomic.Pointer[decodedPaths] // see callerPaths

	mu   sync.Mutex
	open inboundConns
	// handshakes holds the connections whose clients are not known yet, oldest first.
	handshakes []*net.TCPConn
}

type inboundConns map[*net.TCPConn]*inboundConn

type inboundConn struct {
	client  identity.Peer
	port    int // zero for the main port
	backend net.Conn
	// limited is set if the client's requests are read, and each is checked against the service's paths.
	limited bool
}

// maxHandshakes limits an instance's unauthenticated connections. A further one replaces the oldest, so that
// idle connections cannot lock clients out.
const maxHandshakes = 512

// serve handles a connection in the background.
func (in *inbound) serve(socket *net.TCPConn) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.backend != "" && !in.backendListens() { // to a client, a reset at this point is a refusal, after which it can wait or retry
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
	if in.isPod || in.hasNetwork { // see admitToPod; a network checks before it passes a connection on
		return true
	}
	address, _ := netip.ParseAddrPort(in.backend) // the host wrote it
	return in.listensAt(address)
}

func (in *inbound) listensAt(address netip.AddrPort) bool {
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
		if c.port, err = tunnel.Requested(hello.SupportedProtos); err != nil {
			return nil, err
		}
		cfg.Certificates, cfg.NextProtos = []tls.Certificate{own.TLS}, hello.SupportedProtos
		if in.http1 && slices.Contains(cfg.NextProtos, "http/1.1") { // a client such as curl prefers HTTP/2
			cfg.NextProtos = []string{"http/1.1"}
		}
		cfg.VerifyConnection = func(cs tls.ConnectionState) error {
			if err := own.VerifyCaller(cs.PeerCertificates, time.Now()); err != nil {
				return err
			}
			peer, err := identity.PeerOf(cs)
			if err != nil {
				return err
			}
			c.client = peer
			if !in.allowsCaller(peer.Caller()) {
				in.p.awaitService(ctx, in.service)
			}
			c.limited = c.port == 0 && in.isLimited(peer.Caller())
			stopWatching = in.revoked.OnRevoke(peer, func() { splice.Reset(socket) })
			if slices.ContainsFunc(peer.RevocableIDs(), in.revoked.Contains) || !in.allows(c) {
				result = "denied"
				return fmt.Errorf("%s is revoked, or not an allowed caller", peer.Caller())
			}
			// The backend is connected during the handshake, because a client can retry any request after that fails.
			if c.backend, err = in.connect(ctx, c.port); err != nil {
				result = "unreachable"
				return fmt.Errorf("the instance is not listening: %w", err)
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
	switch {
	case c.client.ID.Role == identity.Prober:
		go func() {
			defer closed()
			serveProbes(conn, c.backend)
		}()
	case c.limited:
		go func() {
			defer closed()
			in.serveLimited(conn, c.backend, c.client.Caller())
		}()
	default:
		splice.Start(conn, c.backend, closed)
	}
}

// connect connects to the port that a client has asked for.
func (in *inbound) connect(ctx context.Context, port int) (net.Conn, error) {
	if port != 0 {
		return in.dialFurtherPort(ctx, port)
	}
	return in.dial(ctx, 0)
}

// dialPod implements dial for a pod, which has only its main port.
func (in *inbound) dialPod(ctx context.Context, _ int) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", in.backend)
}

// dialLoopback implements dial for an instance that listens on the machine's loopback addresses.
func (in *inbound) dialLoopback(ctx context.Context, port int) (net.Conn, error) {
	address, _ := netip.ParseAddrPort(in.backend) // without a main port, the dial fails
	if port != 0 {
		if !slices.Contains(in.further.Ports, uint32(port)) {
			return nil, errors.New("it has no network of its own, so a port that it has not declared may be another program's")
		}
		address = netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 0, 1}), uint16(port))
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address.String())
	if err == nil && !in.listensAt(address) {
		conn.Close()
		return nil, errors.New("another user has its port")
	}
	return conn, err
}

// lingerAndClose gives a client a moment to read the alert that ended its handshake. Closing a socket with
// unread data sends a reset, and the client could then not know that its request was not processed.
func lingerAndClose(socket *net.TCPConn) {
	if socket.CloseWrite() == nil && socket.SetReadDeadline(time.Now().Add(time.Second)) == nil {
		_, _ = io.CopyN(io.Discard, socket, 1<<20)
	}
	socket.Close()
}

// allows reports whether a connection's client may use its port.
func (in *inbound) allows(c *inboundConn) bool {
	switch caller := c.client.Caller(); {
	case !in.allowsCaller(caller):
		return false
	case !c.limited && in.isLimited(caller): // nothing would check its requests
		return false
	case c.port == 0:
		return true
	}
	e, _ := in.p.describe(in.service)
	return in.further.allows(c.client, c.port, e.Callers)
}

// allowsCaller reports whether a client may call the instance. An agent's own certificate names no workload, so it is
// accepted if the policy lists any of them. That agent's proxy refuses the others.
func (in *inbound) allowsCaller(client authz.Caller) bool {
	e, known := in.p.describe(in.service)
	switch role := identity.Role(client.Role); {
	case isPlatform(client):
		return true
	case role == identity.Host, role == identity.Relay: // they may see every service, but have no reason to call one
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
		if !in.allows(c) {
			splice.Reset(socket)
			splice.Reset(c.backend)
		}
	}
}
