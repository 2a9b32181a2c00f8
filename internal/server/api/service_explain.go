package api

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

// ExplainService reports a service's problems and their causes, by comparing its stored and observed
// state. It works even if the service's records are corrupt, or only a gateway knows the service.
func (a *serviceAPI) ExplainService(ctx context.Context, req *connect.Request[fairleadv1.ExplainServiceRequest]) (*connect.Response[fairleadv1.ExplainServiceResponse], error) {
	name := req.Msg.GetService()
	s, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	if s.Empty() && a.state.GatewayWithOrphanedRoute(name) == "" {
		return respond(a.explainExternal(ctx, name, w.Gateways))
	}
	for i := range s.Sagas {
		s.Sagas[i].Value.RetryAt = rollout.NextRetry(s.Sagas[i].Value, a.leader)
	}
	health := a.health.snapshotHealth(s, w)
	release := rolloutStatus(a.leader, name, s.Catalog.Value)
	r := explain.Explain(explain.Input{
		Snapshot: s, Cluster: w, Health: health, IsLeader: a.leader.Leading(), PendingStops: a.leader.PendingStops(name), Now: time.Now(),
		Verdicts:      a.health.verdicts(name),
		Slow:          a.health.ejectedAsSlow(name),
		Rollout:       release,
		Scaling:       a.leader.ScalingReasons(name),
		ServiceAlerts: a.serviceAlerts(name, s.Catalog.Value), ClientAlerts: a.clientAlerts(ctx, name),
		OtherAlerts: slices.Concat(health.Alerts(), a.overrides.Conditions(ctx, name), a.healthFindings(name, w.InstancesOf(name)),
			a.secrets.Alerts(ctx, s.Desired.Value), a.clusterAlerts(s.Desired.Value)),
	})
	out := &fairleadv1.ExplainServiceResponse{Service: r.Service, Summary: conditionProto(r.Summary), Health: healthProto(health)}
	if lines := explain.Release(release); lines != nil {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: "release", Lines: conditionsProto(lines)})
	}
	if _, access := a.access.lookup(ctx, name); access != nil && s.Deployed() && !s.IsPool() {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: "access", Lines: []*fairleadv1.Condition{access}})
	}
	out.Sections = append(out.Sections, a.failover.sections(ctx, name)...)
	out.Sections = append(out.Sections, callerSections(ctx, a.defaults, name)...)
	out.Sections = append(out.Sections, a.access.httpsSections(name)...)
	out.Sections = append(out.Sections, sinkSections(a.sinks, name)...)
	for _, section := range r.Sections {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: section.Title, Lines: conditionsProto(section.Lines)})
	}
	return connect.NewResponse(out), nil
}

// explainExternal reports the reachability and health of a service that Fairlead does not deploy.
func (a *serviceAPI) explainExternal(ctx context.Context, name string, gateways []service.KnownGateway) (*fairleadv1.ExplainServiceResponse, error) {
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	access, err := a.state.Access(ctx, name)
	if err != nil {
		return nil, err
	}
	health := a.health.registeredHealth(name)
	out := &fairleadv1.ExplainServiceResponse{Service: name, Summary: conditionProto(access.Condition()), Health: healthProto(health)}
	findings := slices.Concat(a.leader.ServiceAlerts(name), explain.ExternalSaturationAlerts(name, gateways),
		explain.HandshakeAlerts(name, gateways), a.overrides.Conditions(ctx, name), a.healthFindings(name, nil), a.clientAlerts(ctx, name))
	if health.Observed && health.Desired() == 0 && access.Visibility != routetable.Hidden && !a.health.failsOver(ctx, name) {
		findings.Add("NoInstances", "The service has no instances, so gateways respond with 503. Register one, or run `fairlead unexpose {service}`.", name)
	}
	if len(findings) > 0 {
		out.Sections = []*fairleadv1.ExplainSection{{Title: "alerts", Lines: conditionsProto(findings)}}
	}
	out.Sections = append(out.Sections, a.failover.sections(ctx, name)...)
	out.Sections = append(out.Sections, callerSections(ctx, a.defaults, name)...)
	out.Sections = append(out.Sections, a.access.httpsSections(name)...)
	out.Sections = append(out.Sections, sinkSections(a.sinks, name)...)
	return out, nil
}

// healthFindings returns alerts for a service's failing instances, for failures that identify no
// instance, and for evidence that does not match its health contract.
func (a *serviceAPI) healthFindings(name string, processes []fleet.Instance) (lines alert.List) {
	for _, m := range a.discovery.SignalMismatches(name) {
		lines.Add("CapabilityMismatch", "The {class} health data does not match the service's health-check settings: {cause}", m.Signal, m.Text)
	}
	for _, t := range a.discovery.Traffic(name) {
		if t.HasUnattributedErrors() {
			lines.Add("UnattributedErrors", "{percent}% of the requests to {revision} from clients such as proxyless gRPC are failing. "+
				"Their reports do not identify instances, so no instance is ejected because of them. Run `fairlead instances {service}`.",
				math.Round(100*t.UnattributedErrors/t.UnattributedRequests), cmp.Or(t.Revision, name), name)
		}
	}
	return append(lines, a.outlierFindings(name, processes)...)
}

// clientAlerts reports clients that a service's policy denies but that still cache its view, and clients
// that did not apply its latest view.
func (a *serviceAPI) clientAlerts(ctx context.Context, name string) alert.List {
	var denied, rejecting alert.List
	all := a.views.Subscriptions(ctx, name, 0)
	for _, r := range all.Subscribers {
		switch state := r.State(); {
		case state == routing.SyncDenied && r.Connected && len(denied) < maxListedClients:
			denied.Add("ClientDenied", "{role}/{name} has been denied by policy for {duration}, but can use its cached endpoints until it exits.",
				r.Role, r.Name, r.DeniedFor)
		case state == routing.SyncRejected && len(rejecting) < maxListedClients:
			rejecting.Add("ClientRejectedUpdate", "{role}/{name} did not fully apply the latest update: {error}. Run `fairlead clients list {service}`.",
				r.Role, r.Name, r.NackReason, name)
		}
	}
	if more := all.Denied - len(denied); more > 0 {
		denied.Add("MoreClientsDenied", "{count} more clients are denied by policy. Run `fairlead clients list {service}`.", more, name)
	}
	return append(denied, rejecting...)
}

// maxOutlierFindings limits how many failing instances `fairlead explain` lists.
const maxOutlierFindings = 10

// outlierFindings returns alerts for instances with failing requests, whether ejected or not.
func (a *serviceAPI) outlierFindings(service string, processes []fleet.Instance) (lines alert.List) {
	instances, _ := a.discovery.InstanceStatuses(service)
	for _, x := range instances {
		if slices.ContainsFunc(processes, func(p fleet.Instance) bool { return p.ID == x.ID && !p.State.HasProcess() }) {
			continue // its verdict may predate the exit
		}
		if x.Rule == eligibility.FailingRequests || x.Explanation.Blocker != eligibility.NotBlocked || x.FailingCheck != "" {
			lines.Add("InstanceFailing", "Instance {instance}: {cause}. Verdict: {verdict} (rule {rule}).", x.ID, x.Explanation.Reason, x.Verdict, x.Rule)
		}
	}
	if more := len(lines) - maxOutlierFindings; more > 0 {
		lines = append(lines[:maxOutlierFindings],
			alert.New("MoreInstancesFailing", "{count} more instances have failing requests. Run `fairlead instances {service}`.", more, service))
	}
	return lines
}

// clusterAlerts returns the cluster's alerts, except those about jobs and other workloads' queues.
func (a *serviceAPI) clusterAlerts(d service.Desired) []alert.Alert {
	return slices.DeleteFunc(a.leader.Alerts(), func(x alert.Alert) bool {
		return x.Details["job"] != "" || x.Details["queue"] != "" && x.Details["queue"] != d.Template.Queue
	})
}
