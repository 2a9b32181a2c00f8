package resolver

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/view"
)

// Port selects one of the service's declared ports, by name or number. The default is the first. A service
// that declares no ports ignores it; for any other, an unknown port fails with [ErrUnknownPort].
//
// Each port has its own ejections and retry budget. Only the first port's outcomes are reported to the
// control plane, because its verdicts apply to all of them.
func Port(nameOrNumber string) Option { return Option{optPort, nameOrNumber} }

// portBalancer returns the balancer for the last port that options select in v, which may be nil. It returns
// nil if there is no such port.
func (sb *serviceBalancer) portBalancer(v *view.Service, options []Option) *serviceBalancer {
	selected := ""
	for i := range options {
		if options[i].kind == optPort {
			selected = options[i].value
		}
	}
	if selected == "" || v == nil || len(v.Ports) == 0 {
		return sb
	}
	switch port, declared := v.Port(selected); {
	case !declared:
		return nil
	case port.Name == v.Ports[0].Name:
		return sb
	default:
		if known := sb.furtherPorts()[port.Name]; known != nil {
			return known
		}
		return sb.addPort(port.Name)
	}
}

// furtherPorts returns the balancers of the further ports that have been picked, by name. The result must not
// be modified.
func (sb *serviceBalancer) furtherPorts() map[string]*serviceBalancer {
	if ports := sb.ports.Load(); ports != nil {
		return *ports
	}
	return nil
}

func (sb *serviceBalancer) addPort(name string) *serviceBalancer {
	sb.mu.Lock()
	defer sb.mu.Unlock()
	if known := sb.furtherPorts()[name]; known != nil {
		return known
	}
	v := sb.view.ForPort(name)
	if v == nil { // the view has just changed
		return nil
	}
	added := &serviceBalancer{
		service: sb.service, isFurtherPort: true, zone: sb.zone, requireMTLS: sb.requireMTLS, clock: sb.clock,
		ejection: sb.ejection, errs: sb.errs, budget: sb.budget.Another(), requestRebuild: sb.requestRebuild,
		emit: sb.emit, onRefused: sb.onRefused, requests: sb.requests, removedStats: map[string]removedEndpoint{},
	}
	added.setView(v)
	next := map[string]*serviceBalancer{name: added}
	maps.Copy(next, sb.furtherPorts())
	sb.ports.Store(&next)
	return added
}

// updatePortsLocked passes the view on to the further ports, and forgets those that it no longer declares.
func (sb *serviceBalancer) updatePortsLocked() {
	if len(sb.furtherPorts()) == 0 {
		return
	}
	next := map[string]*serviceBalancer{}
	for name, port := range sb.furtherPorts() {
		if slices.IndexFunc(sb.view.Ports, func(p view.Port) bool { return p.Name == name }) > 0 {
			port.setView(sb.view.ForPort(name))
			next[name] = port
		}
	}
	sb.ports.Store(&next)
}

func unknownPortError(v *view.Service) error {
	var declared []string
	for _, p := range v.Ports {
		declared = append(declared, fmt.Sprintf("%s (%d)", p.Name, p.Number))
	}
	return &PickError{v.Name, fmt.Errorf("%w: use %s", ErrUnknownPort, strings.Join(declared, " or "))}
}
