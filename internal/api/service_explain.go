package api

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/health"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// ExplainService reports a service's problems and their causes, by comparing its stored and observed
// state. It works even if the service's records are corrupt, or only a gateway knows the service.
func (a *serviceAPI) ExplainService(ctx context.Context, req *fairleadv1.ExplainServiceRequest) (*fairleadv1.ExplainServiceResponse, error) {
	name := req.GetService()
	s, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	if s.Empty() && a.state.GatewayWithOrphanedRoute(name) == "" {
		if owner, _ := ownership.Owner(ctx, a.Store, name); owner == ownership.Job {
			return a.explainJob(ctx, name)
		}
		return a.explainExternal(ctx, name)
	}
	for i := range s.Sagas {
		s.Sagas[i].Value.RetryAt = state.NextRetry(s.Sagas[i].Value, a.Leader)
	}
	health := a.health.snapshotHealth(s, w)
	if req.GetCallsOnly() {
		return a.withCalls(ctx, &fairleadv1.ExplainServiceResponse{Service: name, Health: healthProto(health)}, isReleasing(s)), nil
	}
	release := rolloutStatus(a.Leader, name, s.Catalog.Value)
	alerts, problems := a.alertsOf(ctx, name)
	r := explain.Explain(explain.Input{
		Snapshot: s, Cluster: w, Health: health, IsLeader: a.Leader.Leading(), PendingStops: a.Leader.PendingStops(name), Now: time.Now(),
		Verdicts: byInstance(a.health, name, instanceHealth),
		Slow:     byInstance(a.health, name, func(s *engine.InstanceStatus) bool { return s.Rule == eligibility.PersistentlySlow }),
		Rollout:  release,
		Scaling:  a.Leader.ScalingReasons(name),
		Alerts:   alerts, Problems: problems, ClientAlerts: a.clientAlerts(ctx, name),
		Advice: append(a.healthFindings(name, w.InstancesOf(name)), a.secretAdvice(ctx, s)...),
	})
	out := &fairleadv1.ExplainServiceResponse{Service: r.Service, Summary: wire.ConditionProto(r.Summary), Health: healthProto(health)}
	out.Sections = section("release", explain.Release(release))
	if _, access := a.access.lookup(ctx, name); access != nil && s.Deployed() && !s.IsPool() {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: "access", Lines: []*fairleadv1.Condition{access}})
	}
	out.Sections = append(out.Sections, a.commonSections(ctx, name)...)
	for _, s := range r.Sections {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: s.Title, Lines: conditionsProto(s.Lines)})
	}
	return a.withCalls(ctx, out, isReleasing(s)), nil
}

// dropSelfReferences removes from an explanation the advice to ask for it, which it has from the alerts that it quotes.
func dropSelfReferences(out *fairleadv1.ExplainServiceResponse) {
	lines := []*fairleadv1.Condition{out.GetSummary()}
	for _, s := range out.GetSections() {
		lines = append(lines, s.GetLines()...)
	}
	for _, c := range lines {
		if c != nil {
			c.Message = strings.ReplaceAll(c.GetMessage(), " Run `fairlead explain "+out.GetService()+"`.", "")
		}
	}
}

// secretAdvice reports the secrets that cannot be read or are outdated, and says so if a rollback is the cause.
func (a *serviceAPI) secretAdvice(ctx context.Context, s *service.Snapshot) alert.List {
	rolledBack := s.Releases().SecretsRolledBack()
	return slices.Concat(rolledBack, slices.DeleteFunc(a.Secrets.Alerts(ctx, s.Desired.Value), func(x alert.Alert) bool {
		return x.Reason == "SecretOutdated" && slices.ContainsFunc(rolledBack, func(r alert.Alert) bool { return r.Details["secret"] == x.Details["secret"] })
	}))
}

// isReleasing reports whether a deploy is unfinished or has failed.
func isReleasing(s *service.Snapshot) bool {
	_, failed := s.Operations().FailedRelease()
	return failed || slices.ContainsFunc(s.Sagas, func(r service.Doc[saga.Record]) bool { return r.Value.Open() && r.Value.Kind == service.WorkDeploy })
}

// explainJob reports the state of a job's latest run, and its failed tasks.
func (d *deps) explainJob(ctx context.Context, name string) (*fairleadv1.ExplainServiceResponse, error) {
	jobs := &jobAPI{d}
	j, err := jobs.describe(ctx, name)
	if err != nil {
		return nil, err
	}
	summary, run := alert.New("NoRuns", "The job has not run yet. To start it, run `fairlead job run {job}`.", name), j.GetLatestRun()
	if run != nil {
		if detailed, err := jobs.GetRun(ctx, &fairleadv1.GetRunRequest{Run: run.GetName()}); err == nil { // it may just have left the history
			run = detailed.GetRun()
		}
		summary = alert.New("LatestRun", "The job's latest run is {run} ({state}). For details, run `fairlead status {job}`.",
			run.GetName(), strings.ToLower(strings.TrimPrefix(run.GetState().String(), "RUN_STATE_")), name)
	}
	var tasks alert.List
	for _, t := range run.GetTasks() {
		if t.GetLastError() != "" && len(tasks) < maxInstanceFindings {
			tasks.Add("TaskFailed", "Task {task} ({state}): {error}", t.GetIndex(), t.GetState(), t.GetLastError())
		}
	}
	out := &fairleadv1.ExplainServiceResponse{Service: name, Summary: wire.ConditionProto(summary)}
	if lines := slices.Concat(j.GetConditions(), run.GetConditions(), conditionsProto(tasks)); len(lines) > 0 {
		out.Sections = []*fairleadv1.ExplainSection{{Title: "job", Lines: lines}}
	}
	return d.withCalls(ctx, out, len(tasks) > 0 || run.GetState() == fairleadv1.RunState_RUN_STATE_FAILED), nil
}

// explainExternal reports the reachability and health of a service that Fairlead does not deploy.
func (a *serviceAPI) explainExternal(ctx context.Context, name string) (*fairleadv1.ExplainServiceResponse, error) {
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	access, err := a.state.Access(ctx, name)
	if err != nil {
		return nil, err
	}
	health := a.health.registeredHealth(name)
	alerts, problems := a.alertsOf(ctx, name)
	summary := describeExternalHealth(health)
	if len(problems) > 0 {
		summary = problems[0]
	}
	out := &fairleadv1.ExplainServiceResponse{Service: name, Summary: wire.ConditionProto(summary), Health: healthProto(health)}
	out.Sections = slices.Concat(
		section("alerts", alerts),
		section("instances", a.healthFindings(name, nil)),
		section("clients", a.clientAlerts(ctx, name)),
		section("access", alert.List{access.Condition()}),
		a.commonSections(ctx, name),
	)
	return a.withCalls(ctx, out, false), nil
}

// commonSections returns the sections that a service has whatever the source of its instances.
func (a *serviceAPI) commonSections(ctx context.Context, name string) []*fairleadv1.ExplainSection {
	https := a.access.https(ctx, name)
	plaintext, _ := a.defaults.MTLS.Plaintext(ctx, name) // only informative
	return slices.Concat(
		section("requests", a.explainRequests(name)),
		section("route health", a.explainRouteHealth(name)),
		section("sources", a.explainSources(ctx, name)),
		section("routing rules", a.routesNaming(ctx, name)),
		section("mtls", plaintext),
		section("regions", a.failover.conditions(ctx, name)),
		section("callers", explainCallers(ctx, a.defaults, a.authorizer.permissions(ctx), name)),
		section("https", slices.Concat(https.Alerts.Notes(), https.States)),
		section("sinks", a.Sinks.Explain(name)),
	)
}

// explainRouteHealth describes the routes that some of a service's instances fail.
func (a *serviceAPI) explainRouteHealth(name string) (lines alert.List) {
	for _, r := range a.Discovery.Routes(name) {
		if r.Reason != "" {
			lines = append(lines, engine.DescribeRoute(r.RouteHealth))
		}
	}
	return lines
}

// explainSources describes the traffic and health of the sources that a service names, and its latest move.
func (a *serviceAPI) explainSources(ctx context.Context, name string) (lines alert.List) {
	t, err := a.lists.Status(ctx, name)
	if err != nil {
		lines.Add("SourcesUnreadable", "Its list of sources cannot be read: {error}. Apply its manifest again.", err)
	}
	for _, s := range t.GetSources() {
		lines = append(lines, alert.New("SourceShare", "{name} ({type}): {healthy} of {total} instances are healthy.",
			s.GetName(), s.GetType(), s.GetHealthy(), s.GetInstances()).
			AppendIf(s.GetUnknown() > 0, " The health of {unknown} is unknown.", s.GetUnknown()).
			AppendIf(t.GetWeighted(), " It has {percent}% of the traffic.", s.GetPercent()).
			AppendIf(s.GetPercent() != s.GetDesiredPercent(), " Its weight asks for {desired}%.", s.GetDesiredPercent()))
	}
	for _, m := range a.Sources.Mismatches(name) {
		lines.Add("InstancesUnmatched", "In {source}, {cause}. They get no traffic.", m.Orchestrator, m.String())
	}
	if r := t.GetRollout(); r != nil {
		lines = append(lines, alert.Alert{Reason: alert.Reason(r.GetReasonCode()), Message: r.GetMessage()})
	}
	return lines
}

// section returns one section, or none if there are no lines.
func section(title string, lines alert.List) []*fairleadv1.ExplainSection {
	if len(lines) == 0 {
		return nil
	}
	return []*fairleadv1.ExplainSection{{Title: title, Lines: conditionsProto(lines)}}
}

// describeExternalHealth returns the headline for a service that Fairlead does not deploy, and that has
// no alerts.
func describeExternalHealth(h health.Summary) alert.Alert {
	switch {
	case !h.Observed:
		return alert.New("NotObserved", "Health is not available, because this replica is starting or is not the leader.")
	case h.Desired()+h.Standby == 0:
		return alert.New("NoInstances", "The service has no instances in this region.")
	}
	return alert.New("InstanceHealth", "{healthy} of {total} instances are healthy.", h.Healthy, h.Desired()).
		AppendIf(h.Unknown > 0, " The health of {unknown} is unknown.", h.Unknown)
}

// healthFindings returns findings for a service's failing instances, for failures that identify no
// instance, and for evidence that does not match its health contract.
func (a *serviceAPI) healthFindings(name string, processes []fleet.Instance) (lines alert.List) {
	for _, m := range a.Discovery.SignalMismatches(name) {
		lines.Add("CapabilityMismatch", "The {class} health data does not match the service's health-check settings: {cause}", m.Signal, m.Text)
	}
	for _, t := range a.Discovery.Traffic(name) {
		if t.HasUnattributedErrors() {
			lines.Add("UnattributedErrors", "{percent}% of the requests to {revision} from clients such as proxyless gRPC are failing. "+
				"Their reports do not identify instances, so no instance is ejected because of them. Run `fairlead instances {service}`.",
				math.Round(100*t.UnattributedErrors/t.UnattributedRequests), cmp.Or(t.Revision, name), name)
		}
	}
	return append(lines, a.instanceFindings(name, processes)...)
}

// clientAlerts reports clients that a service's policy denies but that still cache its view, and clients
// that did not apply its latest view.
func (a *serviceAPI) clientAlerts(ctx context.Context, name string) alert.List {
	var denied, rejecting alert.List
	all := a.Views.Subscriptions(ctx, name, 0)
	for _, r := range all.Subscribers {
		switch state := r.State(); {
		case state == routing.SyncDenied && r.Connected && len(denied) < maxListedClients:
			denied.Add("ClientDenied", "{role}/{name} has been denied by policy for {duration}, so its requests fail.",
				r.Role, r.Name, r.DeniedFor)
		case state == routing.SyncRejected && len(rejecting) < maxListedClients:
			rejecting.Add("ClientRejectedUpdate", "{role}/{name} did not fully apply the latest update: {error}. Run `fairlead discovery clients {service}`.",
				r.Role, r.Name, r.NackReason, name)
		}
	}
	if more := all.Denied - len(denied); more > 0 {
		denied.Add("MoreClientsDenied", "{count} more clients are denied by policy. Run `fairlead discovery clients {service}`.", more, name)
	}
	return append(denied, rejecting...)
}

// maxInstanceFindings limits how many instances with a problem `fairlead explain` lists.
const maxInstanceFindings = 10

// instanceFindings gives the cause for each instance that has a problem, whether ejected or not.
func (a *serviceAPI) instanceFindings(service string, processes []fleet.Instance) (lines alert.List) {
	instances, _ := a.Discovery.InstanceStatuses(service)
	running := make(map[string]bool, len(processes))
	for _, p := range processes {
		running[p.ID] = p.State.HasProcess()
	}
	unknown, standby := 0, 0
	for _, x := range instances {
		hasProcess, deployed := running[x.ID]
		cause, summary := x.Explanation.Reason, x.Explanation.Summary
		switch {
		case x.Gone || x.Terminating || deployed && !hasProcess: // its verdict may predate the exit
			continue
		case x.Rule == eligibility.OperatorEjected, x.Rule == eligibility.Starting && deployed: // reported elsewhere
			continue
		case x.Rule == eligibility.Standby:
			standby++
			continue
		case x.FailingCheck != "" || x.Explanation.Blocker != eligibility.NotBlocked:
		case x.HealthUnknown:
			unknown++
			continue
		case x.Rule != eligibility.Serving:
		case summary.Latency > 0:
			cause = fmt.Sprintf("not ejected, but its median latency is %s, against %s on the other instances", summary.Latency, summary.PeerLatency)
		default:
			continue
		}
		lines = append(lines, alert.New("InstanceFailing", "Instance {instance}", x.ID).AppendIf(x.Name != "", " ({name})", x.Name).
			Append(": {cause}. Verdict: {verdict} (rule {rule}).", cause, x.Verdict, x.Rule))
	}
	if more := len(lines) - maxInstanceFindings; more > 0 {
		lines = append(lines[:maxInstanceFindings],
			alert.New("MoreInstancesFailing", "{count} more instances have problems. Run `fairlead instances {service}`.", more, service))
	}
	if unknown > 0 {
		lines.Add("InstancesUnknown", "Instances that get traffic although no recent probe, "+
			"self-report or request shows that they can serve: {count}.", unknown)
	}
	if standby > 0 {
		lines.Add("InstancesOnStandby", "Standby instances: {count}. The policy follows readiness, so they get traffic as soon as they are ready.", standby)
	}
	return lines
}
