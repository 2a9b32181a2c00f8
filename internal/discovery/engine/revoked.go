package engine

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// revoked reports whether an instance has lost the right to traffic: its slot was revoked, or it
// belongs to a deleted revision whose name is in use again.
func (t *term) revoked(i workload.Instance) bool {
	route := t.routed[i.Service]
	return route.Revokes(i.Slot) || slices.ContainsFunc(route.Splits, func(s routetable.Split) bool {
		return slices.Contains(s.Allowed, i.Revision) && !s.Allows(i.Revision, i.Minted)
	})
}

// applyRevocations withdraws the instances that a new route revokes, even if their host is
// disconnected, and has the reports of the service's hosts evaluated again.
func (t *term) applyRevocations(route routetable.Route) {
	for _, row := range t.reg.Of(route.Service) {
		delete(t.hostCache, row.Host)
		if !row.Gone && !row.Terminating && route.Revokes(row.Slot) {
			row.Terminating = true
			row, _ = t.reg.Put(row)
			t.enter(row)
		}
	}
}

// hostStates returns the latest reports of the hosts that are neither revoked nor retired.
func (t *term) hostStates() []workload.HostState {
	return slices.DeleteFunc(slices.Clone(t.p.cfg.Hosts.States()), func(h workload.HostState) bool {
		return t.lead.Excluded(h.Name)
	})
}
