// Package exposure decides which gateway listeners serve a service. The decision combines the
// service's deployment, its policy and its [Exposure], and reaches gateways as part of the route.
// The package uses no clock, I/O or goroutines.
package exposure

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Normalize returns e with its defaults applied, or a [*naming.InputError].
func Normalize(e policy.Exposure) (_ policy.Exposure, err error) {
	if e.TCPPort < 0 || e.TCPPort > math.MaxUint16 {
		return e, naming.Invalidf("use a port from 1 to 65535", "invalid exposure.tcpPort %d", e.TCPPort)
	} else if e.TCPPort != 0 && (len(e.HostNames) > 0 || e.Idempotent) {
		return e, naming.Invalidf("remove them", "exposure.hostNames and exposure.idempotent have no effect with a TCP port")
	}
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
	e.Concurrency = cmp.Or(e.Concurrency, workload.DefaultConcurrency)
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
	sources   map[string]record[policy.Sources]
	mode      authz.Mode
	hold      policy.Hold
}

// NewIndex returns an empty index.
func NewIndex() *Index {
	return &Index{
		exposures: map[string]record[policy.Exposure]{}, policies: map[string]record[policy.Policy]{}, sources: map[string]record[policy.Sources]{},
	}
}

// Put adds a store record. It ignores kinds other than exposures, policies, sources, the hold and the default access.
func (ix *Index) Put(kind, name string, version uint64, body []byte) {
	switch kind {
	case policy.KindExposure.Name:
		ix.exposures[name] = decode(policy.KindExposure, version, body)
	case policy.Kind.Name:
		ix.policies[name] = decode(policy.Kind, version, body)
	case policy.KindSources.Name:
		ix.sources[name] = decode(policy.KindSources, version, body)
	case authz.KindMode.Name:
		ix.mode = authz.DecodeMode(body)
	case policy.KindHold.Name:
		ix.hold, _ = policy.KindHold.Decode(body)
	}
}

// Delete removes a store record, if the index has it.
func (ix *Index) Delete(kind, name string) {
	switch kind {
	case policy.KindExposure.Name:
		delete(ix.exposures, name)
	case policy.Kind.Name:
		delete(ix.policies, name)
	case policy.KindSources.Name:
		delete(ix.sources, name)
	case authz.KindMode.Name:
		ix.mode = authz.Allow
	case policy.KindHold.Name:
		ix.hold = policy.Hold{}
	}
}

// Hold returns the region's hold.
func (ix *Index) Hold() policy.Hold { return ix.hold }

// Exposure returns a service's exposure. The value of a corrupt record is zero.
func (ix *Index) Exposure(name string) service.Doc[policy.Exposure] { return ix.exposures[name].Doc }

// Policy returns a service's policy. The value of a corrupt record is zero.
func (ix *Index) Policy(name string) service.Doc[policy.Policy] { return ix.policies[name].Doc }

// ListsSources reports whether a service lists its sources. Gateways then serve it only if it is exposed, so
// that a deploy cannot make its other instances public.
func (ix *Index) ListsSources(name string) bool { return ix.sources[name].Exists() }

// SessionAffinity reports whether a service's policy turns session affinity on.
func (ix *Index) SessionAffinity(name string) bool { return ix.policies[name].Value.SessionAffinity }

// Owner returns the owner in the service's policy, or "".
func (ix *Index) Owner(name string) string { return ix.policies[name].Value.Owner }

// Exposed returns the sorted names of the services that have an exposure.
func (ix *Index) Exposed() []string { return slices.Sorted(maps.Keys(ix.exposures)) }

// Labels returns the labels of a deployed service, or else those in the service's policy.
func (ix *Index) Labels(s *service.Snapshot) map[string]string {
	if s.Deployed() {
		return s.EffectiveDesired().Labels
	}
	return ix.policies[s.Service].Value.Labels
}

// Route returns the gateways' route for a service, and whether it has one. deployed is the route of its
// revisions, if routed is set.
func (ix *Index) Route(s *service.Snapshot, deployed routing.Route, routed bool) (routing.Route, bool) {
	e, access := ix.exposures[s.Service], ix.Access(s).InEffect()
	live := routed && !deployed.Deleted
	if !e.Value.External && !(access.HasOtherSources && e.Exists()) {
		if live {
			deployed.Visibility, deployed.TCP = max(deployed.Visibility, access.Visibility), access.TCP
			deployed.Paths = access.Paths.Encode()
		}
		return deployed, routed
	}
	r := routing.Route{
		Service: s.Service, Sequence: e.Version, Visibility: access.Visibility, TCP: access.TCP, Paths: access.Paths.Encode(),
		Hosts: append([]string{naming.LocalHost(s.Service)}, e.Value.HostNames...),
		// As in the service's view, the only request group is named after the service.
		Splits:          []routing.Split{{Percent: 100, Group: s.Service, Allowed: []string{routing.AnyRevision}}},
		Limits:          routing.Limits{FirstByte: e.Value.RequestTimeout, Idempotent: e.Value.Idempotent},
		ViewConcurrency: cmp.Or(e.Value.Concurrency, workload.DefaultConcurrency),
	}
	if !live { // it replaces any tombstone
		return r, true
	}
	r.Sequence, r.Visibility, r.Revoked = max(r.Sequence, deployed.Sequence), max(r.Visibility, deployed.Visibility), deployed.Revoked
	r.Hosts = append(r.Hosts, slices.DeleteFunc(slices.Clone(deployed.Hosts), func(h string) bool { return slices.Contains(r.Hosts, h) })...)
	if len(deployed.Splits) > 0 {
		r.Splits, r.Limits.Drain, r.Limits.MaxWaiting = deployed.Splits, deployed.Limits.Drain, deployed.Limits.MaxWaiting
		r.Limits.FirstByte = cmp.Or(r.Limits.FirstByte, deployed.Limits.FirstByte)
	}
	if !access.HasOtherSources {
		r.Splits, r.Limits, r.ViewConcurrency = deployed.Splits, deployed.Limits, 0
		r.Limits.FirstByte = cmp.Or(r.Limits.FirstByte, e.Value.RequestTimeout)
	}
	return r, true
}
