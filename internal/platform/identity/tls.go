package identity

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/credential"
)

// ServerOptions of [Keystore.ServerTLS]. The zero value is good.
type ServerOptions struct {
	// Revoked are identities whose open connections end; they may shake hands,
	// and a guard tells them why they get no further. Nil is nobody.
	Revoked *Refusals
	// NextProtos in order of preference; h2 and http/1.1 when empty.
	NextProtos []string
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
	cfg.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		c, err := k.Current()
		if err != nil {
			return nil, err
		}
		// Fail here, because the server could not report why it rejects the certificate.
		return &c.TLS, checkLeaf(c.Leaf, k.now())
	}
	return withLeafCheck(cfg)
}

// withLeafCheck extends cfg.VerifyConnection with checkLeaf.
func withLeafCheck(cfg *tls.Config) *tls.Config {
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := verify(cs); err != nil || len(cs.PeerCertificates) == 0 {
			return err
		}
		return checkLeaf(cs.PeerCertificates[0], cfg.Time())
	}
	return cfg
}

// checkLeaf rejects a certificate that has an unknown role or invalid name, or is not yet valid.
func checkLeaf(leaf *x509.Certificate, now time.Time) error {
	_, err := peerOfCert(leaf, now)
	if err == nil && now.Before(leaf.NotBefore) {
		return &credential.ClockError{Cert: leaf, Now: now}
	}
	return err
}

// ServerTLS asks for a client certificate and lets through: a true identity,
// an expired one (marked so, see [Peer]), and nobody. It lets nobody do
// anything: that is package rpcauth's. A renewed or reissued certificate is used from
// the next handshake on.
func (k *Keystore) ServerTLS(opt ServerOptions) *tls.Config {
	protos := opt.NextProtos
	if len(protos) == 0 {
		protos = []string{"h2", "http/1.1"}
	}
	return withLeafCheck(&tls.Config{
		MinVersion: tls.VersionTLS13,
		Time:       k.now,
		NextProtos: protos,
		// Verified below: the standard check refuses what is expired.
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
			return c.Verifier(k.now()).VerifyChain(cs.PeerCertificates)
		},
	})
}

// bootstrapTLS dials control without a certificate of one's own, and takes it
// for true when its chain ends in the authority whose fingerprint the token
// carries.
func bootstrapTLS(tok Token, now func() time.Time) *tls.Config {
	return withLeafCheck(&tls.Config{
		MinVersion:         tls.VersionTLS13,
		Time:               now,
		InsecureSkipVerify: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			for _, c := range cs.PeerCertificates {
				if !c.IsCA || tok.Authority == "" || !strings.HasPrefix(credential.Fingerprint(c), tok.Authority) {
					continue
				}
				v := credential.Verifier{Roots: []*x509.Certificate{c}, Now: now()}
				return v.VerifyServer(cs.PeerCertificates, string(Control))
			}
			return fmt.Errorf("the server's certificate is %w than the one that the token names: the address is wrong, or the token is of another installation", credential.ErrForeign)
		},
	})
}

// sessions is a client's cache of TLS sessions that can forget them all.
type sessions struct {
	mu    sync.Mutex
	cache tls.ClientSessionCache // nil until used
}

func (s *sessions) lru() tls.ClientSessionCache {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cache == nil {
		s.cache = tls.NewLRUClientSessionCache(64)
	}
	return s.cache
}

func (s *sessions) Get(key string) (*tls.ClientSessionState, bool) { return s.lru().Get(key) }

func (s *sessions) Put(key string, cs *tls.ClientSessionState) { s.lru().Put(key, cs) }

func (s *sessions) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cache = nil
}
