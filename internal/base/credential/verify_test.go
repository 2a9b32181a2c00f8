package credential_test

import (
	"crypto/x509"
	"net/url"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestVerifyChain_RejectsLeavesThatAreNotSPIFFEIdentities(t *testing.T) {
	a := newCA(t, identity.CAOptions{})
	c, err := mustOpen(t, mustWrite(t, issue(t, a, idOf(a, identity.Caller, "batch")))).Current()
	if err != nil {
		t.Fatal(err)
	}
	uri := func(scheme, path string) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.URIs = []*url.URL{{Scheme: scheme, Host: a.TrustDomain(), Path: path}} }
	}
	for name, edit := range map[string]func(*x509.Certificate){
		"valid":              uri("spiffe", "/caller/batch"),
		"wrong scheme":       uri("https", "/caller/batch"),
		"no name":            uri("spiffe", "/caller"),
		"no URI":             func(c *x509.Certificate) { c.URIs = nil },
		"two URIs":           func(c *x509.Certificate) { c.URIs = append(c.URIs, c.URIs[0]) },
		"CA":                 func(c *x509.Certificate) { c.IsCA = true },
		"signs certificates": func(c *x509.Certificate) { c.KeyUsage |= x509.KeyUsageCertSign },
		"signs CRLs":         func(c *x509.Certificate) { c.KeyUsage |= x509.KeyUsageCRLSign },
	} {
		leaf := *c.Leaf // the signature covers the raw bytes, so it stays valid
		edit(&leaf)
		err := c.Verifier(time.Now()).VerifyChain([]*x509.Certificate{&leaf})
		if (err == nil) != (name == "valid") {
			t.Errorf("%s: VerifyChain = %v", name, err)
		}
	}
}
