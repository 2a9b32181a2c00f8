package explain

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// SaturationAlerts reports the limits that a deployed service has reached at reachable gateways.
func SaturationAlerts(name string, gateways []service.KnownGateway) (out alert.List) {
	var requests, upgrades []string
	queued := 0
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		if g.State.Saturated[name].Requests {
			requests, queued = append(requests, g.Name), queued+g.State.Waiting[name]
		}
		if g.State.Saturated[name].Upgrades {
			upgrades = append(upgrades, g.Name)
		}
	}
	if len(requests) > 0 {
		out.Add("ConcurrencySaturated", "Instances are at their concurrency limit. Queued requests: {requests} (at {gateways}). "+
			"Run `fairlead scale {service} N`, or deploy with a higher --concurrency.", queued, requests, name)
	}
	if len(upgrades) > 0 {
		out.Add("UpgradesSaturated", "Instances are at their limit of WebSockets, so new ones are rejected (at {gateways}). "+
			"Run `fairlead scale {service} N`, or restart the gateways with a higher --max-upgrades.", upgrades, name)
	}
	return out
}

func (e *explainer) saturation() alert.List {
	return SaturationAlerts(e.stored.Service, e.cluster.Gateways)
}
