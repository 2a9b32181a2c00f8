package resolver

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/federation"
)

// addStandby adds the table of local instances to one whose requests go to gateways, which choose the
// region. The instances take over while every gateway is ejected.
func (t *pickTable) addStandby(zone string) {
	var instances []*lbEndpoint
	reachable := false
	for _, m := range t.endpoints {
		if m.isGateway() {
			reachable = reachable || !m.ejected.Load()
			continue
		}
		instance := *m // it shares the statistics, but has another effective weight
		instances = append(instances, &instance)
	}
	setEffectiveWeights(t.view.Standby, instances)
	t.standby = newPickTable(t.view.Standby, instances, zone)
	if !reachable && slices.ContainsFunc(instances, func(m *lbEndpoint) bool { return m.effectiveWeight > 0 }) {
		t.local, t.spillover, t.localChance = t.standby.local, t.standby.spillover, t.standby.localChance
	}
}

// isGateway reports whether the endpoint is a gateway that chooses the region.
func (s *endpointStats) isGateway() bool { return federation.IsGateway(s.id) }
