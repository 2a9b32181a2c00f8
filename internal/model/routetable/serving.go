package routetable

import (
	"errors"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

// servingBuilder builds the table used for routing, keeping old routes for invalid or missing ones.
type servingBuilder struct {
	*editor
	rejected map[string]string       // reason, keyed by service
	orphaned map[string]view.Version // last version that listed each service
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
		return
	}
	delete(s.rejected, service)
	s.put(e)
}

func validateRoute(r Route, validate func(Route) error) error {
	switch {
	case r.Service == "":
		return errors.New("route has no service name")
	case r.Deleted || validate == nil:
		return nil
	}
	return validate(r)
}

// pruneRejections forgets the route validation errors of services that are not in the received table.
func (s *servingBuilder) pruneRejections(received *Table) {
	maps.DeleteFunc(s.rejected, func(service string, _ string) bool { return received.entry(service) == nil })
}

// dropOrOrphan handles the services in gone, which the previous table (last) listed but the new one
// does not. Explicitly deleted services are dropped. The others become orphans, whose old routes stay
// in use. It returns the new orphans, sorted.
func (s *servingBuilder) dropOrOrphan(gone []string, last *Table) []string {
	var orphans []string
	for _, service := range gone {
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
		if s.orphaned == nil {
			s.orphaned = map[string]view.Version{}
		}
		s.orphaned[service] = last.Version
		orphans = append(orphans, service)
	}
	slices.Sort(orphans)
	return orphans
}

// releaseClaimedHosts keeps each host name mapped to one service. If a changed route uses a name, the
// name is removed from any old route that is still served in place of an invalid or missing one.
func (s *servingBuilder) releaseClaimedHosts(changed []Route) {
	if len(s.rejected)+len(s.orphaned) == 0 {
		return
	}
	claimed := map[string]string{} // service by host name
	for _, r := range changed {
		if _, rejected := s.rejected[r.Service]; rejected {
			continue
		}
		for _, h := range r.Hosts {
			claimed[h] = r.Service
		}
	}
	for service := range s.rejected {
		s.removeHosts(service, claimed)
	}
	for service := range s.orphaned {
		s.removeHosts(service, claimed)
	}
}

// removeHosts strips from a service's route the host names that now belong to another service.
// claimed maps each host name to its owner.
func (s *servingBuilder) removeHosts(service string, claimed map[string]string) {
	existing := s.t.entry(service)
	if existing == nil {
		return
	}
	claimedByOther := func(h string) bool { owner, ok := claimed[h]; return ok && owner != service }
	if !slices.ContainsFunc(existing.route.Hosts, claimedByOther) {
		return
	}
	r := existing.route
	r.Hosts = slices.DeleteFunc(slices.Clone(r.Hosts), claimedByOther)
	s.put(&entry{route: r, digest: DigestOf(r)})
}

// missingFrom returns the services in t but not in other, sorted.
func (t *Table) missingFrom(other *Table) []string {
	if t == nil {
		return nil
	}
	var out []string
	for i := range t.shards {
		for name := range t.shards[i].all() {
			if other.shards[i].get(name) == nil {
				out = append(out, name)
			}
		}
	}
	slices.Sort(out)
	return out
}
