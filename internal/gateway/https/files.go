package https

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"
)

// KeyPair names the PEM files of a certificate chain and its private key.
type KeyPair struct{ CertFile, KeyFile string }

// toleratedFailures is how many consecutive reloads may fail before the error is reported. The two
// files of a pair are rarely replaced at the same instant.
const toleratedFailures = 2

// fileCertificate is the last valid certificate that was read from a pair of files.
type fileCertificate struct {
	KeyPair
	cert    atomic.Pointer[tls.Certificate]
	problem atomic.Pointer[error] // nil unless reloading keeps failing

	// Only the goroutine that reloads the files uses these fields.
	certPEM, keyPEM []byte
	failures        int
}

// load reads the files and replaces the certificate if they are new and valid. Comparing contents
// detects every kind of replacement, including a swapped symbolic link.
func (f *fileCertificate) load() error {
	certPEM, certErr := os.ReadFile(f.CertFile)
	keyPEM, keyErr := os.ReadFile(f.KeyFile)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return fmt.Errorf("cannot load the TLS certificate: %w", err)
	}
	if f.cert.Load() != nil && bytes.Equal(certPEM, f.certPEM) && bytes.Equal(keyPEM, f.keyPEM) {
		return nil
	}
	cert, err := parseKeyPair(certPEM, keyPEM)
	if err != nil {
		return fmt.Errorf("cannot load the TLS certificate %s with key %s: %w", f.CertFile, f.KeyFile, err)
	}
	f.certPEM, f.keyPEM = certPEM, keyPEM
	f.cert.Store(cert)
	return nil
}

func parseKeyPair(certPEM, keyPEM []byte) (*tls.Certificate, error) {
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	switch now := time.Now(); {
	case err != nil:
		return nil, err
	case bytes.Count(certPEM, []byte("-----BEGIN CERTIFICATE-----")) != len(cert.Certificate):
		return nil, errors.New("the chain is truncated or corrupt")
	case now.After(cert.Leaf.NotAfter):
		return nil, fmt.Errorf("it expired at %s", cert.Leaf.NotAfter.Format(time.RFC3339))
	case now.Before(cert.Leaf.NotBefore):
		return nil, fmt.Errorf("it is not valid until %s", cert.Leaf.NotBefore.Format(time.RFC3339))
	}
	return &cert, nil
}

type fileCertificates []*fileCertificate

// find returns the best certificate for host, or nil if none matches. It prefers, in this order, one
// that the client supports, an unexpired one, and an exact name to a wildcard. hello may be nil.
func (files fileCertificates) find(host string, hello *tls.ClientHelloInfo) (best *tls.Certificate) {
	bestRank := -1
	for _, f := range files {
		cert, rank := f.cert.Load(), 0
		if cert.Leaf.VerifyHostname(host) != nil {
			continue
		}
		if hello == nil || hello.SupportsCertificate(cert) == nil {
			rank += 4
		}
		if unexpired(cert) {
			rank += 2
		}
		if slices.Contains(cert.Leaf.DNSNames, host) {
			rank++
		}
		if rank > bestRank {
			best, bestRank = cert, rank
		}
	}
	return best
}

// problem returns the error of the first pair that cannot be reloaded, if any.
func (files fileCertificates) problem() error {
	for _, f := range files {
		if err := f.problem.Load(); err != nil {
			return *err
		}
	}
	return nil
}

func unexpired(cert *tls.Certificate) bool {
	return cert != nil && time.Now().Before(cert.Leaf.NotAfter)
}
