// Package mtlstest issues identities, and starts HTTP servers that use them, for tests of mutual TLS.
package mtlstest

import (
	"crypto/tls"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// CA issues identities for one test.
type CA struct {
	t  testing.TB
	ca *identity.CA
}

// NewCA creates a certificate authority.
func NewCA(t testing.TB, options identity.CAOptions) *CA {
	t.Helper()
	ca, err := identity.OpenCA(filepath.Join(t.TempDir(), "ca"), options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ca.Close() })
	return &CA{t, ca}
}

// Files returns a new credential for id, which is ROLE/NAME.
func (c *CA) Files(id string, options ...identity.SignOption) credential.Files {
	c.t.Helper()
	key, err := credential.NewKey()
	c.check(err)
	csr, err := key.NewCSR()
	c.check(err)
	role, name, _ := strings.Cut(id, "/")
	cert, err := c.ca.Sign(csr, identity.ID{TrustDomain: c.ca.TrustDomain(), Role: identity.Role(role), Name: name}, options...)
	c.check(err)
	return credential.Files{Key: key.PEM, Cert: cert, Bundle: c.ca.Bundle()}
}

// Issue is like Files, but returns the parsed credential.
func (c *CA) Issue(id string, options ...identity.SignOption) *credential.Credential {
	c.t.Helper()
	parsed, err := c.Files(id, options...).Parse()
	c.check(err)
	return parsed
}

// Dir is like Files, but writes the credential to a new directory.
func (c *CA) Dir(id string) string {
	c.t.Helper()
	dir := c.t.TempDir()
	c.check(c.Files(id).Write(dir))
	return dir
}

func (c *CA) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// Trust adds the CA bundle in the identity directory other to that in dir.
func Trust(t testing.TB, dir, other string) {
	t.Helper()
	files, err := credential.Load(dir)
	added, otherErr := credential.Load(other)
	files.Bundle = slices.Concat(files.Bundle, added.Bundle)
	if err := errors.Join(err, otherErr, files.Write(dir)); err != nil {
		t.Fatal(err)
	}
}

// ServerTLS returns a configuration that presents c and accepts any client certificate.
func ServerTLS(c *credential.Credential) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{c.TLS}, ClientAuth: tls.RequireAnyClientCert}
}

// Serve serves HTTP/1.1 and HTTP/2 on loopback, and returns the address. If cfg is nil, it serves
// plaintext.
func Serve(t testing.TB, cfg *tls.Config, h http.Handler) string {
	s := httptest.NewUnstartedServer(h)
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // failed handshakes are expected
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetHTTP2(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	if cfg != nil {
		cfg = cfg.Clone()
		cfg.NextProtos = []string{"h2", "http/1.1"}
		s.Listener = tls.NewListener(s.Listener, cfg)
	}
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}
