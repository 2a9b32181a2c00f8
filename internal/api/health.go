package api

import (
	"cmp"
	"context"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// healthReader computes a service's health from its deployment state and its instances' health.
type healthReader struct {
	state     *state.Reader
	leader    Leader
	discovery Discovery
	tables    *table.DB
	sources   *orchestrator.Manager // may be nil
}

// deployedHealth returns the health of a service that Fairlead runs on its hosts.
func (hr *healthReader) deployedHealth(
	d *service.Desired, c service.Catalog, routes service.Routes, revisions []service.Revision, cluster *service.ClusterState,
) health.Summary {
	if !hr.leader.Leading() {
		return health.Summary{}
	}
	revoked := hr.state.Revocations.Contains(identity.ID{Role: identity.Service, Name: c.Service})
	// An instance without a verdict counts as healthy, so one healthy verdict can stand for all of them.
	verdicts, anyHealthy, doubt := map[string]service.InstanceHealth{}, false, engine.NoDoubt
	hr.discovery.VisitVerdicts(c.Service, func(s *engine.InstanceStatus) {
		if s.ProbeDoubt > doubt && c.Serves(s.Revision) {
			doubt = s.ProbeDoubt
		}
		if health := instanceHealth(s); health != service.InstanceHealthy || !anyHealthy {
			verdicts[s.ID], anyHealthy = health, anyHealthy || health == service.InstanceHealthy
		}
	})
	h := health.OfDeployed(c, revisions, cluster, verdicts, revoked)
	h.Restoring = routes.Withheld
	h.AwaitsVolume = slices.ContainsFunc(d.Template.VolumeNames(), func(name string) bool { return volume.IsReturning(cluster, name) })
	h.ApplyStartOrStop(d)
	addDoubt(&h, doubt)
	return h
}

func addDoubt(h *health.Summary, d engine.ProbeDoubt) {
	h.ServesDespiteProbes = h.ServesDespiteProbes || d == engine.RequestsSucceed
	h.ProbersCutOff = h.ProbersCutOff || d == engine.ProbersCutOff
}

// byInstance returns what describe derives from the verdict of each of a service's instances, by instance ID.
func byInstance[T any](hr *healthReader, name string, describe func(*engine.InstanceStatus) T) map[string]T {
	out := map[string]T{}
	hr.discovery.VisitVerdicts(name, func(s *engine.InstanceStatus) { out[s.ID] = describe(s) })
	return out
}

// registeredHealth returns the health of a service with self-registered or static instances.
func (hr *healthReader) registeredHealth(name string) health.Summary {
	h, observing := hr.addInstances(name, health.Summary{})
	h.Observed = observing
	return h
}

// addInstances counts the instances that are not deployed, except those of sources that have no traffic. A
// source that has traffic but no instance counts as one that is pending.
func (hr *healthReader) addInstances(name string, h health.Summary) (_ health.Summary, observing bool) {
	sources, provided := table.Get(hr.tables.Snapshot(), policy.KindSources, name).Value, map[string]bool{}
	revoked := table.Get(hr.tables.Snapshot(), policy.Kind, name).Value.MTLS &&
		hr.state.Revocations.Contains(identity.ID{Role: identity.Service, Name: name})
	observing = hr.discovery.VisitVerdicts(name, func(s *engine.InstanceStatus) {
		source, listed := sources.Get(s.Group)
		unused := sources.Weighted && source.Percent == 0 || !listed && s.Group != "" || sources.Declared() && s.Source == registry.Host
		if !s.Gone && !s.Terminating && !s.Duplicate && !unused {
			health := instanceHealth(s)
			if revoked { // clients refuse its certificate
				health, h.IdentityRevoked = service.InstanceUnhealthy, true
			}
			h.Add(health)
			addDoubt(&h, s.ProbeDoubt)
			provided[s.Group] = true
		}
	})
	for _, source := range sources.List {
		if source.Percent > 0 && source.Type != policy.DeployedSource && !provided[source.Name] && h.Desired() > 0 {
			h.Pending++
		}
	}
	if hr.sources != nil {
		h.SourceUnreadable = slices.ContainsFunc(hr.sources.Unreadable(name), func(unreadable string) bool {
			_, hasTraffic := sources.Find(func(x policy.Source) bool { return x.Orchestrator == unreadable && x.Percent > 0 })
			return hasTraffic || !sources.Weighted
		})
	}
	return h, observing
}

// withOtherSources returns the health of a whole service, given that of its deployment.
func (hr *healthReader) withOtherSources(name string, h health.Summary) health.Summary {
	sources := table.Get(hr.tables.Snapshot(), policy.KindSources, name).Value
	if !sources.External() {
		return h
	}
	if deployed, _ := sources.Deployed(); deployed.Percent == 0 {
		h = health.Summary{Observed: h.Observed}
	} else if h.NoRevision {
		h = health.Summary{Observed: h.Observed, Pending: 1}
	}
	h, _ = hr.addInstances(name, h)
	return h
}

// snapshotHealth returns the health of the service in s, whether deployed, self-registered or static.
func (hr *healthReader) snapshotHealth(s *service.Snapshot, cluster *service.ClusterState) health.Summary {
	if s.Empty() {
		return hr.registeredHealth(s.Service)
	}
	revisions := wire.MapSlice(s.Revisions, func(r service.Doc[service.Revision]) service.Revision { return r.Value })
	return hr.withOtherSources(s.Service, hr.deployedHealth(&s.Desired.Value, s.Catalog.Value, s.Routes.Value, revisions, cluster))
}

func instanceHealth(s *engine.InstanceStatus) service.InstanceHealth {
	switch {
	case s.Rule == eligibility.OperatorEjected:
		return service.InstanceOverridden
	case s.Rule == eligibility.Standby:
		return service.InstanceStandby
	case s.Verdict == view.Ineligible:
		return service.InstanceUnhealthy
	case s.OnTrial:
		return service.InstanceOnTrial
	case s.FailuresUnconfirmed:
		return service.InstanceDoubted
	case s.HealthUnknown:
		return service.InstanceUnknown
	case s.Rule == eligibility.Starting:
		return service.InstanceStarting
	}
	return service.InstanceHealthy
}

var healthStates = map[health.State]fairleadv1.HealthState{
	health.Unknown:  fairleadv1.HealthState_HEALTH_STATE_UNKNOWN,
	health.Ready:    fairleadv1.HealthState_HEALTH_STATE_READY,
	health.Degraded: fairleadv1.HealthState_HEALTH_STATE_DEGRADED,
	health.Down:     fairleadv1.HealthState_HEALTH_STATE_DOWN,
}

func healthProto(h health.Summary) *fairleadv1.ServiceHealth {
	state, reason := h.State()
	return &fairleadv1.ServiceHealth{
		State: healthStates[state], ReasonCode: string(reason), Desired: int32(h.Desired()),
		Healthy: int32(h.Healthy), Unhealthy: int32(h.Unhealthy), Pending: int32(h.Pending), Overridden: int32(h.Overridden),
		Unreachable: int32(h.Unreachable), UnreachableHosts: h.UnreachableHosts, Unknown: int32(h.Unknown), Standby: int32(h.Standby),
	}
}

// checkServiceExists returns an error if a service has no instances, source or desired state, or if
// the name is that of a pool, which discovery does not track.
func (hr *healthReader) checkServiceExists(ctx context.Context, name string) error {
	d, _, err := hr.state.Desired(ctx, name)
	if err == nil && !d.IsPool() {
		return nil
	}
	if all, _ := hr.discovery.InstanceVerdicts(name); len(all) > 0 {
		return nil
	}
	if _, _, exposed, _ := records.Get(ctx, hr.state.Store, policy.KindExposure, name); exposed || hr.failsOver(ctx, name) {
		return nil
	}
	for _, key := range []store.Key{ownership.RegisteredSettingsKey(name), records.Key(ownership.KindDeclared, name)} {
		if _, err := hr.state.Store.Get(ctx, key); err == nil {
			return nil
		}
	}
	// Discovery sees a source's instances only after its next tick.
	if owner, err := ownership.Owner(ctx, hr.state.Store, name); err != nil ||
		owner != "" && owner != ownership.Host && owner != ownership.Job {
		return err
	}
	return cmp.Or(err, d.RequirePort("endpoints, clients or health checks in discovery"))
}

// failsOver reports whether a service's policy lists other regions, so that it needs no instances here.
func (hr *healthReader) failsOver(ctx context.Context, name string) bool {
	p, _, _, _ := records.Get(ctx, hr.state.Store, policy.Kind, name)
	return p.Failover != nil
}

// sortedInstances returns a service's instances by revision and slot, or false if not yet known.
func (hr *healthReader) sortedInstances(serviceName string) ([]engine.InstanceStatus, bool) {
	all, observing := hr.discovery.InstanceVerdicts(serviceName)
	slices.SortFunc(all, func(x, y engine.InstanceStatus) int {
		return cmp.Or(cmp.Compare(x.Revision, y.Revision), cmp.Compare(x.Slot, y.Slot), cmp.Compare(x.ID, y.ID))
	})
	return all, observing
}
