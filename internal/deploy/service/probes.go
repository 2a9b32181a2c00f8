package service

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// Limits on a probe's fields.
const (
	maxProbeHostNames = 8 // of the requested names, and of the routed ones
)

// ProbeHostNames returns the host names that the service's instances may expect: the requested ones,
// those still routed during a rollout, and the default. A wildcard is replaced by the service's name.
func (s *Snapshot) ProbeHostNames() []string {
	var names []string
	local := naming.LocalHost(s.Service)
	for _, list := range [][]string{s.Desired.Value.HostNames, s.Catalog.Value.HostNames} {
		for _, name := range list[:min(len(list), maxProbeHostNames)] {
			name, _ = naming.CutPath(name)
			if name = strings.Replace(name, "*", s.Service, 1); name != local && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	return append(names, local)
}

// ReadinessCheck returns a revision's readiness probe, for probers. Its type is empty if there is no
// such probe, or if only the host can run it.
func (s *Snapshot) ReadinessCheck(revision string) fleet.NetworkCheck {
	r := s.Revision(revision)
	if !r.Exists() {
		return fleet.NetworkCheck{}
	}
	check := r.Value.Template.NetworkCheck(fleet.Probe{}, s.ProbeHostNames())
	if p := r.Value.Template.Probes.Readiness; p.Type != "" && p.Type != fleet.ProbeExec {
		check.Probe = p.WithReadinessDefaults()
	}
	return check
}
