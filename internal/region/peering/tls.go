package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// ServerName is the TLS server name with which peers connect to the API's port. Such connections must
// reach only [Server].
const ServerName = "peer.fairlead.invalid"

const dialTimeout = 4 * time.Second

// baseTLS returns the settings for both ends of a connection between regions.
func baseTLS(own credential.Source) *tls.Config {
	// The chain includes the roots, because a token has only the fingerprint of one.
	certificate := func() (*tls.Certificate, error) {
		c, err := own.Current()
		if err != nil {
			return nil, err
		}
		cert := c.TLS
		cert.Certificate = slices.Clone(cert.Certificate)
		for _, root := range c.Bundle {
			cert.Certificate = append(cert.Certificate, root.Raw)
		}
		return &cert, nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}, SessionTicketsDisabled: true,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate() },
	}
}

func trustDomainOf(leaf *x509.Certificate) string {
	if len(leaf.URIs) != 1 {
		return ""
	}
	return leaf.URIs[0].Host
}

// verifier checks the certificate chain of another region's control plane.
type verifier func(chain []*x509.Certificate) error

// verifyControl returns an error unless chain is a current control-plane certificate of a trust domain.
func verifyControl(chain []*x509.Certificate, trustDomain string, bundle []byte, revoked []string) error {
	roots, err := credential.ParseCerts(bundle)
	if err != nil || trustDomain == "" {
		return errors.New("the stored CA bundle is corrupt")
	}
	now := time.Now()
	if err := (credential.Verifier{TrustDomain: trustDomain, Roots: roots, Now: now}).VerifyServer(chain, string(identity.Control)); err != nil {
		return err
	}
	id, err := identity.ParseID(chain[0].URIs[0].String())
	switch {
	case err != nil:
		return err
	case now.Before(chain[0].NotBefore):
		return &credential.ClockError{Cert: chain[0], Now: now}
	case slices.Contains(revoked, string(id.Role)+"/"+id.Name):
		return fmt.Errorf("%w: %s", identity.ErrRevoked, id)
	}
	return nil
}

// verify accepts the control plane that created the token.
func (t token) verify(chain []*x509.Certificate) error {
	for _, c := range chain {
		if c.IsCA && credential.Fingerprint(c) == t.CAFingerprint {
			return verifyControl(chain, t.TrustDomain, credential.EncodeCerts(c), nil)
		}
	}
	return fmt.Errorf("the server's certificate is %w than the token specifies", credential.ErrUntrusted)
}

// connection is an authenticated connection to one replica of another region, or the failure to make it.
type connection struct {
	*grpc.ClientConn
	raw     net.Conn
	address string
	chain   []*x509.Certificate
	err     error
}

func (c connection) close() {
	if c.err == nil {
		_, _ = c.Close(), c.raw.Close() // the connection is no longer needed
	}
}

// dialEach connects to all addresses at once, so that an unreachable replica does not delay the others.
// It passes each connection to use, one at a time, until use returns true. Otherwise it returns the
// errors of all addresses.
func dialEach(ctx context.Context, cfg *Config, addresses []string, verify verifier, use func(connection) (done bool, _ error)) error {
	if len(addresses) == 0 {
		return errors.New("no address is known")
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	results := make(chan connection, len(addresses))
	var dialing sync.WaitGroup
	for _, address := range addresses {
		dialing.Go(func() { results <- dial(ctx, cfg, address, verify) })
	}
	defer func() {
		cancel()
		dialing.Wait()
		for len(results) > 0 {
			(<-results).close()
		}
	}()
	var errs []error
	for range addresses {
		c := <-results
		done, err := false, c.err
		if err == nil {
			done, err = use(c)
			c.close()
		}
		if done {
			return err
		}
		errs = append(errs, fmt.Errorf("%s: %w", c.address, err))
	}
	return errors.Join(errs...)
}

func dial(ctx context.Context, cfg *Config, address string, verify verifier) connection {
	c := connection{address: address}
	if c.raw, c.err = cfg.Dial(ctx, "tcp", address); c.err != nil {
		return c
	}
	config := baseTLS(cfg.Credential)
	config.ServerName = ServerName
	config.InsecureSkipVerify = true // VerifyConnection checks the SPIFFE ID instead of the host name
	config.VerifyConnection = func(cs tls.ConnectionState) error { return verify(cs.PeerCertificates) }
	conn := tls.Client(c.raw, config)
	if c.err = conn.HandshakeContext(ctx); c.err == nil {
		c.chain = conn.ConnectionState().PeerCertificates
		// gRPC needs no credentials of its own, because its only connection is already authenticated.
		c.ClientConn, c.err = grpc.NewClient("passthrough:///"+ServerName,
			grpc.WithContextDialer(dialOnce(conn)), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes)))
	}
	if c.err != nil {
		_ = c.raw.Close() // c.err is the cause
	}
	return c
}

func dialOnce(conn net.Conn) func(context.Context, string) (net.Conn, error) {
	unused := make(chan net.Conn, 1)
	unused <- conn
	close(unused)
	return func(context.Context, string) (net.Conn, error) {
		if conn, ok := <-unused; ok {
			return conn, nil
		}
		return nil, net.ErrClosed
	}
}
