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

// PlaceOneOff returns the host for a one-off instance of r, and the mounts that it must not write there. It prefers the
// hosts of r's instances, which already have the program, or else those of the workload's other revisions.
func (r Revision) PlaceOneOff(revisions []Revision, cs *ClusterState) (host string, readOnly []string, _ error) {
	beside, others := r.Slots, map[string]bool{}
	for i := 0; i < len(revisions) && len(beside) == 0; i++ {
		beside = revisions[i].Slots
	}
	if name := r.commandHost(cs); name != "" {
		beside = []Slot{{Host: name}}
	}
	if len(beside) > 0 {
		for name := range cs.Hosts {
			others[name] = !slices.ContainsFunc(beside, func(s Slot) bool { return s.Host == name })
		}
	}
	// An exclusive instance would be given the room of those that it replaces.
	t := r.OneOffAssignment("", nil, ReadOnlyMounts(r.Template, "", revisions)).Template
	h, err := newPlacer(Revision{Service: r.Service, State: RevisionServing, Template: t, UserNumber: r.UserNumber}, cs.Avoiding(others)).next()
	return h.Name, ReadOnlyMounts(r.Template, h.Name, revisions), err
}
