package upstream

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
)

// Handshaker establishes mutual TLS with an instance, and verifies that it belongs to service. The
// caller calls release after closing the connection. See identity.ServiceClient.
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

// secure performs the handshake on c's socket, and closes the socket if that fails.
func (m *MTLS) secure(ctx context.Context, c *conn) (err error) {
	if m.Handshaker == nil {
		err = errors.New("the gateway has no certificate")
	} else {
		c.Conn, c.releaseTLS, err = m.Handshaker.Handshake(ctx, c.socket, m.Service, alpn(c.http2))
	}
	if err != nil {
		c.socket.Close()
		return &HandshakeError{err}
	}
	return nil
}

func alpn(http2 bool) string {
	if http2 {
		return "h2"
	}
	return "http/1.1"
}
