package controller

import (
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// FailoverGateways returns the listeners through which the service's direct clients may reach other
// regions. They follow the rules for activators. If there are none, cause explains why.
func (s State) FailoverGateways(service string, gateways routing.GatewayListeners) (addresses []string, cause string) {
	access := s.cache.activatorAccess(service)
	addresses = activators(access.Visibility, gateways)
	switch {
	case s.cache.snapshot(service).UsesMTLS():
		return nil, "The service requires mTLS, and clients would call gateways in plaintext."
	case access.Visibility == routetable.Hidden:
		return nil, access.Condition().Message
	case len(addresses) > 0:
		return addresses, ""
	case access.Visibility == routetable.Internal:
		return nil, "The service is cluster-local, and no gateway has an --internal-listen address."
	}
	return nil, "No gateway has an HTTP listener that clients can reach."
}

// InstanceCounts returns how many instances a revision should have, and how many it is known to have
// had ready after the last successful deploy or scale. ok is false unless Fairlead deploys it.
func (s State) InstanceCounts(service, revision string) (desired, reached int, ok bool) {
	snapshot := s.cache.snapshot(service)
	r, c := snapshot.Revision(revision), snapshot.Catalog.Value
	if !r.Exists() {
		return 0, 0, false
	}
	if reached = c.Instances; c.Autoscaling.Enabled() || snapshot.Autoscaled() {
		reached = 0 // the autoscaler does not wait for the instances that it adds
	}
	return min(snapshot.InstanceCount(r.Value), len(r.Value.Slots)+len(r.Value.Leaving)), reached, true
}

// IsHidden reports whether gateways refuse the service's requests on every listener.
func (s State) IsHidden(service string) bool {
	return s.cache.activatorAccess(service).Visibility == routetable.Hidden
}
