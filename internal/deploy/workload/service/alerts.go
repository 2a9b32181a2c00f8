package service

import (
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Alerts returns the service's alerts that need no verdicts from discovery.
func (s *Snapshot) Alerts(cs *ClusterState) alert.List {
	if !s.Desired.Exists() || s.Desired.Value.Deleted {
		return nil
	}
	var revisions []Revision
	for _, r := range s.ActiveRevisions() {
		revisions = append(revisions, r.Value)
	}
	h := DeployedHealth(s.Catalog.Value, revisions, cs, nil, false)
	out := s.PoolAlerts(cs)
	if !s.HandingOver() {
		out = append(out, cs.ShortageAlerts(s.Service)...)
	}
	if h.Unreachable > 0 {
		out.Add("InstancesUnsupervised", "{unreachable} of {total} instances are on unreachable hosts. They may still be serving, "+
			"but might not restart if they exit. Run `fairlead hosts`.", h.Unreachable, h.Desired())
	}
	// Discovery raises this alert only for instances that have a process and have been ready.
	if !s.IsPool() && h.Healthy+h.Unreachable == 0 && h.Unhealthy > 0 {
		a := alert.New("NoHealthyInstances", "No healthy instances (0/{total}). Run `fairlead logs {service} --previous`.", h.Desired(), s.Service)
		out = append(out, a.AppendIf(h.Recovering > 0, " Serving again after a crash loop: {recovering}. The alert ends once one has run for {stable_after}.",
			h.Recovering, fleet.StableAfter.String()))
	}
	return out
}
