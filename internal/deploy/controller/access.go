package controller

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/exposure"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// tombstone returns the route that withdraws a service. It keeps the service's visibility, because
// gateways can report that a service was deleted.
func (sc *storeCache) tombstone(s *service.Snapshot) routing.Route {
	visibility := max(s.Routes.Value.Current.Visibility, sc.accessOf(s).Visibility)
	return routing.Route{Service: s.Service, Deleted: true, Visibility: visibility}
}

// accessOf returns who can reach the service through gateways.
func (sc *storeCache) accessOf(s *service.Snapshot) exposure.Access {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Access(s).InEffect()
}

func (sc *storeCache) regionHold() policy.Hold {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Hold()
}

func (sc *storeCache) policy(name string) service.Doc[policy.Policy] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Policy(name)
}

func (sc *storeCache) exposureRecord(name string) service.Doc[policy.Exposure] {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return sc.access.Exposure(name)
}

// changesPublishedSettings reports whether the update changes the visibility, protocol, labels, application
// or sleep state of a routed service, or stops or starts it. These are published with the routes, but derived from other records.
func (u *cacheUpdate) changesPublishedSettings() bool {
	for name, after := range u.edited {
		before := u.original[name]
		if r, routed := publishedRoute(after); !routed || r.Deleted || before == nil {
			continue
		}
		if before.ClusterLocal() != after.ClusterLocal() || before.Protocol() != after.Protocol() ||
			before.Catalog.Value.Sleep.Asleep() != after.Catalog.Value.Sleep.Asleep() || before.Stopped() != after.Stopped() ||
			publishedApplication(before) != publishedApplication(after) ||
			!maps.Equal(before.EffectiveDesired().Labels, after.EffectiveDesired().Labels) {
			return true
		}
	}
	return false
}

// publishedApplication returns the application whose short names reach the service. Joining is authorized for
// the requested template, so a routed revision does not count.
func publishedApplication(s *service.Snapshot) string {
	if s.Desired.Value.Deleted {
		return ""
	}
	return s.Desired.Value.Template.Application
}

// IsExposed reports whether an operator has exposed the service.
func (s State) IsExposed(service string) bool { return s.cache.exposureRecord(service).Exists() }

// GatewayListeners returns the addresses at which clients should reach gateways.
func (s State) GatewayListeners() routing.GatewayListeners {
	return service.GatewayListeners(s.cluster.knownGateways())
}

// ViewAttributes returns a with the service's routing rules and, if it is deployed, its protocol, its labels and
// the gateways' listeners that serve it. A change in the service also triggers RoutesChanged.
func (s State) ViewAttributes(service string, a view.Attributes, gateways routing.GatewayListeners) view.Attributes {
	snapshot := s.cache.snapshot(service)
	if a.CallerPaths != "" && !s.cache.accessOf(snapshot).EnforcesCallerPaths(snapshot) {
		a.Callers, a.CallerPaths, a.CallersOnAllPaths = a.CallersOnAllPaths, "", nil
	}
	if a.Rules = s.cache.attachedRules(service); !snapshot.Deployed() {
		return a
	}
	t := snapshot.MainTemplate()
	a.Deployed, a.Protocol, a.Labels = true, t.EffectiveProtocol(), snapshot.EffectiveDesired().Labels
	a.Application = publishedApplication(snapshot)
	// During an outage, only gateways learn from hosts that an instance is unready or was replaced.
	a.Failover.Gateways = s.cache.activators(snapshot, s.cache.accessOf(snapshot), gateways)
	limits := snapshot.Routes.Value.Current.Limits
	a.ServicePort, a.Concurrency, a.Idempotent = cmp.Or(t.ServicePort, t.Container.Port), t.Concurrency, limits.Idempotent
	if t.HasTunnel() {
		a.FurtherPorts, a.AllPorts = t.FurtherPorts, t.AllPorts
	}
	a.TimeoutMillis = int(cmp.Or(limits.FirstByte, routing.DefaultFirstByteTimeout).Milliseconds())
	for _, split := range snapshot.Routes.Value.Current.Splits {
		for _, name := range split.Allowed {
			r := snapshot.Revision(name)
			a.SessionAffinity = a.SessionAffinity || r.Value.Template.SessionAffinity
			if r.Exists() && r.Value.Template.EffectiveProtocol() != a.ProtocolOf(name) {
				a.Protocols = append(a.Protocols, view.RevisionProtocol{Revision: name, Protocol: r.Value.Template.EffectiveProtocol()})
			}
		}
	}
	slices.SortFunc(a.Protocols, func(x, y view.RevisionProtocol) int { return cmp.Compare(x.Revision, y.Revision) })
	if drain := limits.Drain; drain > 0 {
		a.DrainSeconds = int((drain + time.Second - 1) / time.Second)
	}
	a.ScaledToZero = snapshot.Catalog.Value.Sleep.Asleep() && !snapshot.Stopped()
	switch s.cache.accessOf(snapshot).Visibility {
	case routing.Public:
		if a.Gateways = gateways.Public; len(a.Gateways) == 0 {
			a.Gateways = gateways.Internal
		}
	case routing.Internal:
		a.Gateways = gateways.Internal
	}
	return a
}

// FailoverGateways returns the listeners through which the service's direct clients may reach other
// regions. They follow the rules for activators. If there are none, cause explains why.
func (s State) FailoverGateways(service string, gateways routing.GatewayListeners) (addresses []string, cause string) {
	snapshot := s.cache.snapshot(service)
	access := s.cache.accessOf(snapshot)
	switch addresses = s.cache.activators(snapshot, access, gateways); {
	case !access.Routed:
		return nil, "Gateways have no route to the service. Run `fairlead expose " + service + " --visibility cluster-local`."
	case len(addresses) == 0:
		return nil, "No gateway has a listener that clients can reach."
	}
	return addresses, ""
}

// InstanceCounts returns how many instances a revision should have, and how many it is known to have
// had ready after the last successful deploy or scale. ok is false unless Fairlead deploys it.
func (s State) InstanceCounts(service, revision string) (desired, reached int, ok bool) {
	snapshot := s.cache.snapshot(service)
	r, c := snapshot.Revision(revision), snapshot.Catalog.Value
	if !r.Exists() {
		return 0, 0, false
	}
	if snapshot.Starting() {
		return 0, 0, true // as before its first deploy
	}
	if reached = c.Instances; c.Autoscaling.Enabled() || snapshot.Scaling().Autoscaled() {
		reached = 0 // the autoscaler does not wait for the instances that it adds
	}
	return min(snapshot.Scaling().InstanceCount(r.Value), len(r.Value.Slots)+len(r.Value.Leaving)), reached, true
}

// IsHidden reports whether gateways refuse the service's requests even from authenticated callers.
func (s State) IsHidden(service string) bool {
	return !s.cache.accessOf(s.cache.snapshot(service)).Routed
}
