package daemon

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Observe is the only source of alerts. It returns those of all services, with their owners, and those of
// the cluster. If only is not empty, it returns just the alerts of that service and
// those of the cluster that can affect it. It reads only memory. Unless this replica leads and has loaded
// its state, ok is false and the result has only the replica's own alerts.
func (r statusReader) Observe(only string) (out []alerting.Alert, ok bool) {
	byService, ok := r.Discovery.AllServiceAlerts(only)
	ok = ok && r.Leading()
	add := func(service string, alerts ...condition.Alert) {
		if only == "" || service == only || service == "" {
			byService[service] = append(byService[service], alerts...)
		}
	}
	deployed, gateways := r.Controller.AllServiceAlerts(only)
	for name, alerts := range deployed {
		add(name, alerts...)
	}
	for name, alerts := range r.MoveAlerts() {
		add(name, alerts...)
	}
	for name, alerts := range r.TemplateAlerts() {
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
		for name := range g.TCPPorts {
			add(name, explain.TCPPortAlerts(name, g)...)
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
		if only == "" || name == only {
			add(name, explain.DescribeHTTPS(name, nil, states, time.Now()).Alerts...)
		}
	}
	for _, a := range slices.Concat(r.Sinks.ServiceAlerts(only), r.Sources.ServiceAlerts(only)) {
		add(a.Details["service"], a)
	}
	add("", slices.DeleteFunc(r.replicaAlerts(), func(a condition.Alert) bool { return only != "" && r.Controller.ConcernsAnother(only, a) })...)
	for name, alerts := range byService {
		if len(alerts) == 0 {
			continue
		}
		policy, leading := r.Discovery.Policy(name)
		ok = ok && leading
		for _, a := range alerts {
			out = append(out, alerting.Alert{Alert: a, Service: name, Owner: policy.Owner})
		}
	}
	if only == "" { // a branch that fails is no reason to call anyone
		out = slices.DeleteFunc(out, r.concernsPreview)
	}
	r.addOrigins(out)
	return out, ok
}

func (r statusReader) concernsPreview(a alerting.Alert) bool {
	return r.InPreview(cmp.Or(a.Service, a.Details["job"]))
}
