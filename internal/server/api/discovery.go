package api

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/settings"
	"github.com/fairlead-platform/fairlead/internal/model/outcome"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// discoveryAPI implements DiscoveryAPIService.
type discoveryAPI struct {
	store     store.Store
	state     *state.Reader
	gateways  state.Gateways
	leader    Leader
	discovery Discovery
	views     Views
	health    *healthReader
	settings  *settings.Store
	bucket    bucket.Bucket
	runtime   Runtime
	drills    Drills
}

// ListInstances says what is believed of each instance.
func (a *discoveryAPI) ListInstances(ctx context.Context, req *connect.Request[fairleadv1.ListInstancesRequest]) (*connect.Response[fairleadv1.ListInstancesResponse], error) {
	name := req.Msg.GetService()
	if err := a.health.known(ctx, name); err != nil {
		return nil, err
	}
	all, observing := a.health.standings(name)
	snapshot, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	out := &fairleadv1.ListInstancesResponse{
		Service: name, Observing: observing, Health: healthTo(a.health.snapshotHealth(snapshot, w)),
	}
	for _, s := range all {
		out.Instances = append(out.Instances, standingTo(s, w))
	}
	out.Guards = guardsTo(a.discovery.Guards(name))
	return connect.NewResponse(out), nil
}

func standingTo(s engine.Standing, w *service.World) *fairleadv1.InstanceStanding {
	return &fairleadv1.InstanceStanding{
		Id: s.ID, Revision: s.Revision, Slot: s.Slot, Host: s.Host, Zone: s.Zone, Address: s.Address,
		Verdict: string(s.Verdict), Rule: s.Rule.String(), Weight: float64(s.Served) / view.FullWeight,
		Since: timestamp(s.At), Terminating: s.Terminating, Changes: int32(s.Flaps), Confidence: confidenceTo(s),
		HostUnreachable: s.Host != "" && w.HostUnreachable(s.Host),
	}
}

// confidenceTo is nil where no evidence decides.
func confidenceTo(s engine.Standing) *fairleadv1.Confidence {
	if !s.Rule.ByEvidence() && s.Rule != eligibility.Starting {
		return nil
	}
	c := &fairleadv1.Confidence{Heard: s.Confidence.Heard.Classes(), Declared: int32(len(s.Declared.Classes()))}
	if s.Confidence.Age >= 0 {
		c.Age = durationpb.New(time.Duration(s.Confidence.Age) * time.Second)
	}
	return c
}

// ExplainInstance says why an instance's verdict is what it is.
func (a *discoveryAPI) ExplainInstance(ctx context.Context, req *connect.Request[fairleadv1.ExplainInstanceRequest]) (*connect.Response[fairleadv1.ExplainInstanceResponse], error) {
	name, id := req.Msg.GetService(), req.Msg.GetInstance()
	if err := a.health.known(ctx, name); err != nil {
		return nil, err
	}
	all, observing := a.health.standings(name)
	if !observing {
		return nil, errcode.New(errcode.Unavailable, "ask again in a few seconds", "nothing is known of instances yet: this control has only just begun to observe")
	}
	i := slices.IndexFunc(all, func(s engine.Standing) bool { return s.ID == id })
	if i < 0 {
		return nil, errcode.New(errcode.NotFound, "`fairlead instances "+name+"` lists them; `fairlead health history "+name+" --instance "+id+"` tells of one that is gone",
			"service %s has no instance %q", name, id)
	}
	w, err := a.state.World(ctx)
	if err != nil {
		return nil, err
	}
	s := all[i]
	out := &fairleadv1.ExplainInstanceResponse{
		Service: name, Instance: standingTo(s, w), Why: s.Account.Why, Evidence: slices.Concat(s.Account.Classes, s.Said, s.Findings), Next: s.Account.Next,
		RequestStats: requestStatsTo(s.Stats), EvidenceSummary: evidenceTo(s.Account.Summary),
		EjectionBlocker: string(s.Account.Blocker),
	}
	out.View, out.ViewHolders = viewHolders(a.views, name)
	out.Guards = guardsTo(a.discovery.Guards(name))
	return connect.NewResponse(out), nil
}

// ListTransitions is the history of verdicts and of what governs them, oldest
// first.
func (a *discoveryAPI) ListTransitions(ctx context.Context, req *connect.Request[fairleadv1.ListTransitionsRequest]) (*connect.Response[fairleadv1.ListTransitionsResponse], error) {
	name, instance := req.Msg.GetService(), req.Msg.GetInstance()
	limit := cmp.Or(max(int(req.Msg.GetLimit()), 0), 100)
	other := func(r history.Record) bool { return instance != "" && r.Instance != instance }
	all, missing, err := a.transitions(ctx, name, func(all []history.Record) bool {
		return len(slices.DeleteFunc(slices.Clone(all), other)) < limit
	})
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, other)
	out := &fairleadv1.ListTransitionsResponse{Missing: missing}
	for _, r := range all[max(0, len(all)-limit):] {
		out.Transitions = append(out.Transitions, transitionTo(r))
	}
	if instance == "" {
		changes, err := a.settings.Changes(ctx, name, limit)
		if err != nil {
			return nil, err
		}
		for _, c := range changes {
			p := &fairleadv1.PolicyChange{At: timestamp(c.At), By: c.By, What: c.What}
			for _, f := range c.Changes {
				p.Changes = append(p.Changes, &fairleadv1.FieldChange{Field: f.Field, Old: f.Old, New: f.New})
			}
			out.Policies = append(out.Policies, p)
		}
	}
	return connect.NewResponse(out), nil
}

func requestStatsTo(s outcome.Stats) *fairleadv1.RequestStats {
	if s.Requests == 0 {
		return nil
	}
	busy := time.Duration(min(s.BusyMicros, math.MaxInt64/1000)) * time.Microsecond
	m := &fairleadv1.RequestStats{Requests: s.Requests, Errors: s.Errors, Busy: durationpb.New(busy)}
	if len(s.Latency) > 0 {
		m.P50, m.P99 = durationpb.New(s.Latency.Quantile(0.5)), durationpb.New(s.Latency.Quantile(0.99))
	}
	return m
}

// DecideGuard takes a person's decision about trips that wait for one.
func (a *discoveryAPI) DecideGuard(ctx context.Context, req *connect.Request[fairleadv1.DecideGuardRequest]) (*connect.Response[fairleadv1.DecideGuardResponse], error) {
	m := req.Msg
	if err := a.health.known(ctx, m.GetService()); err != nil {
		return nil, err
	}
	d := engine.GuardDecision{Group: m.GetGroup(), Zone: m.GetZone(), Decision: assemble.Declined, By: principal(ctx)}
	if m.GetAccept() {
		d.Decision = assemble.Accepted
	}
	all, err := a.discovery.Decide(ctx, m.GetService(), d)
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(&fairleadv1.DecideGuardResponse{Decided: guardsTo(all)}), nil
}

func guardsTo(all []engine.GuardState) (out []*fairleadv1.GuardState) {
	for _, g := range all {
		out = append(out, &fairleadv1.GuardState{
			Group: g.Group, Zone: g.Zone, Mode: string(g.Mode), Counted: int32(g.Counted), In: int32(g.In), Served: int32(g.Served),
			Decision: string(g.Decision), By: g.By, Since: timestamp(g.Since),
		})
	}
	return out
}

// ListProbers says who looks at instances.
func (a *discoveryAPI) ListProbers(context.Context, *connect.Request[fairleadv1.ListProbersRequest]) (*connect.Response[fairleadv1.ListProbersResponse], error) {
	out := &fairleadv1.ListProbersResponse{}
	all, unlooked, observing := a.discovery.Probers()
	out.Observing, out.Unwatched = observing, int32(unlooked)
	for _, p := range all {
		m := &fairleadv1.ProberStatus{
			Name: p.Name, Zone: p.Zone, Connected: p.Connected, Silent: durationpb.New(p.Silent), Targets: int32(p.Targets), Borrowed: int32(p.Borrowed),
			Assignment: p.Assignment, Gone: p.Gone, Suspect: !p.Suspect.IsZero(), SuspectSince: timestamp(p.Suspect), Why: p.Why,
		}
		if !p.Looked.IsZero() {
			m.Looked = durationpb.New(max(time.Since(p.Looked), 0))
		}
		out.Probers = append(out.Probers, m)
	}
	return connect.NewResponse(out), nil
}

// flapsFor is how far back flaps are looked for, at least.
const flapsFor = 24 * time.Hour

// DiffRuntime compares authorities and registry.
func (a *discoveryAPI) DiffRuntime(context.Context, *connect.Request[fairleadv1.DiffRuntimeRequest]) (*connect.Response[fairleadv1.DiffRuntimeResponse], error) {
	out := &fairleadv1.DiffRuntimeResponse{}
	sources, differences, observing := a.runtime.Runtime()
	out.Observing = observing
	for _, s := range sources {
		m := &fairleadv1.RuntimeSource{
			Source: string(s.Source), Name: s.Name, Listed: int32(s.Listed), Registered: int32(s.Registered), Answers: s.Answers(),
		}
		if s.Heard {
			m.Lag = durationpb.New(s.Lag)
		}
		out.Sources = append(out.Sources, m)
	}
	for _, d := range differences {
		out.Differences = append(out.Differences, &fairleadv1.RuntimeDifference{
			Source: string(d.Source), Name: d.Name, Service: d.Service, Instance: d.Instance, What: d.What, Authority: d.Authority, Registry: d.Registry,
		})
	}
	return connect.NewResponse(out), nil
}

// ListFlaps says who was quarantined and what earned it.
func (a *discoveryAPI) ListFlaps(ctx context.Context, req *connect.Request[fairleadv1.ListFlapsRequest]) (*connect.Response[fairleadv1.ListFlapsResponse], error) {
	name := req.Msg.GetService()
	day := time.Now().Add(-flapsFor)
	all, _, err := a.transitions(ctx, name, func(all []history.Record) bool {
		return len(all) == 0 || slices.MinFunc(all, func(x, y history.Record) int { return x.At.Compare(y.At) }).At.After(day)
	})
	if err != nil {
		return nil, err
	}
	standings, observing := a.health.standings(name)
	out := &fairleadv1.ListFlapsResponse{Service: name, Observing: observing}
	until := map[string]int64{} // :: instance → tick at which its quarantine ends
	for _, s := range standings {
		out.Changes += int32(s.Flaps)
		until[s.ID] = s.Until
	}
	for _, q := range history.Quarantines(all) {
		m := &fairleadv1.Quarantine{
			Instance: q.Instance, At: timestamp(q.At), Length: durationpb.New(time.Duration(q.Seconds) * time.Second),
			InForce: until[q.Instance] != 0 && until[q.Instance] == q.State.Quarantine.Until,
		}
		for _, r := range q.EarnedBy {
			m.EarnedBy = append(m.EarnedBy, transitionTo(r))
		}
		out.Quarantines = append(out.Quarantines, m)
	}
	return connect.NewResponse(out), nil
}

// transitions of a service, in their order: those of the store, and sealed ones
// while more says so; of a service that is not known that is said. What is
// missing says why not all of them could be read.
func (a *discoveryAPI) transitions(ctx context.Context, name string, more func([]history.Record) bool) (all []history.Record, missing string, err error) {
	all, err = records.List[history.Record](ctx, a.store, history.KindTransition, name+".")
	if err != nil {
		return nil, "", err
	}
	all, err = history.NewArchive(a.bucket).Transitions(ctx, name, all, more)
	if err != nil {
		missing = err.Error()
	}
	if len(all) == 0 {
		if err := a.health.known(ctx, name); err != nil {
			return nil, "", err
		}
	}
	return all, missing, nil
}

func transitionTo(r history.Record) *fairleadv1.Transition {
	return &fairleadv1.Transition{
		At: timestamp(r.At), Instance: r.Instance, From: r.From.String(), To: r.To.String(), Rule: r.Rule.String(),
		Weight: float64(r.Weight) / 1000, Why: r.Why, Evidence: r.Classes, Quarantined: r.Quarantined, Late: r.Late,
	}
}

func evidenceTo(s eligibility.Summary) *fairleadv1.EvidenceSummary {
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
	}
}
