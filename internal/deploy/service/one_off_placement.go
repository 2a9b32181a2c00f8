package service

import (
	"slices"
)

// MainRevision returns the revision with the most traffic or, for a pool, the one in use. It returns false if the
// workload has never been deployed successfully.
func (s *Snapshot) MainRevision() (Revision, bool) {
	name, highest := s.EffectiveLatestRevision(), 0
	for _, share := range s.Catalog.Value.Traffic {
		if share.Percent > highest {
			name, highest = share.Revision, share.Percent
		}
	}
	r := s.Revision(name)
	return r.Value, r.Exists()
}

// PlaceOneOff returns the host for a one-off instance of t beside the instances of r. It prefers their hosts, which
// already have the program.
func (r Revision) PlaceOneOff(t Template, cs *ClusterState) (string, error) {
	others := map[string]bool{}
	if len(r.Slots) > 0 {
		for name := range cs.Hosts {
			others[name] = !slices.ContainsFunc(r.Slots, func(s Slot) bool { return s.Host == name })
		}
	}
	h, err := newPlacer(Revision{Service: r.Service, State: RevisionServing, Template: t}, cs.Avoiding(others)).next()
	return h.Name, err
}
