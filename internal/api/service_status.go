package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

func (a *serviceAPI) GetStatus(ctx context.Context, req *fairleadv1.GetStatusRequest) (*fairleadv1.GetStatusResponse, error) {
	name := req.GetService()
	d, catalog, revisions, err := a.readService(ctx, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.GetStatusResponse{
		Service:            name,
		Kind:               string(d.Template.Kind),
		Generation:         d.Generation,
		ObservedGeneration: catalog.ObservedGeneration,
		Deleting:           d.Deleted,
		HostNames:          d.AllHostNames(),
		Paused:             d.Paused,
		DesiredTraffic:     wire.MapSlice(d.Traffic, trafficTargetProto),
		Pinned:             d.ExplicitlyPinned(),
		Warm:               catalog.Warm,
		WarmUntil:          wire.TimestampProto(catalog.WarmUntil),
		Traffic:            wire.MapSlice(catalog.Traffic, trafficShareProto),
		Rollout:            rolloutProto(a.Leader, name, catalog),
		Usage:              a.Usage.WorkloadUsage(name)[name],
	}
	out.Autoscaling, out.Scaling = workloadpb.AutoscalingProto(d.Autoscaling), conditionsProto(a.Leader.ScalingReasons(name))
	access, err := a.state.Access(ctx, name)
	if err != nil {
		return nil, err
	}
	out.Url, out.Access = a.access.describe(access)
	out.NamedBy = conditionsProto(a.routesNaming(ctx, name))
	out.Regions = conditionsProto(a.failover.conditions(ctx, name))
	cluster, err := a.state.ClusterState(ctx)
	sources, sourcesErr := a.lists.Status(ctx, name)
	if out.SourceTraffic = sources; err != nil || sourcesErr != nil {
		return nil, cmp.Or(err, sourcesErr)
	}
	routes, routesVersion, _, err := records.Get(ctx, a.Store, service.KindRoutes, name)
	if err != nil {
		return nil, err
	}
	if !d.IsPool() {
		out.Routes = a.routesStatus(name, routes, routesVersion, cluster)
	}
	out.Health = healthProto(a.health.withOtherSources(name, a.health.deployedHealth(&d, catalog, routes, revisions, cluster)))
	alerts, _ := a.alertsOf(ctx, name)
	out.Alerts, out.Certificates = conditionsProto(alerts), conditionsProto(a.access.certificates(access).States)
	out.Revisions = revisionsProto(revisions, catalog)
	out.Notes = placementWarnings(revisions, map[string]service.Catalog{name: catalog}, cluster)
	for _, r := range revisions {
		if catalog.Serves(r.Name) {
			out.Queue = r.Template.Queue
		}
		if catalog.Referenced(r.Name) {
			out.Notes = append(out.Notes, conditionsProto(health.LimitWarnings(r, cluster))...)
		}
	}
	out.Notes = append(out.Notes, conditionsProto(health.StoppedNotice(d), d.SleepWarnings(cluster), d.ListenerWarnings(catalog, cluster))...)
	if !d.Deleted {
		out.Notes = append(out.Notes, conditionsProto(a.brokenRoutes(ctx, name))...)
	}
	if !req.GetOmitInstances() {
		out.Instances = a.instanceStatuses(name, revisions, cluster)
	}
	out.MissingCredits = wire.MapSlice(service.FindStrandedCredits(cluster.InstancesOf(name), revisions, cluster), strandedCreditsProto)
	out.View, out.Subscribers = viewSubscribers(a.Views, name)
	out.Stops, out.Denied = pendingStops(a.Leader, name), int32(a.Views.DeniedCount(name))
	sagas, err := a.state.Sagas(ctx, name)
	if err != nil {
		return nil, err
	}
	for i := range sagas {
		sagas[i].RetryAt = state.NextRetry(sagas[i], a.Leader)
	}
	out.Deployment = deploymentProto(d, sagas)
	if kinds := d.PendingChanges(catalog, revisions, sagas); len(kinds) > 0 { // waiting for its first attempt
		out.Deployment = &fairleadv1.DeploymentStatus{Kind: kinds[0], State: string(saga.Waiting), Generation: d.Generation}
	}
	if i := slices.IndexFunc(sagas, d.BlockedBy); i >= 0 {
		out.FailedRelease = deploymentProto(d, sagas[i:i+1])
		out.Pinned = out.Pinned && sagas[i].Kind != service.WorkTraffic // the pin has not taken effect
	}
	return out, nil
}

// strandedCreditsProto converts the count of credits stranded at a gateway that hosts cannot reach.
func strandedCreditsProto(m service.StrandedCredits) *fairleadv1.StrandedCredits {
	return &fairleadv1.StrandedCredits{Gateway: m.Gateway, Credits: int32(m.Credits), Total: int32(m.Total), GatewayConnected: m.Reachable}
}

// alertsOf returns what `fairlead alerts` lists for a service. problems has those of them that are the
// service's own, or about its source, and are not merely informational.
func (a *serviceAPI) alertsOf(ctx context.Context, name string) (all, problems alert.List) {
	current, _ := a.Alerts.Current(name)
	readsCluster := a.readsCluster(ctx)
	for _, s := range current {
		note := s.WithOrigin().Note()
		if !readsCluster {
			note = s.ScopedNote()
		}
		all = append(all, note)
		if (s.Service == name || s.Details["source"] != "") && s.Severity() != condition.Info {
			problems = append(problems, note)
		}
	}
	return all, problems
}

func (d *deps) readsCluster(ctx context.Context) bool {
	allowed, _ := d.authorizer.permissions(ctx).allows(ctx, rbac.ReadCluster, "") // false after an error
	return allowed
}

func revisionsProto(revisions []service.Revision, c service.Catalog) []*fairleadv1.RevisionStatus {
	return wire.MapSlice(revisions, func(r service.Revision) *fairleadv1.RevisionStatus {
		return &fairleadv1.RevisionStatus{
			Name: r.Name, State: string(c.RevisionState(r)), Digest: r.Digest, CreatedAt: wire.TimestampProto(r.CreatedAt),
			Reason: r.Reason, ReasonCode: r.Code, Alias: r.Template.Metadata.Name,
			Image: r.Template.Container.PinnedImage(), Runtime: r.Template.Runtime,
		}
	})
}

// deploymentProto describes the unfinished saga, or else the latest. It returns nil if there is none.
func deploymentProto(d service.Desired, sagas []saga.Record) *fairleadv1.DeploymentStatus {
	if len(sagas) == 0 {
		return nil
	}
	r := sagas[len(sagas)-1]
	for _, s := range sagas {
		if s.Open() {
			r = s
		}
	}
	return &fairleadv1.DeploymentStatus{
		Revision: r.Subject, Attempt: r.Attempt, State: deploymentState(d, r), Step: state.CurrentStep(r),
		Error: r.Error, RetryAt: wire.TimestampProto(r.RetryAt), Generation: r.Generation, Kind: r.Kind,
		Held: cmp.Or(r.PauseReason, r.WaitingFor(), r.SuspendReason()), ReasonCode: string(r.Code),
	}
}

// deploymentState returns a saga's state as shown to users. A saga being undone is "running".
// One that an operator has aborted or discarded is "aborted".
func deploymentState(d service.Desired, r saga.Record) string {
	switch {
	case r.State == saga.Compensating:
		return string(saga.Running)
	case r.State == saga.Parked:
		return string(saga.Failed)
	case r.State == saga.Failed && !d.BlockedBy(r) && (r.Code == "" || d.StandingOf(r.Generation) == service.Aborted):
		return "aborted"
	}
	return string(r.State)
}

// routesStatus reports which gateways have acknowledged a service's routes. storeVersion is the
// version of the routes record, or 0 if there is none. Unreachable gateways never count as
// acknowledged.
func (a *serviceAPI) routesStatus(serviceName string, routes service.Routes, storeVersion uint64, cluster *service.ClusterState) *fairleadv1.RoutesStatus {
	out := &fairleadv1.RoutesStatus{Gateways: int32(len(cluster.Gateways))}
	for _, g := range cluster.Gateways {
		if g.Reachable() {
			out.Waiting += int32(g.State.Waiting[serviceName])
		} else {
			out.Unreachable = append(out.Unreachable, unreachableGatewayProto(g))
		}
	}
	if storeVersion == 0 {
		return out
	}
	v := view.Version{Incarnation: cluster.Incarnation, Epoch: a.Leader.Epoch().Number, Counter: storeVersion}
	out.Version = v.String()
	for _, s := range routes.Current.Splits {
		out.Traffic = append(out.Traffic, &fairleadv1.RouteTraffic{Revision: s.Revision, Percent: int32(s.Percent), RequestGroup: s.Group, Tag: s.Tag})
	}
	if out.Queuing = routes.Queueing(); out.Queuing {
		out.QueuingSince = wire.TimestampProto(routes.At)
	}
	for _, g := range cluster.Gateways {
		serving, _ := g.TableVersions()
		// Within an incarnation, the store's sequence number alone orders versions.
		acknowledged := serving.Incarnation == v.Incarnation && serving.Counter >= storeVersion
		switch {
		case !acknowledged:
			out.Behind = append(out.Behind, g.Name)
		case g.Reachable():
			out.Acknowledged++
		}
	}
	return out
}

func unreachableGatewayProto(g service.KnownGateway) *fairleadv1.UnreachableGateway {
	out := &fairleadv1.UnreachableGateway{Name: g.Name}
	if g.State != nil {
		out.LastSeenAge = durationpb.New(g.SinceLastSeen)
	}
	return out
}

// instanceStatuses returns a service's instances on all hosts, sorted by revision and slot.
func (a *serviceAPI) instanceStatuses(name string, revisions []service.Revision, cluster *service.ClusterState) []*fairleadv1.InstanceStatus {
	var out []*fairleadv1.InstanceStatus
	verdicts, slots := byInstance(a.health, name, func(s *engine.InstanceStatus) engine.InstanceStatus { return *s }), service.NewSlotFinder(revisions...)
	for _, i := range cluster.InstancesOf(name) {
		s := instanceProto(i, verdicts[i.ID], cluster)
		s.SlotState, s.Usage = slotState(i, slots), a.Usage.InstanceUsage(i.Host, i.ID)
		out = append(out, s)
	}
	slices.SortFunc(out, func(x, y *fairleadv1.InstanceStatus) int {
		return cmp.Or(cmp.Compare(x.Revision, y.Revision), cmp.Compare(x.Slot, y.Slot), cmp.Compare(x.Id, y.Id))
	})
	return out
}

func instanceProto(i fleet.Instance, health engine.InstanceStatus, cluster *service.ClusterState) *fairleadv1.InstanceStatus {
	out := &fairleadv1.InstanceStatus{
		Id: i.ID, Slot: i.Slot, Revision: i.Revision, State: string(cluster.ProcessState(i, instanceHealth(&health))),
		Pid: int32(i.Pid), Restarts: int32(i.Restarts), Host: i.Host, Zone: i.Zone,
		Eligibility: cmp.Or(string(health.Verdict), "unknown"), ExitReason: string(i.ExitReason),
		Address: i.Address, Detail: i.Detail, ExitStatus: i.ExitStatus, Pod: i.Pod, Node: i.Node, WaitReason: string(i.WaitReason),
	}
	h := cluster.Hosts[i.Host]
	if h.Reachable() || i.State == fleet.InstanceExited {
		return out
	}
	reason := fmt.Sprintf("%s %s ago, when host %s was last seen", i.State, h.SinceLastSeen.Round(time.Second), i.Host)
	if gateway := cluster.ReachableOnlyVia(i.Host); gateway != "" {
		reason += "; the host is still connected to gateway " + gateway
	}
	if out.Detail != "" {
		reason += "; " + out.Detail
	}
	out.Detail = reason
	return out
}

// slotState returns "leaving" if the instance's slot is being removed, "stray" if the instance runs
// without a slot, and otherwise "".
func slotState(i fleet.Instance, slots service.SlotFinder) string {
	switch {
	case slots.IsCurrent(i):
		return ""
	case slots.HasSlot(i), i.Displaced():
		return "leaving"
	case i.State == fleet.InstanceExited:
		return ""
	}
	return "stray"
}

func trafficShareProto(p service.TrafficShare) *fairleadv1.TrafficShare {
	return &fairleadv1.TrafficShare{Revision: p.Revision, Percent: int32(p.Percent), Tag: p.Tag}
}
