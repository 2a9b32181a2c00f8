package api

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// seedServing stores a serving revision with one active and one leaving slot on h1.
func (w *fixture) seedServing() {
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	w.put(service.KindCatalog.Name, "hello", service.Catalog{
		Service: "hello", ObservedGeneration: 1, Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100, Group: "hello-00001"}},
	})
	w.put(service.KindRevision.Name, "hello-00001", service.Revision{
		Name: "hello-00001", Service: "hello", State: service.RevisionServing, Template: workload.Template{Concurrency: 10},
		Slots:   []service.Slot{{ID: "hello-00001.0", Host: "h1"}},
		Leaving: []service.Slot{{ID: "hello-00001.1", Host: "h1"}},
	})
	w.put(service.KindGateway.Name, "gw-a", service.Gateway{Name: "gw-a"})
	w.put(service.KindGateway.Name, "gw-b", service.Gateway{Name: "gw-b"})
}

// hostWithSlots returns host h1 with a live process in each slot.
func hostWithSlots(connected bool, lastSeen time.Duration, slots ...string) fleet.HostState {
	h := fleet.HostState{Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: connected, SinceLastSeen: lastSeen, Reported: true}
	for _, s := range slots {
		h.Instances = append(h.Instances, &fleet.Instance{ID: "i-" + s, Slot: s, Service: "hello", Revision: "hello-00001", State: fleet.InstanceLive})
	}
	return h
}

func (w *fixture) summary() *fairleadv1.ServiceSummary {
	w.t.Helper()
	r, err := w.services.ListServices(w.ctx, &fairleadv1.ListServicesRequest{})
	if err != nil || len(r.Services) != 1 {
		w.t.Fatalf("got %v, %v", r, err)
	}
	return r.Services[0]
}

func TestStatus_InstanceOnUnreachableHost(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		w.hosts = []fleet.HostState{hostWithSlots(true, time.Second, "hello-00001.0")}
		if i, s := w.status().Instances[0], w.summary(); i.State != "live" || i.Detail != "" || s.Health.Healthy != 1 {
			t.Errorf("reachable host: %v, %v", i, s)
		}
		for _, unreachable := range []fleet.HostState{hostWithSlots(false, 40*time.Second, "hello-00001.0"), hostWithSlots(true, 40*time.Second, "hello-00001.0")} {
			w.hosts = []fleet.HostState{unreachable}
			w.gateways = nil
			if i, s := w.status().Instances[0], w.summary(); i.State != "host-unreachable" || i.Detail != "live 40s ago, when host h1 was last seen" || s.Health.Healthy != 0 {
				t.Errorf("connected %v: %v, %v", unreachable.Connected, i, s)
			}
			g := w.gatewayAt("gw-a", 1)
			g.ConnectedHosts = []string{"h1"}
			w.gateways = []routing.GatewayState{g}
			if i, s := w.status().Instances[0], w.summary(); i.State != "live" || !strings.Contains(i.Detail, "still connected to gateway gw-a") || s.Health.Healthy != 0 {
				t.Errorf("connected %v, reachable from a gateway: %v, %v", unreachable.Connected, i, s)
			}
		}
	})
}

func TestStatus_MarksLeavingAndStraySlots(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		w.hosts = []fleet.HostState{hostWithSlots(true, 0, "hello-00001.0", "hello-00001.1", "hello-00001.2")}
		var got []string
		for _, i := range w.status().Instances {
			got = append(got, i.Slot+" "+i.SlotState)
		}
		if !slices.Equal(got, []string{"hello-00001.0 ", "hello-00001.1 leaving", "hello-00001.2 stray"}) {
			t.Errorf("got %q", got)
		}
	})
}

func TestStatus_ReportsUnreachableGateway(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		seq := w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello"})
		dead := w.gatewayAt("gw-b", seq)
		dead.Connected, dead.SinceLastSeen = false, 70*time.Second
		w.gateways = []routing.GatewayState{w.gatewayAt("gw-a", seq), dead}
		r := w.status().Routes
		if r.Gateways != 2 || r.Acknowledged != 1 || len(r.Behind) != 0 || len(r.Unreachable) != 1 || r.Unreachable[0].Name != "gw-b" || r.Unreachable[0].LastSeenAge.AsDuration() != 70*time.Second {
			t.Errorf("got %v", r)
		}
		w.gateways = w.gateways[:1] // this leader has never seen gw-b
		if r := w.status().Routes; r.Acknowledged != 1 || !slices.Equal(r.Behind, []string{"gw-b"}) || len(r.Unreachable) != 1 || r.Unreachable[0].LastSeenAge != nil {
			t.Errorf("got %v", r)
		}
	})
}

func TestStatus_ReportsQueuedRequests(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello", At: time.Unix(7, 0), Current: routing.Route{Splits: []routing.Split{{Hold: true}}}})
		a, b := w.gatewayAt("gw-a", 1), w.gatewayAt("gw-b", 1)
		a.Waiting, b.Waiting = map[string]int{"hello": 3, "other": 9}, map[string]int{"hello": 4}
		w.gateways = []routing.GatewayState{a, b}
		if r := w.status().Routes; !r.Queuing || r.QueuingSince.AsTime().Unix() != 7 || r.Waiting != 7 {
			t.Errorf("got %v", r)
		}
	})
}

func TestExplain_SummaryOfExposedServiceIsItsOwnAlert(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(policy.KindExposure.Name, "legacy", policy.Exposure{Service: "legacy", External: true})
		w.alerts = condition.Alerts{condition.InstanceOverridden.Raise(""), condition.ConcurrencySaturated.Raise("")}
		w.wantExplanation("legacy", "ConcurrencySaturated\nalerts: StoreFull", "alerts: ConcurrencySaturated", "alerts: InstanceOverridden")
	})
}

func TestExplain_UnenforcedLimitsAreNotTheSummary(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		r, version, _, err := records.Get(w.ctx, w.st, service.KindRevision, "hello-00001")
		r.Template.Resources.MilliCPU = 500
		var tx records.Tx
		records.Put(&tx, service.KindRevision, r.Name, version, r)
		if err := errors.Join(err, tx.Commit(w.ctx, w.st)); err != nil {
			t.Fatal(err)
		}
		w.hosts = []fleet.HostState{hostWithSlots(true, 0)}
		w.hosts[0].NoLimitsReason = "no cgroups"
		resp, err := w.services.ExplainService(w.ctx, &fairleadv1.ExplainServiceRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		unenforced := func(c *fairleadv1.Condition) bool { return c.GetReason() == "LimitsNotEnforced" }
		actions := resp.Sections[len(resp.Sections)-1].Lines
		if unenforced(resp.Summary) || !slices.ContainsFunc(actions, unenforced) {
			t.Errorf("report = %v, want LimitsNotEnforced only among the actions", resp)
		}
		if got := w.status(); !slices.ContainsFunc(got.Notes, unenforced) || slices.ContainsFunc(got.Alerts, unenforced) {
			t.Errorf("status = %v, want LimitsNotEnforced as a note", got)
		}
	})
}

func TestStatus_ReportsMissingCredits(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedServing()
		h := hostWithSlots(true, 0, "hello-00001.0", "hello-00001.1")
		h.Instances[0].UnavailableCredits, h.Instances[1].UnavailableCredits = map[string]int{"gw-b": 5}, map[string]int{"gw-b": 4, "gw-a": 1}
		w.hosts, w.gateways = []fleet.HostState{h}, []routing.GatewayState{w.gatewayAt("gw-a", 1)}
		m := w.status().MissingCredits
		if len(m) != 2 || m[0].Gateway != "gw-a" || !m[0].GatewayConnected || m[0].Credits != 1 || m[1].Gateway != "gw-b" || m[1].GatewayConnected || m[1].Credits != 9 || m[1].Total != 20 {
			t.Errorf("got %v", m)
		}
	})
}
