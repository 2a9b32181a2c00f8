// Package credential encodes, stores, verifies and renews X.509 SPIFFE credentials. The public
// resolver imports it, so it must stay portable and add no dependencies. Package identity builds
// the certificate authority, join tokens and revocation on top of it.
package credential

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

var (
	// ErrNotFound reports that no credential has been stored yet.
	ErrNotFound = errors.New("no identity found")
	// ErrInvalid reports a credential whose parts are corrupt or do not belong together.
	ErrInvalid = errors.New("invalid credential")

	errMismatch = fmt.Errorf("%w: mismatched files", ErrInvalid)
)

// Credential is a validated key, certificate and CA bundle. It may be expired. It is immutable.
type Credential struct {
	Key    Key
	Leaf   *x509.Certificate
	Bundle []*x509.Certificate // trusted certificate authorities
	TLS    tls.Certificate

	files Files // the PEM data from which it was parsed
}

// ID returns the SPIFFE ID, such as spiffe://fairlead/caller/batch.
func (c *Credential) ID() string { return c.Leaf.URIs[0].String() }

// Current returns c, which makes it a [Source].
func (c *Credential) Current() (*Credential, error) { return c, nil }

// RenewAt returns the time at which one third of the certificate's lifetime has passed.
func (c *Credential) RenewAt() time.Time {
	return c.Leaf.NotBefore.Add(c.Leaf.NotAfter.Sub(c.Leaf.NotBefore) / 3)
}

// ValidAt reports whether now is within the certificate's validity period.
func (c *Credential) ValidAt(now time.Time) bool {
	return !now.Before(c.Leaf.NotBefore) && !now.After(c.Leaf.NotAfter)
}

// UntilRenewal returns the time from now until renewal is due, or zero if it is. A certificate that is
// not yet valid is due, because the clock of its issuer may have been ahead.
func (c *Credential) UntilRenewal(now time.Time) time.Duration {
	if !c.ValidAt(now) {
		return 0
	}
	return max(c.RenewAt().Sub(now), 0)
}

// PeerClock returns the time by which the holder of c judges whether the certificate of a peer in the data plane has
// expired. It stops when c is due for renewal, and so for as long as the control plane is down, because peers
// cannot renew theirs either. All that had c's lifetime and were renewed on time are then still valid.
func (c *Credential) PeerClock(now time.Time) time.Time {
	if due := c.RenewAt(); now.After(due) {
		return due
	}
	return now
}

// VerifyCaller checks that the chain of a service's client is trusted, and that its leaf is valid at now or has
// only expired since [Credential.PeerClock] stopped.
func (c *Credential) VerifyCaller(chain []*x509.Certificate, now time.Time) error {
	if err := c.Verifier(now).VerifyChain(chain); err != nil {
		return err
	}
	if leaf := chain[0]; now.Before(leaf.NotBefore) || c.PeerClock(now).After(leaf.NotAfter) {
		return &ClockError{Cert: leaf, Now: now}
	}
	return nil
}

// Verifier returns a verifier for peers in the credential's trust domain.
func (c *Credential) Verifier(now time.Time) Verifier {
	return Verifier{TrustDomain: c.Leaf.URIs[0].Host, Roots: c.Bundle, Now: now}
}

// bundleSeparator precedes the CA bundle in a file that also has intermediate certificates.
const bundleSeparator = "Trusted roots:\n"

// Combine encodes a certificate chain and a CA bundle as one file, for [FileNames] without a Bundle.
func Combine(chain, bundle []*x509.Certificate) []byte {
	content := EncodeCerts(chain...)
	if len(chain) > 1 {
		content = append(content, bundleSeparator...)
	}
	return append(content, EncodeCerts(bundle...)...)
}

// Parse decodes and validates the contents of a credential's files. Errors wrap ErrInvalid.
func (n FileNames) Parse(f Files) (*Credential, error) {
	key, err := ParseKey(f.Key)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrInvalid, n.Key, err)
	}
	chainPEM, bundlePEM, separated := bytes.Cut(f.Cert, []byte(bundleSeparator))
	chain, err := ParseCerts(chainPEM)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrInvalid, n.Cert, err)
	}
	c := &Credential{Key: key, Leaf: chain[0], Bundle: chain[1:], files: f}
	if n.Bundle != "" {
		bundlePEM = f.Bundle
	}
	if n.Bundle != "" || separated {
		if c.Bundle, err = ParseCerts(bundlePEM); err != nil {
			return nil, fmt.Errorf("%w: %s: %w", ErrInvalid, cmp.Or(n.Bundle, n.Cert), err)
		}
	}
	if !key.Matches(c.Leaf) {
		return nil, fmt.Errorf("%w: %s was issued for a different key", errMismatch, n.Cert)
	}
	for _, root := range c.Bundle {
		if !root.IsCA { // a leaf among the roots would verify itself
			return nil, fmt.Errorf("%w: %q in the bundle is not a CA", ErrInvalid, root.Subject)
		}
	}
	if err := (Verifier{Roots: c.Bundle, Now: c.Leaf.NotBefore}).VerifyChain(chain); err != nil {
		return nil, fmt.Errorf("%w: %w", errMismatch, err)
	}
	c.TLS = tls.Certificate{PrivateKey: key.Private, Leaf: c.Leaf}
	for _, cert := range chain {
		c.TLS.Certificate = append(c.TLS.Certificate, cert.Raw)
	}
	return c, nil
}
