package service

import (
	"cmp"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/workload"
)

// StrandedCredits counts the credits granted to a gateway that hosts can no longer reach. Other
// gateways cannot use them until that gateway reconnects, restarts, is known to have exited, or is
// retired.
type StrandedCredits struct {
	Gateway string
	// Credits is the number stranded, out of the Total of all live instances.
	Credits, Total int
	// Reachable is true if the control plane can still reach the gateway.
	Reachable bool
}

// FindStrandedCredits returns the instances' stranded credits, sorted by gateway.
func FindStrandedCredits(instances []workload.Instance, revisions []Revision, w *World) []StrandedCredits {
	byGateway, total := map[string]int{}, 0
	for _, i := range instances {
		if i.State != workload.InstanceLive || !w.Hosts[i.Host].Reachable() {
			continue
		}
		at := slices.IndexFunc(revisions, func(r Revision) bool { return r.Owns(i) })
		if at < 0 {
			continue
		}
		total += revisions[at].Template.MaxConcurrency()
		for gateway, n := range i.UnavailableCredits {
			byGateway[gateway] += n
		}
	}
	var out []StrandedCredits
	for gateway, n := range byGateway {
		reachable := slices.ContainsFunc(w.Gateways, func(g KnownGateway) bool { return g.Name == gateway && g.Reachable() })
		out = append(out, StrandedCredits{Gateway: gateway, Credits: n, Total: total, Reachable: reachable})
	}
	slices.SortFunc(out, func(a, b StrandedCredits) int { return cmp.Compare(a.Gateway, b.Gateway) })
	return out
}
