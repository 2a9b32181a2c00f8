package evaluate

import (
	"slices"
	"strings"
)

// SetMTLSPolicy records whether a service's policy declares that its instances serve mutual TLS.
func (e *Evaluator) SetMTLSPolicy(name string, enabled bool) {
	if s := e.service(name); s.mtlsPolicy != enabled {
		s.mtlsPolicy, s.needsRebuild = enabled, true
		e.dirty[name] = true
	}
}

// SetRevoked sets the revoked identities, as sorted ROLE/NAME. Only views with mTLS endpoints change.
func (e *Evaluator) SetRevoked(identities []string) {
	e.revoked = identities
	for name, s := range e.services {
		if s.usesMTLS() {
			e.dirty[name] = true
		}
	}
}

func (s *service) usesMTLS() bool { return s.mtlsPolicy || s.hadMTLSInstance }

// revokedFor returns the revoked identities that may hold a certificate of the service: the service
// itself, deleted workloads that had its name, and hosts if it is deployed.
func (e *Evaluator) revokedFor(s *service) []string {
	if !s.usesMTLS() {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(e.revoked), func(id string) bool {
		return id != "service/"+s.name && !strings.HasPrefix(id, "deleted/"+s.name+".") &&
			!(s.policyAttrs.Deployed && strings.HasPrefix(id, "host/"))
	})
}
