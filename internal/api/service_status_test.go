package api

import (
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func (w *fixture) status() *fairleadv1.GetStatusResponse {
	w.t.Helper()
	r, err := w.services.GetStatus(w.ctx, &fairleadv1.GetStatusRequest{Service: "hello"})
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

func (w *fixture) gatewayAt(name string, sequence uint64) routing.GatewayState {
	return routing.GatewayState{Name: name, Connected: true, PublicAddress: "0.0.0.0:8080", Serving: view.Version{Incarnation: w.st.Incarnation(), Epoch: 2, Counter: sequence}}
}

func TestStatus_ReportsTrafficRoutesAndInstances(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", HostNames: []string{"shop.example.com"}})
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1, Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100, Tag: "blue", Group: "hello-00001"}}})
		w.put(service.KindRevision.Name, "hello-00001", service.Revision{Name: "hello-00001", Service: "hello", State: service.RevisionServing, Digest: "sha256:x", CreatedAt: time.Unix(7, 0)})
		w.put(service.KindRevision.Name, "hello-world-00001", service.Revision{Name: "hello-world-00001", Service: "hello-world"})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Done, step("queue", "done", "")))
		for _, g := range []string{"gw-a", "gw-b", "gw-c"} {
			w.put(service.KindGateway.Name, g, service.Gateway{Name: g})
		}
		seq := w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello", Current: routing.Route{Splits: []routing.Split{{Revision: "hello-00001", Percent: 100, Group: "hello-00001"}}}})
		w.gateways = []routing.GatewayState{w.gatewayAt("gw-a", seq+5), w.gatewayAt("gw-b", seq-1)}
		w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: true, Instances: []*fleet.Instance{
			{ID: "i1", Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", State: fleet.InstanceLive, Pid: 42, Restarts: 2},
			{ID: "x", Service: "other"},
		}}}

		s := w.status()
		if s.Generation != 1 || s.ObservedGeneration != 1 || s.Url != "http://hello.localhost:8080/" || !slices.Equal(s.HostNames, []string{"hello.localhost", "shop.example.com"}) {
			t.Errorf("got %v", s)
		}
		if len(s.Traffic) != 1 || s.Traffic[0].Tag != "blue" {
			t.Errorf("traffic %v", s.Traffic)
		}
		want := view.Version{Incarnation: w.st.Incarnation(), Epoch: 3, Counter: seq}.String()
		if r := s.Routes; r.Version != want || r.Gateways != 3 || r.Acknowledged != 1 || !slices.Equal(r.Behind, []string{"gw-b", "gw-c"}) || r.Traffic[0].RequestGroup != "hello-00001" {
			t.Errorf("routes %v, want version %s", s.Routes, want)
		}
		if len(s.Revisions) != 1 || s.Revisions[0].State != "active" || s.Revisions[0].CreatedAt.AsTime().Unix() != 7 {
			t.Errorf("revisions %v", s.Revisions)
		}
		if len(s.Instances) != 1 || s.Instances[0].Pid != 42 || s.Instances[0].Host != "h1" || s.Instances[0].Zone != "a" || s.Instances[0].Eligibility != "unknown" || s.Instances[0].Restarts != 2 {
			t.Errorf("instances %v", s.Instances)
		}
		if s.Deployment.GetState() != "done" || s.Deployment.GetRevision() != "hello-00001" || s.Deployment.GetAttempt() != 1 {
			t.Errorf("deployment %v", s.Deployment)
		}
		if len(s.Alerts) != 1 {
			t.Errorf("alerts = %v", s.Alerts)
		}
	})
}

func TestStatus_GatewayOfOtherIncarnationIsBehind(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindGateway.Name, "gw", service.Gateway{Name: "gw"})
		seq := w.put(service.KindRoutes.Name, "hello", service.Routes{Service: "hello"})
		g := w.gatewayAt("gw", seq+100)
		g.Serving.Incarnation = "another"
		w.gateways = []routing.GatewayState{g}
		if r := w.status().Routes; r.Acknowledged != 0 || len(r.Behind) != 1 {
			t.Errorf("routes %v", r)
		}
	})
}

func TestStatus_ReportsErrorAndRetryTime(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		r := sagaRecord(1, saga.Waiting, step("queue", "done", ""), step("install", "", ""))
		r.Error, r.FailedStep, r.RetryAt, r.Attempt = "no such program", "install", time.Unix(9, 0), 2
		w.put(service.KindSaga.Name, "hello.s1", r)
		d := w.status().Deployment
		if d.State != "waiting" || d.Step != "install" || d.Error != "no such program" || d.RetryAt.AsTime().Unix() != 9 || d.Attempt != 2 {
			t.Errorf("got %v", d)
		}
		w.retryAt = time.Unix(30, 0) // a new leader restarts the backoff
		if d := w.status().Deployment; d.RetryAt.AsTime().Unix() != 30 {
			t.Errorf("got %v", d)
		}
	})
}

func TestListServices_ReportsRolloutState(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		state := func() string {
			r, err := w.services.ListServices(w.ctx, &fairleadv1.ListServicesRequest{})
			if err != nil || len(r.Services) != 1 {
				t.Fatalf("got %v, %v", r, err)
			}
			return r.Services[0].Rollout
		}
		for _, c := range []struct {
			want string
			do   func()
		}{
			{"deploying", func() {}},
			{"failed", func() { w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Waiting)) }},
			{"deploying", func() { w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running)) }},
			{"complete", func() {
				w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Done))
				w.put(service.KindCatalog.Name, "hello", service.Catalog{
					Service: "hello", ObservedGeneration: 1, Traffic: []service.TrafficShare{{Revision: "hello-00002", Percent: 100}},
				})
			}},
			{"deploying", func() {
				if _, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "hello", Instances: 2}); err != nil {
					t.Fatal(err)
				}
			}},
			{"complete", func() {
				w.put(service.KindCatalog.Name, "hello", service.Catalog{
					Service: "hello", ObservedGeneration: 2, Traffic: []service.TrafficShare{{Revision: "hello-00002", Percent: 100}},
				})
			}},
			{"needs-operator", func() {
				w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 2, NeedsOperator: "x"})
			}},
		} {
			c.do()
			if got := state(); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		}
	})
}

func TestListServices_IgnoresOtherRevisionUID(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindRevision.Name, "hello-00001", service.Revision{
			Name: "hello-00001", Service: "hello", Number: 1, UID: "now", Slots: []service.Slot{{ID: "s"}},
		})
		w.put(service.KindCatalog.Name, "hello", service.Catalog{
			Service: "hello", ObservedGeneration: 1, Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}},
		})
		process := func(uid string) *fleet.Instance {
			return &fleet.Instance{Service: "hello", Revision: "hello-00001", Slot: "s", RevisionUID: uid, State: fleet.InstanceLive}
		}
		for _, c := range []struct {
			runs []*fleet.Instance
			live int32
		}{
			{[]*fleet.Instance{process("before")}, 0},
			{[]*fleet.Instance{process("before"), process("now")}, 1},
		} {
			w.hosts = []fleet.HostState{{Connected: true, Reported: true, Instances: c.runs}}
			r, err := w.services.ListServices(w.ctx, &fairleadv1.ListServicesRequest{})
			if err != nil || len(r.Services) != 1 || r.Services[0].Health.Healthy != c.live {
				t.Errorf("%+v: got %v, %v", c.runs, r, err)
			}
		}
	})
}

func TestListEvents_ReturnsNewestInOrder(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"x"}, Env: map[string]string{"A": "secret"}}})
		w.put(alert.KindEvent.Name, "hello.1", alert.Event{Service: "hello", At: time.Unix(1, 0), Kind: "step", Text: "first"})
		w.put(alert.KindEvent.Name, "hello-b.1", alert.Event{Service: "hello-b", At: time.Unix(1, 0), Kind: "step", Text: "another's"})
		r, err := w.services.ListEvents(w.ctx, &fairleadv1.ListEventsRequest{Service: "hello"})
		if err != nil || len(r.Events) != 2 || r.Events[0].Text != "first" || r.Events[1].Reason != "ChangeRequested" ||
			r.Events[1].Details["change"] != "deploy" || r.Events[1].Details["by"] != "ann" {
			t.Errorf("got %v, %v", r, err)
		}
		w.put(alert.KindEvent.Name, "hello.2", alert.Event{Service: "hello", At: time.Now().AddDate(1, 0, 0), Kind: "step", Text: "wrong clock"})
		r, err = w.services.ListEvents(w.ctx, &fairleadv1.ListEventsRequest{Service: "hello", Limit: 1})
		if err != nil || len(r.Events) != 1 || r.Events[0].Reason != "ChangeRequested" {
			t.Errorf("got %v, %v", r, err)
		}
	})
}

func TestStreamLogs_RejectsUnknownInstance(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		s, err := w.services.StreamLogs(w.ctx, &fairleadv1.StreamLogsRequest{Service: "hello", Instance: "x", Follow: true})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if s.Receive() || connect.CodeOf(s.Err()) != connect.CodeNotFound {
			t.Errorf("got %v, want NotFound", s.Err())
		}
	})
}

func TestStreamLogs_SendsEntries(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.lines = []workload.LogLine{{Instance: "i", Revision: "hello-00001", Text: "GET /\xe9"}}
		s, err := w.services.StreamLogs(w.ctx, &fairleadv1.StreamLogsRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		if !s.Receive() || len(s.Msg().Entries) != 0 {
			t.Errorf("first message = %v, %v; want empty", s.Msg(), s.Err())
		}
		if !s.Receive() || s.Msg().Entries[0].Text != "GET /\uFFFD" {
			t.Errorf("got %v, %v", s.Msg(), s.Err())
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestSnapshot_ExcludesServicesWithSamePrefix(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "web-2"})
		w.put(service.KindRevision.Name, "web-2-00001", service.Revision{Name: "web-2-00001", Service: "web-2"})
		if s, _, err := w.api.deps.state.Snapshot(w.ctx, "web"); err != nil || !s.Empty() {
			t.Errorf("Snapshot = %+v, %v; want an empty one", s, err)
		}
	})
}
