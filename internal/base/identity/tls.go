package identity

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

// ServerOptions configures [Keystore.ServerTLS]. All fields are optional.
type ServerOptions struct {
	// Revoked closes the open connections of identities as they are revoked. New handshakes still
	// succeed, so that rpcauth can report the reason to the peer.
	Revoked *RevocationList
	// NextProtos lists ALPN protocols in order of preference. The default is h2 and http/1.1.
	NextProtos []string
	// ThirdParty means that the clients of a gRPC server may never load a renewed certificate.
	// [Keystore.OldRootClients] lists them.
	ThirdParty bool
}

// ClientTLS returns a configuration that accepts servers with one of the expected roles. If the
// server rejects the client's certificate, the first read fails, not the handshake.
func (k *Keystore) ClientTLS(expect ...Role) *tls.Config {
	roles := make([]string, len(expect))
	for i, role := range expect {
		roles[i] = string(role)
	}
	cfg := credential.ClientTLS(k, k.now, roles...)
	cfg.ClientSessionCache = &k.sessions
	return withValidLeaf(cfg)
}

// withValidLeaf makes a client also reject a certificate that has an unknown role or invalid name, or is
// not yet valid.
func withValidLeaf(cfg *tls.Config) *tls.Config {
	return credential.WithLeafCheck(cfg, func(leaf *x509.Certificate) error {
		now := cfg.Time()
		_, err := peerOfCert(leaf, now)
		if err == nil && now.Before(leaf.NotBefore) {
			return &credential.ClockError{Cert: leaf, Now: now}
		}
		return err
	})
}

// ServerTLS returns a configuration that accepts clients with a trusted certificate, even if it has
// expired or is not yet valid, and clients with none. Package rpcauth authorizes their calls. A renewed
// server certificate takes effect at the next handshake.
func (k *Keystore) ServerTLS(opt ServerOptions) *tls.Config {
	protos := opt.NextProtos
	if len(protos) == 0 {
		protos = []string{"h2", "http/1.1"}
	}
	return k.withVersionedTickets(&tls.Config{
		MinVersion: tls.VersionTLS13,
		Time:       k.now,
		NextProtos: protos,
		// Verified below, because standard verification rejects expired certificates.
		ClientAuth: tls.RequestClientCert,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			m, err := k.Current()
			if err != nil {
				return nil, err
			}
			return &m.TLS, nil
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			if len(cs.PeerCertificates) == 0 {
				return nil
			}
			c, err := k.Current()
			if err != nil {
				return err
			}
			if err := c.Verifier(k.now()).VerifyChain(cs.PeerCertificates); err != nil {
				return err
			}
			_, err = peerOfCert(cs.PeerCertificates[0], k.now())
			return err
		},
	})
}

// withVersionedTickets makes a server resume only sessions in which both certificates had its current
// CA version. A resumed session keeps its certificates, so the client would not notice a rotation, and
// the server would not notice the client's renewal.
func (k *Keystore) withVersionedTickets(cfg *tls.Config) *tls.Config {
	ownVersion := func() uint64 {
		c, err := k.Current()
		if err != nil {
			return 0
		}
		return credential.CAVersion(c.Leaf)
	}
	label := func(version uint64) []byte { return fmt.Appendf(nil, "fairlead CA version %d", version) }
	cfg.WrapSession = func(cs tls.ConnectionState, s *tls.SessionState) ([]byte, error) {
		version := ownVersion()
		if len(cs.PeerCertificates) > 0 {
			version = min(version, credential.CAVersion(cs.PeerCertificates[0]))
		}
		s.Extra = [][]byte{label(version)}
		return cfg.EncryptTicket(cs, s)
	}
	cfg.UnwrapSession = func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
		s, err := cfg.DecryptTicket(ticket, cs)
		if s == nil || len(s.Extra) != 1 || !bytes.Equal(s.Extra[0], label(ownVersion())) {
			return nil, err
		}
		return s, nil
	}
	return cfg
}

// bootstrapTLS returns the client configuration for joining. It presents no certificate, and trusts
// the CA whose fingerprint is in the token.
func bootstrapTLS(tok Token, now func() time.Time) *tls.Config {
	return withValidLeaf(&tls.Config{
		MinVersion:         tls.VersionTLS13,
		Time:               now,
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			for _, c := range cs.PeerCertificates {
				if !c.IsCA || tok.CAFingerprint == "" || !strings.HasPrefix(credential.Fingerprint(c), tok.CAFingerprint) {
					continue
				}
				v := credential.Verifier{Roots: []*x509.Certificate{c}, Now: now()}
				return v.VerifyServer(cs.PeerCertificates, string(Control))
			}
			return fmt.Errorf("the server's certificate is %w than the join token specifies: the address is wrong, or the token belongs to another cluster",
				credential.ErrUntrusted)
		},
	})
}

// sessionCache is a TLS client session cache that can be cleared.
type sessionCache struct {
	mu    sync.Mutex
	cache tls.ClientSessionCache // nil until used
}

func (s *sessionCache) getOrCreateLRU() tls.ClientSessionCache {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cache == nil {
		s.cache = tls.NewLRUClientSessionCache(64)
	}
	return s.cache
}

func (s *sessionCache) Get(key string) (*tls.ClientSessionState, bool) {
	return s.getOrCreateLRU().Get(key)
}

func (s *sessionCache) Put(key string, cs *tls.ClientSessionState) { s.getOrCreateLRU().Put(key, cs) }

func (s *sessionCache) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache = nil
}

// ServiceClient secures connections to the instances of services that use mutual TLS.
type ServiceClient struct {
	Credential credential.Source
	Revoked    *RevocationList // may be nil
}

// Handshake establishes TLS on socket with an instance of service, and offers an ALPN protocol, if any. If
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
	cfg.NextProtos = strings.Fields(protocol)
	conn := tls.Client(socket, cfg)
	if err := conn.HandshakeContext(ctx); err != nil {
		release()
		return nil, nil, err
	}
	return conn, release, nil
}
