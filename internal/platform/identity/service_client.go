package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// ServiceClient secures connections to the instances of services that use mutual TLS.
type ServiceClient struct {
	Credential credential.Source
	Revoked    *RevocationList // may be nil
}

// Handshake establishes TLS on socket with an instance of service, and offers one ALPN protocol. If
// the instance's identity is revoked later, socket is closed. The caller must call release once it has
// closed the connection, unless Handshake fails.
func (c ServiceClient) Handshake(ctx context.Context, socket net.Conn, service, protocol string) (_ *tls.Conn, release func(), err error) {
	release = func() {}
	cfg := credential.ServiceTLS(c.Credential, service, func(leaf *x509.Certificate) error {
		p, err := peerOfCert(leaf, time.Now())
		if err != nil {
			return err
		}
		release = c.Revoked.OnRevoke(p, func() { _ = socket.Close() })
		for _, id := range p.RevocableIDs() {
			if c.Revoked.Contains(id) {
				return fmt.Errorf("%w: %s", ErrRevoked, id)
			}
		}
		return nil
	})
	cfg.NextProtos = []string{protocol}
	conn := tls.Client(socket, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		release()
		return nil, nil, err
	}
	return conn, release, nil
}
