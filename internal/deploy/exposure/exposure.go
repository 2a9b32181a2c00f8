// Package exposure decides which gateway listeners serve a service. The decision combines the
// service's deployment, its policy and its [Exposure], and reaches gateways as part of the route.
// The package uses no clock, I/O or goroutines.
package exposure

import (
	"cmp"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
)

// Edit changes an Exposure. A nil field keeps the current value.
type Edit struct {
	HostNames      []string // replaces the list; a single empty name clears it
	ClusterLocal   *bool
	Concurrency    *int
	RequestTimeout *time.Duration
	Idempotent     *bool
}

// Apply returns e with the edit applied, or a [*naming.InputError].
func (edit Edit) Apply(e policy.Exposure) (_ policy.Exposure, err error) {
	e.ClusterLocal = *cmp.Or(edit.ClusterLocal, &e.ClusterLocal)
	if !e.External {
		if edit.HostNames != nil || edit.Concurrency != nil || edit.RequestTimeout != nil || edit.Idempotent != nil {
			return e, naming.Invalidf("pass these flags to `fairlead deploy "+e.Service+"` instead",
				"service %s takes its host names and limits from its deployment", e.Service)
		}
		return e, nil
	}
	if edit.HostNames != nil {
		names := slices.DeleteFunc(slices.Clone(edit.HostNames), func(h string) bool { return h == "" })
		if e.HostNames, err = service.NormalizeHostNames(e.Service, names); err != nil {
			return e, err
		}
	}
	e.Concurrency = cmp.Or(*cmp.Or(edit.Concurrency, &e.Concurrency), service.DefaultConcurrency)
	e.RequestTimeout = *cmp.Or(edit.RequestTimeout, &e.RequestTimeout)
	e.Idempotent = *cmp.Or(edit.Idempotent, &e.Idempotent)
	return e, service.CheckRouteSettings(e.Service, e.HostNames, e.Concurrency, e.RequestTimeout)
}

// externalRoute returns the route of an external service. As in its view, the only request group is named
// after the service.
func externalRoute(e policy.Exposure) routetable.Route {
	return routetable.Route{
		Service:         e.Service,
		Hosts:           append([]string{naming.LocalHost(e.Service)}, e.HostNames...),
		Splits:          []routetable.Split{{Percent: 100, Group: e.Service, Allowed: []string{routetable.AnyRevision}}},
		Limits:          routetable.Limits{FirstByte: e.RequestTimeout, Idempotent: e.Idempotent},
		ViewConcurrency: e.Concurrency,
	}
}
