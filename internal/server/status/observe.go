package status

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/server/alerting"
)

// Observe returns the alerts of all services with their owners, and those of the cluster, to which it
// adds extra. It reads only memory. ok is false unless this replica leads and has loaded its state.
func (r Reader) Observe(extra ...alert.Alert) (out []alerting.Alert, ok bool) {
	byService, ok := r.Discovery.AllServiceAlerts()
	if !ok || !r.Leading() {
		return nil, false
	}
	add := func(service string, alerts ...alert.Alert) {
		byService[service] = append(byService[service], alerts...)
	}
	deployed, gateways := r.Controller.AllServiceAlerts()
	for name, alerts := range deployed {
		add(name, alerts...)
	}
	for name, alerts := range r.Discovery.OverrideAlerts() {
		add(name, alerts...)
	}
	saturated, certified, mtls := map[string]bool{}, map[string]bool{}, map[string]bool{} // by service
	states := r.GatewayStates()
	for _, g := range states {
		for name := range g.Saturated {
			saturated[name] = true
		}
		for name := range g.HandshakeFailures {
			mtls[name] = true
		}
		if g.HTTPS != nil {
			for _, c := range g.HTTPS.Certificates {
				certified[c.Service] = true
			}
		}
	}
	for name := range saturated {
		if _, ok := deployed[name]; ok {
			add(name, explain.SaturationAlerts(name, gateways)...)
		} else {
			add(name, explain.ExternalSaturationAlerts(name, gateways)...)
		}
	}
	for name := range mtls {
		add(name, explain.HandshakeAlerts(name, gateways)...)
	}
	for name := range certified {
		add(name, explain.DescribeHTTPS(name, states, time.Now()).Alerts...)
	}
	for _, a := range r.Sinks.ServiceAlerts("") {
		add(a.Details["service"], a)
	}
	add("", slices.DeleteFunc(r.Alerts(), func(a alert.Alert) bool { return a.Details["sink"] != "" })...)
	add("", extra...)
	for name, alerts := range byService {
		if len(alerts) == 0 {
			continue
		}
		policy, leading := r.Discovery.Policy(name)
		if !leading {
			return nil, false
		}
		for _, a := range alerts {
			out = append(out, alerting.Alert{Alert: a, Service: name, Owner: policy.Owner})
		}
	}
	return out, true
}
