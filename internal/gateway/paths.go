package gateway

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// A service's paths are checked once the service has been selected, so they hold whichever listener, name or rule has
// led to it. Retries, hedges and rescues belong to a request that has passed.

// pathsPrefix precedes a service's name where its paths take the place of a route.
const pathsPrefix = "service."

// maxClientsPerPath bounds the memory of a path's rate limit, which has no share of [maxLimitedClients].
const maxClientsPerPath = 1 << 13

// servicePaths is a service's restricted paths, with the state that enforces their protection. It is immutable, and the
// zero value restricts nothing.
type servicePaths struct {
	encoded     string
	table       *rules.PathTable
	protections protections
}

// next returns the paths that a route holds, with the state that still applies.
func (old servicePaths) next(service, encoded string) servicePaths {
	if encoded == old.encoded {
		return old
	}
	p := servicePaths{encoded: encoded, table: rules.NewPathTable(pathsPrefix+service, rules.DecodePaths(encoded))}
	if p.table != nil {
		p.protections = old.protections.next(map[string]*rules.Set{service: p.table.Set})
	}
	for _, limit := range p.protections.of {
		limit.maxClients = min(limit.maxClients, maxClientsPerPath)
	}
	return p
}

// asCaller returns the identity that the clients of the gateway's listeners have in a list of callers.
func (g *Gateway) asCaller() authz.Caller {
	return authz.Caller{Role: string(identity.Gateway), Name: g.cfg.Name}
}

// withPaths returns s with the protection of its service's paths, or else their refusal. r is the request before any
// rewrite of s.
func (g *Gateway) withPaths(s selection, r *http.Request) selection {
	if s.svc == nil || s.svc.paths.table == nil {
		return s
	}
	paths := s.svc.paths
	required, refusal := paths.table.Check(asForwarded(r, s.decision), g.asCaller())
	if refusal != nil {
		return selection{decision: refusal}
	}
	for _, p := range required {
		s.protections = append(slices.Clip(s.protections), applied{paths.protections.of[p.Protection], p.Only})
	}
	s.vouched = slices.Concat(s.vouched, paths.table.Vouched)
	return s
}

// asForwarded describes r as its service will receive it after a decision, which may be nil.
func asForwarded(r *http.Request, d *rules.Decision) rules.Request {
	request := rules.NewRequest(r, "")
	if d != nil && d.Entry != nil {
		request.Path, request.Header = cmp.Or(d.Path, request.Path), r.Header.Clone()
		d.EditRequest(request.Header) // it may add one that overrides the method
	}
	return request
}

// refusalOf returns the response to a workload's request, unless the service's paths allow it. The instance cannot
// decide that, because it sees only the gateway's identity.
func (s *service) refusalOf(r *http.Request, caller authz.Caller) *rules.Decision {
	_, refusal := s.paths.table.Check(rules.NewRequest(r, ""), caller)
	return refusal
}

// withoutRestrictedMirrors removes the mirrors whose paths ask anything of r's client. It has not been asked that.
func (g *Gateway) withoutRestrictedMirrors(s selection, r *http.Request) (mirrors []mirror) {
	for _, m := range s.mirrors {
		to := g.withPaths(selection{target: m.target, decision: s.decision, vouched: m.vouched}, r)
		if to.svc != nil && len(to.protections) == 0 {
			m.vouched = to.vouched
			mirrors = append(mirrors, m)
		}
	}
	return mirrors
}
