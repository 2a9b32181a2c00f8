// Package openid talks to an OpenID Connect provider. The CLI obtains ID tokens with it, and the
// control plane verifies them.
package openid

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

const (
	requestTimeout = 10 * time.Second
	maxCABytes     = 64 << 10
)

// Provider is a provider at which Fairlead is registered as a public client.
type Provider struct {
	Issuer   string `json:"issuer"`
	ClientID string `json:"clientID"`
	// Scopes are requested in addition to "openid". If empty, the usual ones are requested.
	Scopes []string `json:"scopes,omitempty"`
	CA     string   `json:"ca,omitempty"` // PEM; if empty, the system's roots are used
}

// metadata is the part of the discovery document that oidc.Provider does not expose.
type metadata struct {
	KeysURL    string   `json:"jwks_uri"`
	Scopes     []string `json:"scopes_supported"`
	Algorithms []string `json:"id_token_signing_alg_values_supported"`
}

// Check returns an error unless p is well-formed and the provider serves its signing keys.
func (p Provider) Check(ctx context.Context) error {
	if p.Issuer == "" || p.ClientID == "" {
		return errors.New("an issuer and a client ID are required")
	}
	_, err := p.fetchVerifier(ctx)
	return err
}

// discover fetches the discovery document. The returned client trusts the provider's CA.
func (p Provider) discover(ctx context.Context) (*oidc.Provider, metadata, *http.Client, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, DialContext: remote.Dialer{}.DialContext, DisableKeepAlives: true}
	if p.CA != "" {
		roots := x509.NewCertPool()
		if len(p.CA) > maxCABytes || !roots.AppendCertsFromPEM([]byte(p.CA)) {
			return nil, metadata{}, nil, errors.New("the provider's CA must be PEM certificates of at most 64 KiB")
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: roots}
	}
	client := &http.Client{Transport: httpsOnly{transport}, Timeout: requestTimeout}
	var meta metadata
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, client), p.Issuer)
	if err == nil {
		err = provider.Claims(&meta)
	}
	if err != nil {
		return nil, metadata{}, nil, fmt.Errorf("cannot read the configuration of the OIDC provider %s: %.300s", p.Issuer, err)
	}
	return provider, meta, client, nil
}

// httpsOnly refuses unencrypted requests, including redirects, unless they go to this machine.
type httpsOnly struct{ next http.RoundTripper }

func (t httpsOnly) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := checkSecure(r.URL); err != nil {
		return nil, err
	}
	return t.next.RoundTrip(r)
}

func checkSecure(u *url.URL) error {
	loopback := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	if u.Scheme != "https" && (u.Scheme != "http" || !loopback) {
		return errors.New("the provider's URLs must begin with https://")
	}
	return nil
}
