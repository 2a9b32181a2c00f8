package api

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/overrides"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// discoveryAPI serves operator RPCs for instance health, service settings, clients and outage drills.
type discoveryAPI struct{ *deps }

func (a *discoveryAPI) ListInstances(ctx context.Context, req *fairleadv1.ListInstancesRequest) (*fairleadv1.ListInstancesResponse, error) {
	name := req.GetService()
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	all, observing := a.health.sortedInstances(name)
	snapshot, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListInstancesResponse{
		Service: name, Observing: observing && knowsWeights(all), Health: healthProto(a.health.snapshotHealth(snapshot, w)),
	}
	selected, omitted := selectInstances(all, req.GetSearch(), int(req.GetLimit()))
	for _, s := range selected {
		out.Instances = append(out.Instances, a.instanceHealthProto(*s, w))
	}
	out.Omitted, out.Zones = int32(omitted), countByZone(all)
	out.Guards = wire.MapSlice(a.Discovery.FractionGuards(name), fractionGuardProto)
	out.Traffic = wire.MapSlice(a.Discovery.Traffic(name), revisionTrafficProto)
	out.Routes = wire.MapSlice(a.Discovery.Routes(name), routeHealthProto)
	t := a.Leader.TemplateRollout(name)
	out.TemplateRollout = workloadpb.RolloutProto(service.RolloutStatus{Rollout: t.Rollout, Serving: t.Share, WatchLeft: t.WatchLeft})
	out.SourceTraffic, err = a.lists.Status(ctx, name)
	return out, records.IgnoreCorrupt(err)
}

func routeHealthProto(r engine.RouteStatus) *fairleadv1.RouteHealth {
	return &fairleadv1.RouteHealth{
		Name: r.Name, Requests: requestRatesProto(r.Requests), ReasonCode: string(r.Reason), ErrorRatio: r.ErrorRatio(), Dependency: r.Dependency,
		Instances: int32(r.Instances), Failing: int32(r.Failing), Withdrawn: int32(r.Withdrawn + r.Stale),
	}
}

func revisionTrafficProto(t engine.RevisionTraffic) *fairleadv1.RevisionTraffic {
	return &fairleadv1.RevisionTraffic{
		Revision: t.Revision, RequestsPerSecond: t.Requests, ErrorsPerSecond: t.Errors,
		ClientErrorsPerSecond: t.ClientErrors, InFlight: t.InFlight,
		UnattributedRequestsPerSecond: t.UnattributedRequests, UnattributedErrorsPerSecond: t.UnattributedErrors,
	}
}

func (a *discoveryAPI) instanceHealthProto(s engine.InstanceStatus, cluster *service.ClusterState) *fairleadv1.InstanceHealth {
	return &fairleadv1.InstanceHealth{
		Source: orchestrator.SourceOf(s.Instance), Name: s.Name, HostName: s.Metadata.Decode().HostName,
		Id: s.ID, Revision: s.Revision, Slot: s.Slot, Host: s.Host, Zone: s.Zone, Address: s.Address,
		Verdict: string(s.Verdict), Rule: s.Rule.String(), Weight: float64(s.PublishedWeight) / view.FullWeight,
		Since: wire.TimestampProto(s.ChangedAt), Terminating: s.Terminating, Changes: int32(s.Flaps), Confidence: confidenceProto(s),
		HostUnreachable: s.Host != "" && cluster.HostUnreachable(s.Host), Evacuation: string(s.Evacuation),
		FailingRoutes: strings.FieldsFunc(s.FailingRoutes, func(r rune) bool { return r == ',' }),
		Usage:         a.Usage.InstanceUsage(s.Host, s.ID),
	}
}

// confidenceProto describes how complete and recent an instance's evidence is. It returns nil if the
// instance's verdict does not depend on evidence.
func confidenceProto(s engine.InstanceStatus) *fairleadv1.Confidence {
	if !s.Rule.IsEvidenceBased() && !s.Rule.IsStarting() {
		return nil
	}
	c := &fairleadv1.Confidence{FreshClasses: s.Freshness.Fresh.SignalNames(), Declared: int32(len(s.EnabledSignals.SignalNames()))}
	if s.Freshness.Age >= 0 {
		c.Age = durationpb.New(time.Duration(s.Freshness.Age) * time.Second)
	}
	return c
}

func (a *discoveryAPI) ExplainInstance(ctx context.Context, req *fairleadv1.ExplainInstanceRequest) (*fairleadv1.ExplainInstanceResponse, error) {
	name, id := req.GetService(), req.GetInstance()
	if err := a.health.checkServiceExists(ctx, name); err != nil {
		return nil, err
	}
	all, observing := a.Discovery.InstanceStatuses(name)
	if !observing || !knowsWeights(all) {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "instance health is not available yet: the control plane is still starting")
	}
	if x, err := overrides.FindInstance(name, all, id); err == nil {
		id = x.ID
	} else if errcode.CodeOf(err) != errcode.NotFound { // an ID may also name an instance that has exited
		return nil, err
	}
	i := slices.IndexFunc(all, func(s engine.InstanceStatus) bool { return s.ID == id })
	if i < 0 {
		return nil, errcode.New(errcode.NotFound, "run `fairlead instances "+name+"` to list instances, "+
			"or `fairlead discovery history "+name+" --instance "+id+"` for a removed one",
			"service %s has no instance %q", name, id)
	}
	w, err := a.state.ClusterState(ctx)
	if err != nil {
		return nil, err
	}
	s := all[i]
	out := &fairleadv1.ExplainInstanceResponse{
		Service: name, Instance: a.instanceHealthProto(s, w), Explanation: s.Explanation.Reason,
		Evidence: slices.Concat(s.Explanation.Signals, s.SelfReports, s.SignalWarnings), Next: s.Explanation.Next,
		RequestStats: requestStatsProto(s.RequestStats), EvidenceSummary: evidenceSummaryProto(s.Explanation.Summary),
		EjectionBlocker: string(s.Explanation.Blocker),
	}
	out.View, out.Subscribers = viewSubscribers(a.Views, name)
	out.Guards = wire.MapSlice(a.Discovery.FractionGuards(name), fractionGuardProto)
	return out, nil
}

// ListTransitions returns the changes to a service's instance health and settings, oldest first.
func (a *discoveryAPI) ListTransitions(ctx context.Context, req *fairleadv1.ListTransitionsRequest) (*fairleadv1.ListTransitionsResponse, error) {
	name, instance := req.GetService(), req.GetInstance()
	limit := cmp.Or(max(int(req.GetLimit()), 0), 100)
	other := func(r history.Record) bool { return instance != "" && r.Instance != instance }
	all, incomplete, err := a.loadTransitions(ctx, name, func(all []history.Record) bool {
		own := slices.DeleteFunc(slices.Clone(all), other)
		// Nothing precedes an instance's first change.
		return len(own) < limit && (instance == "" || !slices.ContainsFunc(own, isFirstChange))
	})
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, other)
	out := &fairleadv1.ListTransitionsResponse{IncompleteReason: incomplete}
	out.Transitions = wire.MapSlice(all[max(0, len(all)-limit):], transitionProto)
	if instance == "" {
		changes, err := a.settings.Changes(ctx, name, limit)
		if err != nil {
			return nil, err
		}
		for _, c := range changes {
			p := &fairleadv1.PolicyChange{At: wire.TimestampProto(c.At), Author: c.By, Kind: c.Kind}
			for _, f := range c.Changes {
				p.Changes = append(p.Changes, &fairleadv1.FieldChange{Field: f.Field, Old: f.Old, New: f.New})
			}
			out.Policies = append(out.Policies, p)
		}
	}
	return out, nil
}

func isFirstChange(r history.Record) bool {
	return r.FromRule == eligibility.Starting && r.From == eligibility.Unknown
}

func requestStatsProto(s outcome.Stats) *fairleadv1.RequestStats {
	if s.Requests == 0 && s.Overdue == 0 {
		return nil
	}
	busy := time.Duration(min(s.BusyMicros, math.MaxInt64/1000)) * time.Microsecond
	m := &fairleadv1.RequestStats{Requests: s.Requests, Errors: s.Errors, ClientErrors: s.ClientErrors, Overdue: s.Overdue, Busy: durationpb.New(busy)}
	if len(s.Latency) > 0 {
		m.P50, m.P99 = durationpb.New(s.Latency.Quantile(0.5)), durationpb.New(s.Latency.Quantile(0.99))
	}
	return m
}

// DecideGuard records whether an operator allows the ejections that the fraction guard is blocking.
func (a *discoveryAPI) DecideGuard(ctx context.Context, req *fairleadv1.DecideGuardRequest) (*fairleadv1.DecideGuardResponse, error) {
	if err := a.health.checkServiceExists(ctx, req.GetService()); err != nil {
		return nil, err
	}
	d := engine.EjectionDecision{Group: req.GetGroup(), Zone: req.GetZone(), Decision: assemble.Declined, By: authenticatedName(ctx)}
	if req.GetAccept() {
		d.Decision = assemble.Accepted
	}
	all, err := a.Discovery.DecideEjections(ctx, req.GetService(), d)
	return &fairleadv1.DecideGuardResponse{Decided: wire.MapSlice(all, fractionGuardProto)}, err
}

func fractionGuardProto(g engine.FractionGuardStatus) *fairleadv1.FractionGuardStatus {
	return &fairleadv1.FractionGuardStatus{
		Group: g.Group, Zone: g.Zone, Mode: string(g.Mode), Counted: int32(g.Counted), InRotation: int32(g.InRotation), Served: int32(g.NumServing),
		Decision: string(g.Decision), DecidedBy: g.DecidedBy, Since: wire.TimestampProto(g.Since),
	}
}

func (a *discoveryAPI) ListProbers(context.Context, *fairleadv1.ListProbersRequest) (*fairleadv1.ListProbersResponse, error) {
	out := &fairleadv1.ListProbersResponse{}
	all, unprobed, observing := a.Discovery.Probers()
	out.Observing, out.Unprobed = observing, int32(unprobed)
	for _, p := range all {
		m := &fairleadv1.ProberStatus{
			Name: p.Name, Zone: p.Zone, Connected: p.Connected, LastSeenAge: durationpb.New(p.SinceLastSeen),
			Targets: int32(p.Targets), CrossZoneTargets: int32(p.CrossZone),
			Assignment: p.AssignmentVersion, Expired: p.Unreachable, Suspect: !p.SuspectSince.IsZero(),
			SuspectSince: wire.TimestampProto(p.SuspectSince), SuspectReason: p.SuspectReason,
		}
		if !p.LastProbe.IsZero() {
			m.LastProbeAge = durationpb.New(max(time.Since(p.LastProbe), 0))
		}
		out.Probers = append(out.Probers, m)
	}
	return out, nil
}

// flapLookback is how far back ListFlaps searches the archive for quarantined instances.
const flapLookback = 24 * time.Hour

// DiffRuntime compares the instances that each source reports with those that discovery knows.
func (a *discoveryAPI) DiffRuntime(context.Context, *fairleadv1.DiffRuntimeRequest) (*fairleadv1.DiffRuntimeResponse, error) {
	out := &fairleadv1.DiffRuntimeResponse{}
	sources, differences, observing := a.Diagnostics.DiffSources()
	out.Observing = observing
	for _, s := range sources {
		m := &fairleadv1.RuntimeSource{
			Source: string(s.Source), Name: s.Scope, Listed: int32(s.Listed), Registered: int32(s.Registered), Reachable: s.IsFresh(),
		}
		if s.Reported {
			m.Lag = durationpb.New(s.Lag)
		}
		out.Sources = append(out.Sources, m)
	}
	for _, d := range differences {
		out.Differences = append(out.Differences, &fairleadv1.RuntimeDifference{
			Source: string(d.Source), Name: d.Scope, Service: d.Service,
			Instance: d.Instance, Kind: d.Kind, SourceValue: d.SourceValue, RegistryValue: d.RegistryValue,
		})
	}
	for _, m := range a.Sources.Mismatches("") {
		if m.EmptySource == "" { // they may be left out on purpose
			continue
		}
		for _, u := range m.Workloads {
			out.Differences = append(out.Differences, &fairleadv1.RuntimeDifference{
				Source: string(registry.Orchestrator), Name: m.Orchestrator + "/" + m.Service, Service: m.Service,
				Instance: u.Name, Kind: "unmatched", SourceValue: u.Has, RegistryValue: "-",
			})
		}
	}
	return out, nil
}

// ListFlaps lists a service's instances that were quarantined for changing health too often.
func (a *discoveryAPI) ListFlaps(ctx context.Context, req *fairleadv1.ListFlapsRequest) (*fairleadv1.ListFlapsResponse, error) {
	name := req.GetService()
	cutoff := time.Now().Add(-flapLookback)
	all, _, err := a.loadTransitions(ctx, name, func(all []history.Record) bool {
		return len(all) == 0 || slices.MinFunc(all, func(x, y history.Record) int { return x.At.Compare(y.At) }).At.After(cutoff)
	})
	if err != nil {
		return nil, err
	}
	instances, observing := a.health.sortedInstances(name)
	out := &fairleadv1.ListFlapsResponse{Service: name, Observing: observing}
	until := map[string]int64{} // quarantine expiry tick, keyed by instance ID
	for _, s := range instances {
		out.Changes += int32(s.Flaps)
		until[s.ID] = s.QuarantinedUntil
	}
	for _, q := range history.FindQuarantines(all) {
		m := &fairleadv1.Quarantine{
			Instance: q.Instance, At: wire.TimestampProto(q.At), Duration: durationpb.New(time.Duration(q.Seconds) * time.Second),
			Active: until[q.Instance] != 0 && until[q.Instance] == q.State.Quarantine.Until,
		}
		m.CausedBy = wire.MapSlice(q.Causes, transitionProto)
		out.Quarantines = append(out.Quarantines, m)
	}
	return out, nil
}

// loadTransitions returns the verdict changes of a service's instances, oldest first. It adds
// archived records for as long as needMore returns true. archiveError is set if the archive cannot be
// read.
func (a *discoveryAPI) loadTransitions(
	ctx context.Context, serviceName string, needMore func([]history.Record) bool,
) (transitions []history.Record, archiveError string, err error) {
	transitions, err = records.List(ctx, a.Store, history.KindTransition, serviceName+".")
	if err != nil {
		return nil, "", err
	}
	transitions, err = history.NewArchive(a.Bucket).AppendTransitions(ctx, serviceName, transitions, needMore)
	if err != nil {
		archiveError = err.Error()
	}
	if len(transitions) == 0 {
		if err := a.health.checkServiceExists(ctx, serviceName); err != nil {
			return nil, "", err
		}
	}
	return transitions, archiveError, nil
}

func transitionProto(r history.Record) *fairleadv1.Transition {
	return &fairleadv1.Transition{
		At: wire.TimestampProto(r.At), Instance: r.Instance, From: r.From.String(), To: r.To.String(), Rule: r.Rule.String(),
		Weight: float64(r.Weight) / 1000, Explanation: r.Reason, Evidence: r.EvidenceSummary, Quarantined: r.Quarantined, Late: r.StoredLate,
		Cause: r.Cause(),
	}
}

func evidenceSummaryProto(s eligibility.EvidenceSummary) *fairleadv1.EvidenceSummary {
	age := func(seconds int64) *durationpb.Duration {
		if seconds < 0 {
			return nil
		}
		return &durationpb.Duration{Seconds: seconds}
	}
	return &fairleadv1.EvidenceSummary{
		ProbeAge: age(s.ProbeAge), ProbeFailureRatio: float64(s.ProbeFailures) / 1000, SelfReportAge: age(s.SelfAge), SelfReady: s.SelfReady,
		OutcomeAge: age(s.OutcomeAge), Requests: s.Requests, ErrorRatio: float64(s.Errors) / 1000, PeerErrorRatio: float64(s.PeerErrors) / 1000,
		Reporters: int32(s.Reporters), FailingReporters: int32(s.FailingReporters),
		Latency: wire.DurationProto(s.Latency), PeerLatency: wire.DurationProto(s.PeerLatency), LatencySamples: s.LatencySamples,
	}
}
