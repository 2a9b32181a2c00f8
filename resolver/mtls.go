package resolver

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var (
	// ErrWrongIdentity means that an endpoint presented a valid certificate for another identity.
	ErrWrongIdentity = credential.ErrWrongRole
	// ErrRevoked means that an mTLS endpoint's identity, or the host that it was issued to, is revoked.
	ErrRevoked = credential.ErrRevoked
)

// MTLS reports whether the request must use mutual TLS, with the configuration from
// [Resolver.ClientTLS]. Packages httpresolver and grpcresolver do that automatically.
func (p *Pick) MTLS() bool {
	return p.endpoint != nil && (p.endpoint.MTLS || p.requireMTLS)
}

// RequiresMTLS reports whether Config.RequireMTLS lists the service.
func (r *Resolver) RequiresMTLS(service string) bool {
	return slices.Contains(r.cfg.RequireMTLS, service)
}

// ClientTLS returns a new configuration for connections to the mTLS endpoints of a service. It
// presents the certificate in Config.IdentityDir, and accepts only that service's identity in the same
// trust domain. Renewals, new trust bundles and revocations apply at the next handshake. If a pick
// has a [Pick.Host], pass that instead of the service's name, to get the configuration for a gateway.
//
// Do not share a connection pool between services, because an address can pass from one to another.
// If the resolver does not use an identity directory, every handshake fails.
func (r *Resolver) ClientTLS(serviceOrHost string) *tls.Config {
	_, service := naming.CutTaggedHost(serviceOrHost)
	var source credential.Source = noIdentity{}
	if r.identity != nil {
		source = r.identity
	}
	return credential.ServiceTLS(source, serviceOrHost, func(leaf *x509.Certificate) error {
		balancer := (*r.balancers.Load())[service]
		if balancer == nil {
			return ErrNotSubscribed
		}
		v, _ := balancer.current()
		if v == nil {
			return nil
		}
		for _, id := range credential.RevocationEntries(leaf) {
			if slices.Contains(v.Revoked, id) {
				return fmt.Errorf("%w: %s", ErrRevoked, id)
			}
		}
		return nil
	})
}

type noIdentity struct{}

func (noIdentity) Current() (*credential.Credential, error) {
	return nil, errors.New("the endpoint requires mTLS: open the resolver with Config.IdentityDir, and without Config.TLS")
}
