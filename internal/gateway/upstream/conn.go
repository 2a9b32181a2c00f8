package upstream

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/base/tcpio"
)

// ErrNoHTTP2 means that the instance accepted a connection but closed it during the HTTP/2 handshake.
var ErrNoHTTP2 = errors.New("the HTTP/2 handshake failed")

var http2Transport = newTransport()

var gatewayTransport = func() *http.Transport {
	t := newTransport()
	t.HTTP2.SendPingTimeout, t.HTTP2.PingTimeout = 400*time.Millisecond, 1600*time.Millisecond
	t.ExpectContinueTimeout = time.Minute // a gateway always answers, and pings detect its loss
	return t
}()

const (
	maxResponseHeader = 256 << 10 // bytes
	// fatalResponseHeader is the size at which net/http closes an HTTP/2 connection, with all of its requests.
	fatalResponseHeader = 2 << 20
)

// connKey is the context key under which a transport finds the socket for its new connection.
type connKey struct{}

func newTransport() *http.Transport {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	return &http.Transport{
		Protocols:              &protocols,
		DisableCompression:     true,
		ExpectContinueTimeout:  continueTimeout,
		MaxResponseHeaderBytes: fatalResponseHeader,
		// There are no pings, because gRPC servers disconnect clients that send them often.
		HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 512 << 10, WriteByteTimeout: time.Minute},
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return ctx.Value(connKey{}).(net.Conn), nil
		},
	}
}

// conn is a connection to an instance. It observes what is read and written.
type conn struct {
	net.Conn // socket, or TLS over it
	socket   *tcpio.Conn
	pool     *Pool
	http2    bool
	client   *http.ClientConn // nil for HTTP/1.1

	// These are for HTTP/1.1. The functions are made once, so that a request allocates none.
	in          *bufio.Reader
	out         []byte        // space for a request's head
	interrupt   func()        // makes reads and writes fail, and then signals interrupted
	interrupted chan struct{} // capacity 1
	quiet       func() bool   // reports whether the instance has neither closed the idle connection nor written to it

	silenceLimit time.Duration // the socket's; see [balance.SilenceLimit]

	mtls       *MTLS                          // nil unless the connection uses mutual TLS
	releaseTLS func()                         // set with mtls
	rejection  atomic.Pointer[HandshakeError] // set if the instance rejected the gateway's certificate

	// Guarded by pool.mu.
	streams  int
	lastUsed time.Time

	sent, received atomic.Int64 // bytes
	readFailed     atomic.Bool

	settleOnce, closeOnce sync.Once
	settled               chan struct{} // closed once the server's HTTP/2 settings apply
	closed                chan struct{}
}

func dialConn(ctx context.Context, p *Pool, http2 bool) (*conn, error) {
	tcp, err := p.connect(ctx)
	if err != nil && p.mtls.Load() != nil {
		return nil, resetAsRefusal(err)
	} else if err != nil {
		return nil, err
	}
	c := &conn{
		socket: tcpio.Wrap(tcp.(*net.TCPConn)), mtls: p.mtls.Load(),
		pool: p, http2: http2, settled: make(chan struct{}), closed: make(chan struct{}),
	}
	if http2 {
		remote.SetUserTimeout(c.socket.TCPConn)
	}
	if c.mtls != nil {
		c.Conn, c.releaseTLS, err = c.mtls.secure(ctx, c.socket, alpn(http2))
	} else {
		c.Conn, err = p.origin.secure(ctx, c.socket, http2)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// handshake starts HTTP/2 on the socket, and waits for the server's stream limit.
func (c *conn) handshake(ctx context.Context) (err error) {
	transport := http2Transport
	if c.pool.toGateway {
		transport = gatewayTransport
	}
	c.client, err = transport.NewClientConn(context.WithValue(ctx, connKey{}, tcpio.Batch(c)), "http", c.pool.address)
	if err != nil {
		return err
	}
	select {
	case <-c.settled:
		return nil
	case <-c.closed:
		if rejection := c.rejection.Load(); rejection != nil {
			return rejection
		}
		return ErrNoHTTP2
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *conn) Read(b []byte) (int, error) {
	if c.http2 && c.received.Load() > 0 { // net/http has processed the first read
		c.settleOnce.Do(func() { close(c.settled) })
	}
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.received.Add(int64(n))
		c.pool.bytes.Add(uint64(n))
		if !c.http2 { // see http2Body
			c.pool.reads.Add(1)
		}
	}
	if err != nil {
		c.readFailed.Store(true)
		if c.mtls != nil && c.received.Load() == 0 && credential.IsRejection(err) {
			c.rejection.Store(&HandshakeError{err})
		}
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.sent.Add(int64(n))
	c.pool.bytes.Add(uint64(n))
	return n, err
}

// CloseWrite half-closes the connection.
func (c *conn) CloseWrite() error {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		return errors.Join(secure.CloseWrite(), c.socket.CloseWrite())
	}
	return c.socket.CloseWrite()
}

// Close is idempotent and safe for concurrent use.
func (c *conn) Close() (err error) {
	c.closeOnce.Do(func() {
		err = c.socket.Close() // closing the TLS layer could block
		close(c.closed)
		if c.releaseTLS != nil {
			c.releaseTLS()
		}
		c.pool.forget(c)
	})
	return err
}

func (c *conn) prepareHTTP1() error {
	raw, err := c.socket.SyscallConn()
	if err != nil {
		return err
	}
	c.in = bufio.NewReader(c)
	c.interrupted = make(chan struct{}, 1)
	c.interrupt = func() {
		_ = c.socket.SetDeadline(longAgo) // it fails only if the socket is closed
		c.interrupted <- struct{}{}
	}
	var peekErr syscall.Errno
	peek := func(fd uintptr) {
		var b [1]byte
		_, peekErr = tcpio.Receive(fd, b[:], syscall.MSG_PEEK)
	}
	c.quiet = func() bool { return raw.Control(peek) == nil && peekErr == syscall.EAGAIN }
	return nil
}

// Handshaker establishes mutual TLS with an instance, and verifies that it belongs to service. The
// protocol, for ALPN, may be empty. The caller calls release after closing the connection. See identity.ServiceClient.
type Handshaker interface {
	Handshake(ctx context.Context, socket net.Conn, service, protocol string) (_ *tls.Conn, release func(), _ error)
}

// MTLS holds the mutual TLS settings for one service's instances.
type MTLS struct {
	Service    string
	Handshaker Handshaker // if nil, every connection fails
}

// HandshakeError means that mutual TLS could not be established. The instance processed no request.
type HandshakeError struct{ Err error }

func (e *HandshakeError) Error() string { return "mTLS handshake failed: " + e.Err.Error() }

// Unwrap returns e.Err.
func (e *HandshakeError) Unwrap() error { return e.Err }

// SetMTLS makes later requests use mutual TLS, or stop using it if m is nil. Connections that were
// opened with a different pointer are not used again.
func (p *Pool) SetMTLS(m *MTLS) { p.mtls.Store(m) }

// secure performs the handshake on socket, and closes it if that fails.
func (m *MTLS) secure(ctx context.Context, socket net.Conn, protocol string) (c net.Conn, release func(), err error) {
	if m.Handshaker == nil {
		err = errors.New("the caller has no certificate")
	} else {
		c, release, err = m.Handshaker.Handshake(ctx, socket, m.Service, protocol)
	}
	if err != nil {
		socket.Close()
		if err = resetAsRefusal(err); errors.Is(err, syscall.ECONNREFUSED) {
			return nil, nil, err
		}
		return nil, nil, &HandshakeError{err}
	}
	return c, release, nil
}

// resetAsRefusal converts the reset with which an agent ends a new connection if its instance is not listening.
// The reset may arrive during the handshake, or before the dial has returned.
func resetAsRefusal(err error) error {
	if errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) {
		return fmt.Errorf("%w: %w", syscall.ECONNREFUSED, err)
	}
	return err
}

func alpn(http2 bool) string {
	if http2 {
		return "h2"
	}
	return "http/1.1"
}

// origin is an instance whose address is a URL, such as a third party's API.
type origin struct {
	url   *url.URL
	roots *x509.CertPool // nil means the system's
}

// parseAddress returns the HOST:PORT to dial. The origin is nil unless address is an HTTP(S) URL.
func parseAddress(address string) (string, *origin) {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return address, nil
	}
	port := "80"
	if u.Scheme == "https" {
		port = "443"
	}
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port)), &origin{url: u}
}

// secure performs a TLS handshake if o is an https URL, and closes socket if that fails. o may be nil.
func (o *origin) secure(ctx context.Context, socket net.Conn, http2 bool) (net.Conn, error) {
	if o == nil || o.url.Scheme != "https" {
		return socket, nil
	}
	c := tls.Client(socket, &tls.Config{ServerName: o.url.Hostname(), RootCAs: o.roots, NextProtos: []string{alpn(http2)}})
	if err := c.HandshakeContext(ctx); err != nil {
		socket.Close()
		return nil, err
	}
	return c, nil
}

// resolve returns u with the origin's scheme, host and path prefix. Dot segments, even escaped ones,
// cannot leave the prefix.
func (o *origin) resolve(u url.URL) *url.URL {
	u.Scheme, u.Host = o.url.Scheme, o.url.Host
	if prefix := strings.TrimSuffix(o.url.Path, "/"); prefix != "" {
		if strings.Contains(u.Path, "/..") || !strings.HasPrefix(u.Path, "/") {
			u.Path, u.RawPath = path.Clean("/"+u.Path), ""
		}
		u.RawPath = strings.TrimSuffix(o.url.EscapedPath(), "/") + u.EscapedPath()
		u.Path, u.Opaque = prefix+u.Path, ""
	}
	return &u
}
