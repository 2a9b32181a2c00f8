package workload

import (
	"cmp"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

const maxFurtherPorts, maxAllPortsCallers = 64, 500

// HasTunnel reports whether the instances can be called on other ports than the main one. Pods cannot.
func (t Template) HasTunnel() bool {
	return (t.AllPorts || len(t.FurtherPorts) > 0) && t.KubernetesRuntime() == ""
}

// HasMainPort reports whether instances must listen on a certain port. Those of a TCP service that has all ports, and
// names none, may listen anywhere or not at all. Their address is that of their tunnel.
func (t Template) HasMainPort() bool {
	anywhere := t.AllPorts && t.Protocol == view.TCP && t.mainPort() == 0
	return t.HasPort() && !anywhere
}

// ServesMTLS reports whether the address of an instance accepts only mutual TLS.
func (t Template) ServesMTLS() bool { return t.MTLS || t.OnlyTunnel() }

func (t Template) OnlyTunnel() bool { return t.HasPort() && !t.HasMainPort() }

// mainPort returns the number by which programs call the main port, or zero if any number leads to it.
func (t Template) mainPort() int { return cmp.Or(t.ServicePort, t.Container.Port) }

// WithFurtherPort returns the sorted set of ports with one more.
func WithFurtherPort(ports []uint32, port uint32) []uint32 {
	return slices.Compact(slices.Sorted(slices.Values(append(slices.Clip(ports), port))))
}

func (t Template) checkPorts() error {
	if len(t.FurtherPorts) > maxFurtherPorts {
		return naming.Invalidf("use --all-ports", "there are %d further ports, and the limit is %d", len(t.FurtherPorts), maxFurtherPorts)
	}
	for i, port := range t.FurtherPorts {
		switch {
		case port == 0 || port > math.MaxUint16:
			return naming.Invalidf("use a number from 1 to 65535", "invalid further port %d", port)
		case i > 0 && port <= t.FurtherPorts[i-1]:
			return naming.Invalidf("list each once, in ascending order", "further port %d is out of order", port)
		case int(port) == t.mainPort():
			return naming.Invalidf("remove it from the further ports", "%d is already the service's main port", port)
		}
	}
	return cmp.Or(t.checkAllPortsCallers(), t.checkWithoutMainPort())
}

func (t Template) checkAllPortsCallers() error {
	switch {
	case len(t.AllPortsCallers) > 0 && !t.AllPorts:
		return naming.Invalidf("remove it, or set allPorts", "allPortsCallers has no effect without allPorts")
	case len(t.AllPortsCallers) > maxAllPortsCallers:
		return naming.Invalidf("", "allPortsCallers has %d entries, and the limit is %d", len(t.AllPortsCallers), maxAllPortsCallers)
	}
	for _, name := range t.AllPortsCallers {
		if err := naming.CheckServiceName(name); err != nil {
			return err
		}
	}
	return nil
}

func (t Template) checkWithoutMainPort() error {
	if !t.OnlyTunnel() {
		return nil
	}
	for _, p := range []fleet.Probe{t.Probes.Startup, t.Probes.Readiness, t.Probes.Liveness} {
		if p.Type != "" && p.Type != fleet.ProbeExec {
			return naming.Invalidf("use an exec probe, or name a port with --port or --service-port",
				"a service without a main port cannot have a probe of type %s", p.Type)
		}
	}
	return nil
}

// checkPodPorts rejects the ports that a Kubernetes runtime cannot provide.
func (t Template) checkPodPorts() error {
	switch {
	case len(t.FurtherPorts) > 0:
		return naming.Invalidf("run it with --runtime hosts, or split it into services that have one port each",
			"a service on the Kubernetes runtime %.63s can be called only on its main port, not on port %d", t.Runtime, t.FurtherPorts[0])
	case t.OnlyTunnel():
		return naming.Invalidf("give it one with --port, or in a Compose file with expose; if nothing calls it, set x-fairlead.kind to pool",
			"a service on the Kubernetes runtime %.63s needs a port", t.Runtime)
	}
	return nil
}
