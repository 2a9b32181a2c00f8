package explain

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// SaturationAlerts reports the limits that a deployed service has reached at reachable gateways.
func SaturationAlerts(name string, gateways []service.KnownGateway) alert.List {
	return saturationAlerts(name, gateways, "Run `fairlead scale {service} N`", "deploy")
}

// ExternalSaturationAlerts is like [SaturationAlerts] for a service that Fairlead does not deploy.
func ExternalSaturationAlerts(name string, gateways []service.KnownGateway) alert.List {
	return saturationAlerts(name, gateways, "Register more instances of {service}", "expose it")
}

// saturationAlerts completes its advice with how to add instances and how to change the concurrency.
func saturationAlerts(name string, gateways []service.KnownGateway, scale, configure string) (out alert.List) {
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
			scale+", or "+configure+" with a higher --concurrency.", queued, requests, name)
	}
	if len(upgrades) > 0 {
		out.Add("UpgradesSaturated", "Instances are at their limit of WebSockets, so new ones are rejected (at {gateways}). "+
			scale+", or restart the gateways with a higher --max-upgrades.", upgrades, name)
	}
	return out
}

// lastingWarnings are never the report's summary: they can last forever, and would hide other problems.
func (e *explainer) lastingWarnings() (out alert.List) {
	for _, r := range e.stored.ActiveRevisions() {
		out = append(out, service.LimitWarnings(r.Value, e.cluster)...)
	}
	return append(out, e.stored.Desired.Value.ListenerWarnings(e.stored.Catalog.Value, e.cluster)...)
}
