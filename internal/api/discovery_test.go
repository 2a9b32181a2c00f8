package api

import (
	"context"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/assemble"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/evaluate"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/inventory"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeDiscovery returns fixed discovery state for the service hello.
type fakeDiscovery struct {
	sourceHealth map[string]policy.SourceHealth
	observing    bool
	statuses     []engine.InstanceStatus
	mismatches   []engine.SignalMismatch
	guards       []engine.FractionGuardStatus
	traffic      []engine.RevisionTraffic
	probers      []scheduler.ProberState
	sources      []inventory.ScopeStatus
	differences  []inventory.Difference
	decided      engine.EjectionDecision
	incoming     []outcome.RecentCalls
	outgoing     []outcome.RecentCalls
}

func (b *fakeDiscovery) Calls(string) (incoming, outgoing []outcome.RecentCalls) {
	return slices.Clone(b.incoming), slices.Clone(b.outgoing)
}

func (b *fakeDiscovery) InstanceStatuses(name string) ([]engine.InstanceStatus, bool) {
	if name != "hello" {
		return nil, b.observing
	}
	return slices.Clone(b.statuses), b.observing
}

func (b *fakeDiscovery) Probers() ([]scheduler.ProberState, int, bool) {
	return b.probers, 4, b.observing
}

func (b *fakeDiscovery) AwaitSources(string) {}

func (b *fakeDiscovery) SourceHealth(string) map[string]policy.SourceHealth { return b.sourceHealth }

func (b *fakeDiscovery) SourceSettings(string) engine.SourceSettings        { return engine.SourceSettings{} }
func (b *fakeDiscovery) SignalMismatches(string) []engine.SignalMismatch    { return b.mismatches }
func (b *fakeDiscovery) OverridesChanged()                                  {}
func (b *fakeDiscovery) Routes(string) []engine.RouteStatus                 { return nil }
func (b *fakeDiscovery) Traffic(string) []engine.RevisionTraffic            { return b.traffic }
func (b *fakeDiscovery) FractionGuards(string) []engine.FractionGuardStatus { return b.guards }
func (b *fakeDiscovery) DecideEjections(_ context.Context, _ string, d engine.EjectionDecision) ([]engine.FractionGuardStatus, error) {
	b.decided = d
	return b.guards, nil
}

func (b *fakeDiscovery) DiffSources() ([]inventory.ScopeStatus, []inventory.Difference, bool) {
	return b.sources, b.differences, b.observing
}

func (b *fakeDiscovery) VisitVerdicts(name string, visit func(*engine.InstanceStatus)) bool {
	all, observing := b.InstanceVerdicts(name)
	for i := range all {
		visit(&all[i])
	}
	return observing
}

func (b *fakeDiscovery) InstanceVerdicts(name string) ([]engine.InstanceStatus, bool) {
	return b.InstanceStatuses(name)
}

func (b *fakeDiscovery) EvidenceHistory(context.Context, string, string, time.Duration) ([]engine.EvidenceSample, error) {
	return nil, nil
}

func (b *fakeDiscovery) TrafficHistory(string) []engine.TrafficSample { return nil }

func (b *fakeDiscovery) RequestRates() map[string]engine.RequestRates { return nil }

func (b *fakeDiscovery) ReplayContract(context.Context, string, eligibility.Contract, time.Duration) (engine.ReplayResult, error) {
	return engine.ReplayResult{}, nil
}

func newInstanceStatus(id string, v view.Verdict, rule eligibility.Rule, served int) engine.InstanceStatus {
	return engine.InstanceStatus{
		InstanceStatus: evaluate.InstanceStatus{
			Instance: registry.Instance{ID: id, Service: "hello", Revision: "hello-00001", Slot: "hello-00001.0", Host: "h1", Zone: "a", Address: "127.0.0.1:1"},
			Verdict:  v, Rule: rule, Flaps: 2,
			Explanation: eligibility.Explanation{Reason: "requests are failing", Signals: []string{"probes: 0%", "outcomes: 40%"}, Next: "30s without failures"},
		},
		ChangedAt: time.Unix(7, 0), PublishedWeight: served, SelfReports: []string{"self: database degraded by 10%"},
	}
}

// useDiscovery installs b and deploys hello.
func (w *fixture) useDiscovery(b *fakeDiscovery) fairleadv1connect.DiscoveryAPIServiceClient {
	w.configure(func(c *Config) { c.Discovery, c.Diagnostics = b, b })
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	return fairleadv1connect.NewDiscoveryAPIServiceClient(http.DefaultClient, w.url)
}

func TestListInstances_ReturnsVerdictsAndGuards(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{
			observing: true,
			statuses:  []engine.InstanceStatus{newInstanceStatus("i2", view.Ineligible, eligibility.FailingRequests, 0), newInstanceStatus("i1", view.Degraded, eligibility.ElevatedErrors, 400)},
			guards: []engine.FractionGuardStatus{{
				ActiveGuard: assemble.ActiveGuard{ZoneStatus: view.ZoneStatus{Group: "hello-00001", Zone: "a", Counted: 4, InRotation: 1}, NumServing: 3}, Mode: policy.HoldForOperator, Since: time.Unix(9, 0),
			}},
		}
		w.useDiscovery(b)
		r, err := w.discovery.ListInstances(w.ctx, &fairleadv1.ListInstancesRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		all := r.GetInstances()
		if len(all) != 2 || all[0].GetId() != "i1" || all[1].GetId() != "i2" {
			t.Fatalf("instances = %v", all)
		}
		if x := all[0]; x.GetVerdict() != "degraded" || x.GetRule() != "elevated-errors" || x.GetWeight() != 0.4 || x.GetSince().AsTime().Unix() != 7 || x.GetChanges() != 2 || x.GetZone() != "a" {
			t.Errorf("i1 is %v", x)
		}
		if g := r.GetGuards(); len(g) != 1 || g[0].GetMode() != "hold" || g[0].GetServed() != 3 || g[0].GetInRotation() != 1 || g[0].GetDecision() != "" || g[0].GetSince().AsTime().Unix() != 9 {
			t.Errorf("guards are %v", g)
		}
		if _, err := w.discovery.ListInstances(w.ctx, &fairleadv1.ListInstancesRequest{Service: "unknown"}); errcode.CodeOf(errcode.FromConnect(err)) != errcode.NotFound {
			t.Errorf("unknown service: %v, want NotFound", err)
		}
	})
}

func TestListInstances_ReturnsConfidence(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		var all []engine.InstanceStatus
		for i, rule := range []eligibility.Rule{eligibility.Serving, eligibility.Starting, eligibility.Exited} {
			s := newInstanceStatus(fmt.Sprint("i", i), view.Eligible, rule, 0)
			s.EnabledSignals = eligibility.SignalSet{Probe: true, Self: true, Outcomes: true}
			s.Freshness = eligibility.Freshness{Fresh: eligibility.SignalSet{Probe: true, Self: true}, Age: 4}
			if rule == eligibility.Starting {
				s.Freshness = eligibility.Freshness{Age: -1}
			}
			all = append(all, s)
		}
		w.useDiscovery(&fakeDiscovery{observing: true, statuses: all})
		r, err := w.discovery.ListInstances(w.ctx, &fairleadv1.ListInstancesRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		i := r.GetInstances()
		if c := i[0].GetConfidence(); !slices.Equal(c.GetFreshClasses(), []string{"probes", "self"}) || c.GetDeclared() != 3 || c.GetAge().AsDuration() != 4*time.Second {
			t.Errorf("serving instance: confidence = %v", c)
		}
		if c := i[1].GetConfidence(); len(c.GetFreshClasses()) != 0 || c.GetDeclared() != 3 || c.GetAge() != nil {
			t.Errorf("starting instance: confidence = %v", c)
		}
		if c := i[2].GetConfidence(); c != nil {
			t.Errorf("exited instance: confidence = %v, want nil", c)
		}
	})
}

func TestExplain_ReportsCapabilityMismatch(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		s := newInstanceStatus("i1", view.Eligible, eligibility.Serving, 1000)
		s.SignalWarnings = []string{"the profile names probes"}
		w.useDiscovery(&fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{s}, mismatches: []engine.SignalMismatch{{Signal: "probes", Text: "the profile names probes"}}})
		w.wantExplanation("hello", "actions: CapabilityMismatch")
		r, err := w.discovery.ExplainInstance(w.ctx, &fairleadv1.ExplainInstanceRequest{Service: "hello", Instance: "i1"})
		if err != nil || !slices.Contains(r.GetEvidence(), "the profile names probes") {
			t.Errorf("ExplainInstance = %v, %v", r, err)
		}
	})
}

func TestExplain_ReportsUnattributedErrors(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		traffic := engine.RevisionTraffic{Revision: "hello-00001", Requests: 50, Errors: 11, InFlight: 3, UnattributedRequests: 40, UnattributedErrors: 10}
		w.useDiscovery(&fakeDiscovery{observing: true, traffic: []engine.RevisionTraffic{traffic}})
		w.wantExplanation("hello", "actions: UnattributedErrors")
	})
}

func TestExplainInstance_ReturnsRuleAndEvidence(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{statuses: []engine.InstanceStatus{newInstanceStatus("i1", view.Ineligible, eligibility.FailingRequests, 0)}}
		w.useDiscovery(b)
		explain := func(id string) (*fairleadv1.ExplainInstanceResponse, error) {
			r, err := w.discovery.ExplainInstance(w.ctx, &fairleadv1.ExplainInstanceRequest{Service: "hello", Instance: id})
			if err != nil {
				return nil, errcode.FromConnect(err)
			}
			return r, nil
		}
		if _, err := explain("i1"); errcode.CodeOf(err) != errcode.Unavailable || !strings.Contains(err.Error(), "still starting") {
			t.Errorf("before discovery starts: %v", err)
		}
		b.observing = true
		m, err := explain("i1")
		if err != nil {
			t.Fatal(err)
		}
		if m.GetInstance().GetRule() != "failing-requests" || m.GetExplanation() != "requests are failing" || m.GetNext() != "30s without failures" ||
			!slices.Equal(m.GetEvidence(), []string{"probes: 0%", "outcomes: 40%", "self: database degraded by 10%"}) {
			t.Errorf("ExplainInstance = %v", m)
		}
		if _, err := explain("i9"); errcode.CodeOf(err) != errcode.NotFound || !strings.Contains(errcode.HintOf(err), "fairlead discovery history hello --instance i9") {
			t.Errorf("unknown instance: %v, hint %q", err, errcode.HintOf(err))
		}
	})
}

func TestDecideGuard_RecordsOperator(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{observing: true, guards: []engine.FractionGuardStatus{{ActiveGuard: assemble.ActiveGuard{ZoneStatus: view.ZoneStatus{Group: "g", Zone: "a"}, Decision: assemble.Accepted}, DecidedBy: "ann"}}}
		client := w.useDiscovery(b)
		for accept, want := range map[bool]assemble.Decision{true: assemble.Accepted, false: assemble.Declined} {
			r, err := client.DecideGuard(w.ctx, &fairleadv1.DecideGuardRequest{Service: "hello", Group: "g", Zone: "a", Accept: accept})
			if err != nil {
				t.Fatal(err)
			}
			if b.decided.Decision != want || b.decided.Group != "g" || b.decided.Zone != "a" || !strings.Contains(b.decided.By, "ann") {
				t.Errorf("decision = %+v", b.decided)
			}
			if d := r.GetDecided(); len(d) != 1 || d[0].GetDecidedBy() != "ann" || d[0].GetDecision() != "accepted" {
				t.Errorf("DecideGuard = %v", d)
			}
		}
		w.configure(func(c *Config) { c.Discovery = notObserving{&fakeDiscovery{}} })
		_, err := client.DecideGuard(w.ctx, &fairleadv1.DecideGuardRequest{Service: "hello", Accept: true})
		if errcode.CodeOf(errcode.FromConnect(err)) != errcode.Unavailable {
			t.Errorf("on a standby: %v, want Unavailable", err)
		}
	})
}

func TestListProbers_ReturnsStatus(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{observing: true, probers: []scheduler.ProberState{
			{Name: "p1", Zone: "a", Connected: true, Targets: 12, CrossZone: 2, AssignmentVersion: 5, LastProbe: time.Now().Add(-time.Minute), SuspectSince: time.Unix(8, 0), SuspectReason: "10 of 12 fail"},
			{Name: "p2", Zone: "b", SinceLastSeen: time.Hour, Unreachable: true},
		}}
		w.useDiscovery(b)
		r, err := w.discovery.ListProbers(w.ctx, &fairleadv1.ListProbersRequest{})
		if err != nil {
			t.Fatal(err)
		}
		all := r.GetProbers()
		if len(all) != 2 || !r.GetObserving() || r.GetUnprobed() != 4 {
			t.Fatalf("ListProbers = %v", r)
		}
		if p := all[0]; !p.GetSuspect() || p.GetSuspectSince().AsTime().Unix() != 8 || p.GetSuspectReason() != "10 of 12 fail" || p.GetTargets() != 12 || p.GetCrossZoneTargets() != 2 || p.GetLastProbeAge().AsDuration() < time.Minute {
			t.Errorf("p1 is %v", p)
		}
		if p := all[1]; p.GetSuspect() || p.GetLastProbeAge() != nil || !p.GetExpired() || p.GetLastSeenAge().AsDuration() != time.Hour {
			t.Errorf("p2 is %v", p)
		}
	})
}

func TestDiffRuntime_ReportsUnreachableSources(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{
			observing: true,
			sources: []inventory.ScopeStatus{
				{Source: registry.Host, Scope: "h1", Listed: 3, Registered: 4, Reported: true, Lag: 2 * time.Second}, {Source: registry.Host, Scope: "h2", Registered: 1},
			},
			differences: []inventory.Difference{{Source: registry.Host, Scope: "h1", Service: "hello", Instance: "i4", Kind: inventory.UnconfirmedRemoval, SourceValue: "-", RegistryValue: "registered"}},
		}
		client := w.useDiscovery(b)
		r, err := client.DiffRuntime(w.ctx, &fairleadv1.DiffRuntimeRequest{})
		if err != nil {
			t.Fatal(err)
		}
		s := r.GetSources()
		if len(s) != 2 || !s[0].GetReachable() || s[0].GetLag().AsDuration() != 2*time.Second || s[1].GetReachable() || s[1].GetLag() != nil {
			t.Errorf("sources are %v", s)
		}
		if d := r.GetDifferences(); len(d) != 1 || d[0].GetInstance() != "i4" || d[0].GetKind() != "unconfirmed" || d[0].GetRegistryValue() != "registered" {
			t.Errorf("differences are %v", d)
		}
		w.configure(func(c *Config) { c.Diagnostics = notObserving{&fakeDiscovery{}} })
		if r, err := client.DiffRuntime(w.ctx, &fairleadv1.DiffRuntimeRequest{}); err != nil || r.GetObserving() {
			t.Errorf("on a standby: %v, %v", r, err)
		}
	})
}

func TestStatus_IncludesAlertsAndVerdicts(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{newInstanceStatus("i1", view.Degraded, eligibility.ElevatedErrors, 400)}}
		w.useDiscovery(b)
		w.alerts = condition.Alerts{condition.ClientsFailing.Raise(""), condition.NeedsOperator.Raise("")}
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", NeedsOperator: "operator action required"})
		w.put(service.KindRevision.Name, "hello-00001", service.Revision{Name: "hello-00001", Service: "hello", State: service.RevisionServing})
		w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: true, Reported: true, Instances: []*fleet.Instance{
			{ID: "i1", Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", State: fleet.InstanceLive},
			{ID: "i2", Slot: "hello-00001.1", Service: "hello", Revision: "hello-00001", State: fleet.InstanceLive},
		}}}
		s := w.status()
		if a := s.GetAlerts(); len(a) != 3 || a[0].Reason != "StoreFull" || a[1].Reason != "ClientsFailing" || a[2].Reason != "NeedsOperator" {
			t.Errorf("alerts = %v", a)
		}
		verdicts := map[string]string{}
		for _, i := range s.GetInstances() {
			verdicts[i.GetId()] = i.GetEligibility()
		}
		if len(verdicts) != 2 || verdicts["i1"] != "degraded" || verdicts["i2"] != "unknown" {
			t.Errorf("verdicts are %v", verdicts)
		}
	})
}

func TestListFlaps_ReportsQuarantines(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		s := newInstanceStatus("i1", view.Ineligible, eligibility.Quarantined, 0)
		s.QuarantinedUntil = 160
		client := w.useDiscovery(&fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{s}})
		at := time.Now().Add(-time.Hour).UTC()
		for n := range int64(5) {
			r := history.Record{
				Service: "hello", Instance: "i1", Tick: 96 + n, At: at.Add(time.Duration(n) * time.Second),
				From: eligibility.Eligible, To: eligibility.Ineligible, Rule: eligibility.FailingProbes, Reason: "probes are failing",
			}
			if n%2 == 1 {
				r.From, r.To, r.Rule = eligibility.Ineligible, eligibility.Eligible, eligibility.Serving
			}
			if r.FromRule = eligibility.Serving; n == 4 {
				r.Rule, r.Quarantined = eligibility.Quarantined, true
				r.State.Quarantine.Until = 160
			}
			w.put(history.KindTransition.Name, fmt.Sprintf("hello.%012d.1", r.Tick), r)
		}
		r, err := client.ListFlaps(w.ctx, &fairleadv1.ListFlapsRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		q := r.GetQuarantines()
		if len(q) != 1 || q[0].GetInstance() != "i1" || !q[0].GetActive() || len(q[0].GetCausedBy()) != 5 || r.GetChanges() != 2 || q[0].GetDuration().AsDuration() != time.Minute {
			t.Errorf("ListFlaps = %v", r)
		}
	})
}

func TestExplainInstance_ReturnsRequestStats(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		s := newInstanceStatus("i1", view.Eligible, eligibility.Serving, 1000)
		s.RequestStats = outcome.Stats{Requests: 105, Errors: 5}
		s.RequestStats.BusyMicros, s.RequestStats.Latency = math.MaxUint64, outcome.Histogram{50*32 + 2, 49*32 + 10, 32 + 20}
		w.useDiscovery(&fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{s}})
		r, err := w.discovery.ExplainInstance(w.ctx, &fairleadv1.ExplainInstanceRequest{Service: "hello", Instance: "i1"})
		if err != nil {
			t.Fatal(err)
		}
		got := r.GetRequestStats()
		if got.GetRequests() != 105 || got.GetErrors() != 5 || got.GetBusy().AsDuration() <= 0 ||
			got.GetP50().AsDuration() != time.Millisecond || got.GetP99().AsDuration() != 16*time.Millisecond {
			t.Errorf("got %v", got)
		}
	})
}

func TestExplainInstance_ReturnsEvidenceSummary(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		s := newInstanceStatus("i1", view.Eligible, eligibility.Serving, 1000)
		s.Explanation.Blocker = eligibility.PeersFailToo
		s.Explanation.Summary = eligibility.EvidenceSummary{
			ProbeAge: 2, SelfAge: -1, ProbeFailures: 100, Errors: 400, PeerErrors: 250,
			SelfReady: true, Requests: 50, Reporters: 3, FailingReporters: 2,
		}
		w.useDiscovery(&fakeDiscovery{observing: true, statuses: []engine.InstanceStatus{s}})
		r, err := w.discovery.ExplainInstance(w.ctx, &fairleadv1.ExplainInstanceRequest{Service: "hello", Instance: "i1"})
		if err != nil {
			t.Fatal(err)
		}
		want := &fairleadv1.EvidenceSummary{
			ProbeAge: durationpb.New(2 * time.Second), OutcomeAge: durationpb.New(0),
			ProbeFailureRatio: 0.1, ErrorRatio: 0.4, PeerErrorRatio: 0.25,
			SelfReady: true, Requests: 50, Reporters: 3, FailingReporters: 2,
		}
		if !proto.Equal(r.GetEvidenceSummary(), want) || r.GetEjectionBlocker() != "peers-fail-too" {
			t.Errorf("got %v, want %v and peers-fail-too", r, want)
		}
	})
}

func TestExplainInstance_AcceptsSlot(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		b := &fakeDiscovery{observing: true}
		for _, id := range []string{"exited", "leaving", "running"} {
			s := newInstanceStatus(id, view.Eligible, eligibility.Serving, 1000)
			s.Slot, s.Gone, s.Terminating = "hello-00001.0", id == "exited", id == "leaving"
			b.statuses = append(b.statuses, s)
		}
		w.useDiscovery(b)
		for name, want := range map[string]string{"hello-00001.0": "running", "leaving": "leaving", "exited": "exited"} {
			r, err := w.discovery.ExplainInstance(w.ctx, &fairleadv1.ExplainInstanceRequest{Service: "hello", Instance: name})
			if err != nil || r.GetInstance().GetId() != want {
				t.Errorf("ExplainInstance(%s) = %v, %v; want %s", name, r, err, want)
			}
		}
	})
}
