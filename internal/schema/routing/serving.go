package routing

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// servingBuilder builds the table that a client routes with. A service keeps its previous route if
// the received one is invalid or missing.
type servingBuilder struct {
	*tableEditor
	rejected map[string]string       // validation error, by service
	orphaned map[string]view.Version // last table version that listed each missing service
}

// newServingBuilder returns a builder that starts from the routes that c serves.
func newServingBuilder(c *TableCache) *servingBuilder {
	s := &servingBuilder{newEditor(c.serving), map[string]string{}, map[string]view.Version{}}
	maps.Copy(s.rejected, c.rejected)
	maps.Copy(s.orphaned, c.orphaned)
	return s
}

// cache returns the cache that serves the builder's routes in place of received.
func (s *servingBuilder) cache(received *Table, marks viewdiff.HighestEpochs) *TableCache {
	return &TableCache{received, s.build(received.Version, received.Epoch), s.rejected, s.orphaned, marks}
}

// add serves a received route if it is valid. Otherwise the service keeps its previous route.
func (s *servingBuilder) add(e *entry, validate func(Route) error) {
	if e == nil { // a drop overrides a change in the same delta
		return
	}
	service := e.route.Service
	delete(s.orphaned, service)
	if err := validateRoute(e.route, validate); err != nil {
		s.rejected[service] = err.Error()
		s.restrict(e.route)
		return
	}
	delete(s.rejected, service)
	s.put(e)
}

// restrict makes the route that is served in place of a rejected one no more visible than that.
func (s *servingBuilder) restrict(rejected Route) {
	old, _ := s.t.Route(rejected.Service)
	hasOnlyDenials := old.Sequence == 0
	if rejected.Rules != "" && (hasOnlyDenials || !rules.MayKeep(old.Rules, old.Sequence, rejected.Rules)) {
		if r := (Route{Service: rejected.Service, Rules: rules.DenyProtected(rejected.Rules)}); r.Rules != "" {
			s.put(&entry{route: r, digest: DigestOf(r)})
		} else if !hasOnlyDenials {
			s.drop(rejected.Service)
		}
	}
	if r, served := s.t.Route(rejected.Service); served && rejected.Paths != "" {
		r.Paths = rejected.Paths
		s.put(&entry{route: r, digest: DigestOf(r)})
	}
	if r, served := s.t.Route(rejected.Service); served && (r.Visibility < rejected.Visibility || r.TCP != rejected.TCP) {
		if r.Visibility = max(r.Visibility, rejected.Visibility); r.TCP != rejected.TCP {
			r.TCP = TCPPort{}
		}
		s.put(&entry{route: r, digest: DigestOf(r)})
	}
}

// validateRoute checks that r names a service. Unless r is a tombstone, it also runs extraCheck,
// which may be nil.
func validateRoute(r Route, extraCheck func(Route) error) error {
	switch {
	case r.Service == "":
		return errors.New("route has no service name")
	case r.Deleted || extraCheck == nil:
		return nil
	}
	return extraCheck(r)
}

// dropOrOrphan handles services that have disappeared since oldTable. A service with a tombstone is
// dropped, and so is one that is no longer exposed as of version. Any other becomes an orphan, which
// keeps its old route. Rules from this incarnation become one only if they protect another.
// It returns the new orphans, sorted.
func (s *servingBuilder) dropOrOrphan(services []string, oldTable *Table, version view.Version) []string {
	var orphans []string
	for _, service := range services {
		delete(s.rejected, service)
		_, isOrphan := s.orphaned[service]
		switch r, served := s.t.Route(service); {
		case r.Deleted, !isOrphan && r.FromView() && version.Incarnation == oldTable.Version.Incarnation:
			s.drop(service)
		case served && !isOrphan:
			s.orphaned[service] = oldTable.Version
			orphans = append(orphans, service)
		}
	}
	orphans = slices.DeleteFunc(orphans, func(name string) bool {
		r, _ := s.t.Route(name)
		deleted := r.Rules != "" && version.Incarnation == oldTable.Version.Incarnation && !s.protectsOrphan(r.Rules)
		if deleted {
			s.drop(name)
			delete(s.orphaned, name)
		}
		return deleted
	})
	slices.Sort(orphans)
	return orphans
}

// protectsOrphan reports whether encoded rules have protection, and lead to an orphan or share a host name with one.
// A restore can lose both a service and its route, and must not leave the service exposed, even once it is deployed again.
func (s *servingBuilder) protectsOrphan(text string) bool {
	sets, _ := rules.Decode(text) // they are being served, so they are valid
	for _, set := range sets {
		if !slices.ContainsFunc(set.Rules, func(r rules.Rule) bool { return r.Protection != nil }) {
			continue
		}
		references, sharesHost := set.References(), func(name string) bool {
			host, _ := naming.CutPath(name)
			return len(set.Hosts) == 0 || slices.ContainsFunc(set.Hosts, func(own string) bool {
				return own == host || strings.HasPrefix(own, "*") && strings.HasSuffix(host, own[1:])
			})
		}
		for name := range s.orphaned {
			if r, _ := s.t.Route(name); slices.Contains(references, name) || slices.ContainsFunc(r.Hosts, sharesHost) {
				return true
			}
		}
	}
	return false
}

// releaseClaimedAddresses removes the host names and TCP ports of changedRoutes from the outdated routes that are still
// being served. This keeps each of them mapped to one service.
func (s *servingBuilder) releaseClaimedAddresses(changedRoutes []Route) {
	if len(s.rejected)+len(s.orphaned) == 0 {
		return
	}
	owners := map[string]string{} // service by address
	for _, r := range changedRoutes {
		if _, rejected := s.rejected[r.Service]; rejected {
			continue
		}
		for _, h := range r.Hosts {
			owners[h] = r.Service
		}
		if r.TCP.Number != 0 {
			owners[r.TCP.address()] = r.Service
		}
	}
	for service := range s.rejected {
		s.removeAddresses(service, owners)
	}
	for service := range s.orphaned {
		s.removeAddresses(service, owners)
	}
}

// removeAddresses strips from a service's route the addresses that now belong to another service.
func (s *servingBuilder) removeAddresses(service string, owners map[string]string) {
	claimedByOther := func(address string) bool { owner, ok := owners[address]; return ok && owner != service }
	r, _ := s.t.Route(service)
	losesPort := claimedByOther(r.TCP.address())
	if losesPort {
		r.TCP = TCPPort{}
	}
	if losesPort || slices.ContainsFunc(r.Hosts, claimedByOther) {
		r.Hosts = slices.DeleteFunc(slices.Clone(r.Hosts), claimedByOther)
		s.put(&entry{route: r, digest: DigestOf(r)})
	}
}
