package placement

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// PlaceOneOff returns the host for a one-off instance of r, and the mounts that it must not write there. It prefers the
// hosts of r's instances, which already have the program, or else those of the workload's other revisions.
func PlaceOneOff(r service.Revision, revisions []service.Revision, cs *service.ClusterState) (host string, readOnly []string, _ error) {
	beside, others := r.Slots, map[string]bool{}
	for i := 0; i < len(revisions) && len(beside) == 0; i++ {
		beside = revisions[i].Slots
	}
	if name := commandHost(r, cs); name != "" {
		beside = []service.Slot{{Host: name}}
	}
	if len(beside) > 0 {
		for name := range cs.Hosts {
			others[name] = !slices.ContainsFunc(beside, func(s service.Slot) bool { return s.Host == name })
		}
	}
	// An exclusive instance would be given the room of those that it replaces.
	t := r.OneOffAssignment("", nil, service.ReadOnlyMounts(r.Template, "", revisions)).Template
	h, err := newPlacer(service.Revision{Service: r.Service, State: service.RevisionServing, Template: t, UserNumber: r.UserNumber}, cs.Avoiding(others)).next()
	return h.Name, service.ReadOnlyMounts(r.Template, h.Name, revisions), err
}

// commandHost returns the host on which a one-off instance of r's workload writes to network storage that r must
// not write from elsewhere, or "".
func commandHost(r service.Revision, cs *service.ClusterState) string {
	if !r.Template.WritesNetworkVolume() {
		return ""
	}
	writes := func(w fleet.VolumeWriter) bool {
		return service.IsCommandOf(r.Service, w) && slices.Contains(r.Template.VolumeNames(), w.Volume)
	}
	for name, h := range cs.Hosts {
		if !h.Left && !cs.IsRetired(name) && slices.ContainsFunc(h.VolumeWriters, writes) {
			return name
		}
	}
	return ""
}
