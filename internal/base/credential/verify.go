package credential

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Backdate is subtracted from a new certificate's start time, to tolerate clock skew.
const Backdate = 5 * time.Minute

var (
	// ErrUntrusted reports a certificate from an untrusted CA or another trust domain.
	ErrUntrusted = errors.New("signed by a different CA")
	// ErrWrongRole reports a valid certificate for an identity other than the expected one.
	ErrWrongRole = errors.New("wrong identity")
)

// ClientTLS returns a configuration that accepts servers with one of the roles. It presents the
// store's current certificate even after expiry, so that the certificate can still be renewed.
func ClientTLS(s Source, now func() time.Time, roles ...string) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		Time:               now,
		InsecureSkipVerify: true, // VerifyConnection checks the SPIFFE ID instead of the host name
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			c, err := s.Current()
			if err != nil {
				return nil, err
			}
			return &c.TLS, nil
		},
		VerifyConnection: func(cs tls.ConnectionState) error {
			c, err := s.Current()
			if err != nil {
				return err
			}
			if err := c.Verifier(now()).VerifyServer(cs.PeerCertificates, roles...); err != nil {
				return err
			}
			serverVersionsOf(s).observe(CAVersion(cs.PeerCertificates[0]))
			return nil
		},
	}
}

// WithLeafCheck makes a client also call check on the certificate of each server that cfg has verified.
func WithLeafCheck(cfg *tls.Config, check func(leaf *x509.Certificate) error) *tls.Config {
	verify := cfg.VerifyConnection
	cfg.VerifyConnection = func(cs tls.ConnectionState) error {
		if err := verify(cs); err != nil {
			return err
		}
		return check(cs.PeerCertificates[0])
	}
	return cfg
}

// Verifier verifies the certificate chains of peers.
type Verifier struct {
	TrustDomain string // empty accepts any
	Roots       []*x509.Certificate
	Now         time.Time
}

// VerifyServer checks that chain is trusted, and that its leaf is unexpired and has one of roles.
func (v Verifier) VerifyServer(chain []*x509.Certificate, roles ...string) error {
	if err := v.VerifyChain(chain); err != nil {
		return err
	}
	leaf := chain[0]
	if !slices.Contains(roles, subjectOf(leaf).role) {
		return fmt.Errorf("%w: expected a server with role %s, got %s", ErrWrongRole, strings.Join(roles, " or "), leaf.URIs[0])
	}
	if v.Now.After(leaf.NotAfter) {
		return &ClockError{leaf, v.Now}
	}
	return nil
}

// VerifyChain checks that a trusted CA issued the chain's SPIFFE leaf. The caller checks the leaf's
// validity period, so that expiry or a wrong clock is not mistaken for an untrusted CA.
func (v Verifier) VerifyChain(chain []*x509.Certificate) error {
	if len(chain) == 0 {
		return errors.New("the peer presented no certificate")
	}
	leaf := chain[0]
	canSign := leaf.IsCA || leaf.KeyUsage&(x509.KeyUsageCertSign|x509.KeyUsageCRLSign) != 0
	if s := subjectOf(leaf); canSign || s.role == "" || s.name == "" {
		return fmt.Errorf("%q is not a leaf certificate for spiffe://<trust domain>/<role>/<name>", leaf.Subject)
	}
	id := leaf.URIs[0]
	if v.TrustDomain != "" && id.Host != v.TrustDomain {
		return fmt.Errorf("the certificate of %s is %w: expected trust domain %q", id, ErrUntrusted, v.TrustDomain)
	}
	at := v.Now
	if at.Before(leaf.NotBefore) {
		at = leaf.NotBefore
	}
	if at.After(leaf.NotAfter) {
		at = leaf.NotAfter
	}
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	_, err := leaf.Verify(x509.VerifyOptions{
		Roots: newRootPool(v.Roots), Intermediates: intermediates, CurrentTime: at,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return fmt.Errorf("the certificate of %s is %w", id, ErrUntrusted)
	}
	if err != nil {
		return fmt.Errorf("cannot verify the certificate of %s: %w", id, err)
	}
	return nil
}

// newRootPool ignores the roots' path length limits, so that any root can sign its successor.
func newRootPool(roots []*x509.Certificate) *x509.CertPool {
	p := x509.NewCertPool()
	for _, root := range roots {
		unlimited := *root
		unlimited.MaxPathLen, unlimited.MaxPathLenZero = -1, false
		p.AddCert(&unlimited)
	}
	return p
}

type spiffeSubject struct{ role, name string }

// subjectOf returns the role and name in c's SPIFFE ID, or zero unless that ID is c's only URI.
func subjectOf(c *x509.Certificate) (s spiffeSubject) {
	if len(c.URIs) == 1 && c.URIs[0].Scheme == "spiffe" && c.URIs[0].Host != "" {
		s.role, s.name, _ = strings.Cut(strings.TrimPrefix(c.URIs[0].Path, "/"), "/")
	}
	return s
}

// ClockError reports that a SPIFFE certificate has expired or is not yet valid at the local time.
type ClockError struct {
	Cert *x509.Certificate
	Now  time.Time
}

func (e *ClockError) Error() string {
	id, offset := e.Cert.URIs[0], e.Now.Sub(e.Cert.NotBefore.Add(Backdate))
	if e.Now.Before(e.Cert.NotBefore) {
		return fmt.Sprintf("the certificate of %s is not yet valid: this machine's clock is %s behind "+
			"the certificate's issue time; either this clock is behind, or the control plane's was ahead", id, FormatAge(-offset))
	}
	return fmt.Sprintf("the certificate of %s expired %s ago: this machine's clock is %s ahead of "+
		"the certificate's issue time; check this clock and the control plane's, and if both are correct, renew the certificate or join again",
		id, FormatAge(e.Now.Sub(e.Cert.NotAfter)), FormatAge(offset))
}

// FormatAge formats d as rounded days, hours, minutes or seconds, as in "3 days". It uses the largest
// unit that fits into d at least twice.
func FormatAge(d time.Duration) string {
	for _, u := range []struct {
		unit time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "hours"}, {time.Minute, "minutes"}} {
		if d >= 2*u.unit {
			return fmt.Sprintf("%d %s", int64((d+u.unit/2)/u.unit), u.name)
		}
	}
	return fmt.Sprintf("%d seconds", int64(d/time.Second))
}
