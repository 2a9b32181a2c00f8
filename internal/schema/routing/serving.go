package routing

import (
	"errors"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// servingBuilder builds the table that a client routes with. A service keeps its previous route if
// the received one is invalid or missing.
type servingBuilder struct {
	*tableEditor
	rejected map[string]string       // validation error, by service
	orphaned map[string]view.Version // last table version that listed each missing service
}

// add serves a received route if it is valid. Otherwise the service keeps its previous route.
func (s *servingBuilder) add(e *entry, validate func(Route) error) {
	if e == nil { // a drop overrides a change in the same delta
		return
	}
	service := e.route.Service
	delete(s.orphaned, service)
	if err := validateRoute(e.route, validate); err != nil {
		if s.rejected == nil {
			s.rejected = map[string]string{}
		}
		s.rejected[service] = err.Error()
		s.restrict(service, e.route.Visibility)
		return
	}
	delete(s.rejected, service)
	s.put(e)
}

// restrict makes the route that is served for a service no more visible than v.
func (s *servingBuilder) restrict(service string, v Visibility) {
	if e := s.t.entry(service); e != nil && e.route.Visibility < v {
		r := e.route
		r.Visibility = v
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

// pruneRejections forgets the route validation errors of services that are not in the received table.
func (s *servingBuilder) pruneRejections(received *Table) {
	maps.DeleteFunc(s.rejected, func(service string, _ string) bool { return received.entry(service) == nil })
}

// dropOrOrphan handles services that have disappeared since oldTable. A service with a tombstone is
// dropped, and so is one that is no longer exposed as of version. Any other becomes an orphan, which
// keeps its old route. It returns the new orphans, sorted.
func (s *servingBuilder) dropOrOrphan(services []string, oldTable *Table, version view.Version) []string {
	var orphans []string
	for _, service := range services {
		delete(s.rejected, service)
		existing := s.t.entry(service)
		if existing == nil {
			continue
		}
		if existing.route.Deleted {
			s.drop(service)
			continue
		}
		if _, known := s.orphaned[service]; known {
			continue
		}
		if existing.route.FromView() && version.Incarnation == oldTable.Version.Incarnation {
			s.drop(service)
			continue
		}
		if s.orphaned == nil {
			s.orphaned = map[string]view.Version{}
		}
		s.orphaned[service] = oldTable.Version
		orphans = append(orphans, service)
	}
	slices.Sort(orphans)
	return orphans
}

// releaseClaimedHosts removes the host names of changedRoutes from the outdated routes that are still
// being served. This keeps each host name mapped to one service.
func (s *servingBuilder) releaseClaimedHosts(changedRoutes []Route) {
	if len(s.rejected)+len(s.orphaned) == 0 {
		return
	}
	serviceByHost := map[string]string{} // service by host name
	for _, r := range changedRoutes {
		if _, rejected := s.rejected[r.Service]; rejected {
			continue
		}
		for _, h := range r.Hosts {
			serviceByHost[h] = r.Service
		}
	}
	for service := range s.rejected {
		s.removeHosts(service, serviceByHost)
	}
	for service := range s.orphaned {
		s.removeHosts(service, serviceByHost)
	}
}

// removeHosts strips from a service's route the host names that now belong to another service.
func (s *servingBuilder) removeHosts(service string, serviceByHost map[string]string) {
	existing := s.t.entry(service)
	if existing == nil {
		return
	}
	claimedByOther := func(h string) bool { owner, ok := serviceByHost[h]; return ok && owner != service }
	if !slices.ContainsFunc(existing.route.Hosts, claimedByOther) {
		return
	}
	r := existing.route
	r.Hosts = slices.DeleteFunc(slices.Clone(r.Hosts), claimedByOther)
	s.put(&entry{route: r, digest: DigestOf(r)})
}
