// Package exposure decides which gateway listeners serve a service. The decision combines the
// service's deployment, its policy and its [Exposure], and reaches gateways as part of the route.
// The package uses no clock, I/O or goroutines.
package exposure

import (
	"cmp"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Normalize returns e with its defaults applied, or a [*naming.InputError].
func Normalize(e policy.Exposure) (_ policy.Exposure, err error) {
	if !e.External {
		if len(e.HostNames) > 0 || e.Concurrency != 0 || e.RequestTimeout != 0 || e.Idempotent {
			return e, naming.Invalidf("set them with `fairlead deploy "+e.Service+"`, or in its manifest's template",
				"service %s takes its host names and limits from its deployment", e.Service)
		}
		return e, nil
	}
	if e.HostNames, err = service.NormalizeHostNames(e.Service, e.HostNames); err != nil {
		return e, err
	}
	e.Concurrency = cmp.Or(e.Concurrency, service.DefaultConcurrency)
	return e, service.CheckRouteSettings(e.Service, e.HostNames, e.Concurrency, e.RequestTimeout)
}

// record is a decoded store record. If it is corrupt, only its version is known.
type record[T any] struct {
	service.Doc[T]
	corrupt bool
}

func decode[T any](k kind.Of[T], version uint64, body []byte) record[T] {
	value, err := k.Decode(body)
	return record[T]{service.Doc[T]{Value: value, Version: version}, err != nil}
}

// Index holds stored exposures and policies by service name. It is not safe for concurrent use.
type Index struct {
	exposures map[string]record[policy.Exposure]
	policies  map[string]record[policy.Policy]
	mode      authz.Mode
}

// NewIndex returns an empty index.
func NewIndex() *Index {
	return &Index{exposures: map[string]record[policy.Exposure]{}, policies: map[string]record[policy.Policy]{}}
}

// Put adds a store record. It ignores kinds other than exposures, policies and the default access.
func (ix *Index) Put(kind, name string, version uint64, body []byte) {
	switch kind {
	case policy.KindExposure.Name:
		ix.exposures[name] = decode(policy.KindExposure, version, body)
	case policy.Kind.Name:
		ix.policies[name] = decode(policy.Kind, version, body)
	case authz.KindMode.Name:
		ix.mode = authz.DecodeMode(body)
	}
}

// Delete removes a store record, if the index has it.
func (ix *Index) Delete(kind, name string) {
	switch kind {
	case policy.KindExposure.Name:
		delete(ix.exposures, name)
	case policy.Kind.Name:
		delete(ix.policies, name)
	case authz.KindMode.Name:
		ix.mode = authz.Allow
	}
}

// Exposure returns a service's exposure. The value of a corrupt record is zero.
func (ix *Index) Exposure(name string) service.Doc[policy.Exposure] { return ix.exposures[name].Doc }

// Exposed returns the sorted names of the services that have an exposure.
func (ix *Index) Exposed() []string { return slices.Sorted(maps.Keys(ix.exposures)) }

// Labels returns the labels of a deployed service, or else those in the service's policy.
func (ix *Index) Labels(s *service.Snapshot) map[string]string {
	if s.Deployed() {
		return s.EffectiveDesired().Labels
	}
	return ix.policies[s.Service].Value.Labels
}

// ExternalRoute returns the gateways' route for a service, if it is exposed and not deployed.
func (ix *Index) ExternalRoute(name string) (routing.Route, bool) {
	e := ix.exposures[name]
	if !e.Value.External {
		return routing.Route{}, false
	}
	return routing.Route{
		Service: name, Sequence: e.Version, Visibility: ix.Access(&service.Snapshot{Service: name}).Visibility,
		Hosts: append([]string{naming.LocalHost(e.Value.Service)}, e.Value.HostNames...),
		// As in the service's view, the only request group is named after the service.
		Splits:          []routing.Split{{Percent: 100, Group: e.Value.Service, Allowed: []string{routing.AnyRevision}}},
		Limits:          routing.Limits{FirstByte: e.Value.RequestTimeout, Idempotent: e.Value.Idempotent},
		ViewConcurrency: e.Value.Concurrency,
	}, true
}
