package crossregion

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

var errUnknownPeer = errors.New("the certificate does not belong to a gateway of exactly one peer region")

// trust holds each peer's trust domain and CA certificates, by region. They are never pooled, so one
// peer's CA cannot issue another region's identities. It is immutable.
type trust map[string]peerTrust

type peerTrust struct {
	credential.Verifier
	revoked []string // as ROLE/NAME
}

// parseTrust omits the peers that cannot be verified, and returns the reasons.
func parseTrust(peers map[string]federation.Peer) (t trust, err error) {
	t = trust{}
	for region, p := range peers {
		roots, parseErr := credential.ParseCerts(p.Bundle)
		switch {
		case parseErr != nil:
			err = errors.Join(err, fmt.Errorf("region %s: %w", region, parseErr))
		case p.TrustDomain == "": // the verifier would accept any
			err = errors.Join(err, fmt.Errorf("region %s has no trust domain", region))
		default:
			t[region] = peerTrust{credential.Verifier{TrustDomain: p.TrustDomain, Roots: roots}, p.Revoked}
		}
	}
	return t, err
}

// verify checks that chain belongs to a gateway of region.
func (t trust) verify(region string, chain []*x509.Certificate) error {
	v, ok := t[region]
	if !ok {
		return errUnknownPeer
	}
	v.Now = time.Now()
	if err := v.VerifyServer(chain, "gateway"); err != nil {
		return err
	}
	if slices.Contains(v.revoked, strings.TrimPrefix(chain[0].URIs[0].Path, "/")) {
		return credential.ErrRevoked
	}
	if v.Now.Before(chain[0].NotBefore) {
		return &credential.ClockError{Cert: chain[0], Now: v.Now}
	}
	return nil
}

// identify returns the region to whose gateways chain belongs.
func (t trust) identify(chain []*x509.Certificate) (string, error) {
	var matches []string
	for region := range t {
		if t.verify(region, chain) == nil {
			matches = append(matches, region)
		}
	}
	if len(matches) != 1 {
		return "", errUnknownPeer
	}
	return matches[0], nil
}

func (r *Regions) certificate() (*tls.Certificate, error) {
	c, err := r.cfg.Credential.Current()
	if err != nil {
		return nil, err
	}
	return &c.TLS, nil
}

// ServerTLS returns the configuration of the peer listener, which accepts only the gateways of peers.
func (r *Regions) ServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{"h2", "http/1.1"},
		SessionTicketsDisabled: true, // a resumed session would keep an old certificate
		ClientAuth:             tls.RequireAnyClientCert,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return r.certificate() },
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := r.state.Load().trust.identify(cs.PeerCertificates)
			return err
		},
	}
}

// handshaker secures connections to the gateways of peers. It implements upstream.Handshaker.
type handshaker struct{ regions *Regions }

func (h handshaker) Handshake(ctx context.Context, socket net.Conn, region, protocol string) (*tls.Conn, func(), error) {
	conn := tls.Client(socket, &tls.Config{
		MinVersion:           tls.VersionTLS13,
		NextProtos:           strings.Fields(protocol),
		InsecureSkipVerify:   true, // VerifyConnection checks the SPIFFE ID instead of the host name
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return h.regions.certificate() },
		VerifyConnection: func(cs tls.ConnectionState) error {
			return h.regions.state.Load().trust.verify(region, cs.PeerCertificates)
		},
	})
	return conn, func() {}, conn.HandshakeContext(ctx)
}
