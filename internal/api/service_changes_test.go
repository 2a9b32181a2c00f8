package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/service/servicetest"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// seedTwoRevisions stores a service whose second revision has replaced the first.
func (w *fixture) seedTwoRevisions() {
	w.t.Helper()
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"one"}}})
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Template: &fairleadv1.Template{Command: []string{"two"}}})
	for n, command := range []string{"one", "two"} {
		name := workload.RevisionName("hello", int32(n+1))
		w.put(service.KindRevision.Name, name, service.Revision{
			Name: name, Service: "hello", Number: int32(n + 1), State: service.RevisionServing,
			Template: workload.Template{Command: []string{command}}, Slots: []service.Slot{{ID: name + ".0", Host: "h1"}},
		})
	}
	w.catalog("hello-00002", service.PastPrimary{Revision: "hello-00001", Ended: time.Unix(60, 0)})
}

func (w *fixture) catalog(latest string, earlier ...service.PastPrimary) {
	w.t.Helper()
	w.put(service.KindCatalog.Name, "hello", service.Catalog{
		Service: "hello", ObservedGeneration: 2, LastRevision: 2, Latest: latest, PastPrimaries: earlier, Warm: "hello-00001", WarmUntil: time.Unix(7000, 0),
		Traffic: []service.TrafficShare{{Revision: latest, Percent: 100, Group: latest}},
	})
}

func (w *fixture) desiredState() *fairleadv1.Service {
	w.t.Helper()
	r, err := w.services.GetService(w.ctx, &fairleadv1.GetServiceRequest{Service: "hello"})
	if err != nil {
		w.t.Fatal(err)
	}
	return r.GetService()
}

func (w *fixture) history() string {
	w.t.Helper()
	r, err := w.services.ListEvents(w.ctx, &fairleadv1.ListEventsRequest{Service: "hello"})
	if err != nil {
		w.t.Fatal(err)
	}
	var out []string
	for _, e := range r.GetEvents() {
		out = append(out, e.GetText())
	}
	return strings.Join(out, "\n")
}

// wantError checks that err has the given code and contains reason.
func wantError(t *testing.T, err, code error, reason string) {
	t.Helper()
	if err = errcode.FromConnect(err); !errors.Is(err, code) || !strings.Contains(fmt.Sprint(err), reason) {
		t.Errorf("error = %v, want %v with %q", err, code, reason)
	}
}

func TestSetTraffic_ChecksExpectedGeneration(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		split := []*fairleadv1.TrafficTarget{{Revision: "hello-00001", Percent: 90}, {Revision: "LATEST", Percent: 10}}
		before := w.dumpStore()
		_, err := w.services.SetTraffic(w.ctx, &fairleadv1.SetTrafficRequest{Service: "hello", ExpectedGeneration: 1, Traffic: split})
		wantError(t, err, errcode.Conflict, "hello is now at generation 2")
		_, err = w.services.SetTraffic(w.ctx, &fairleadv1.SetTrafficRequest{Service: "hello", Traffic: split[:1]})
		wantError(t, err, errcode.Invalid, "add up to 90")
		if w.dumpStore() != before {
			t.Error("a rejected request changed the store")
		}
		r, err := w.services.SetTraffic(w.ctx, &fairleadv1.SetTrafficRequest{
			Service: "hello", ExpectedGeneration: 2, Traffic: split, Tags: map[string]string{"blue": "hello-00002"},
		})
		if err != nil {
			t.Fatal(err)
		}
		got := w.desiredState()
		if r.Generation != 3 || got.Generation != 3 || targetsText(got.Traffic) != "hello-00001 90 , 10 ,hello-00002 0 blue" {
			t.Errorf("generation %d: %s", got.Generation, targetsText(got.Traffic))
		}
		if !strings.Contains(w.history(), "traffic 90% to hello-00001, 10% to the latest revision, 0% to hello-00002 (tag blue) requested by ann") {
			t.Errorf("history is\n%s", w.history())
		}
	})
}

func TestSetTraffic_CanBeRepeated(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		req := &fairleadv1.SetTrafficRequest{Service: "hello", Traffic: []*fairleadv1.TrafficTarget{{Revision: "hello-00001", Percent: 100}}}
		for range 2 {
			if r, err := w.services.SetTraffic(w.ctx, req); err != nil || r.Generation != 3 {
				t.Fatalf("SetTraffic = %v, %v; want generation 3", r, err)
			}
		}
	})
}

func targetsText(all []*fairleadv1.TrafficTarget) string {
	var out []string
	for _, t := range all {
		out = append(out, fmt.Sprint(t.Revision, " ", t.Percent, " ", t.Tag))
	}
	return strings.Join(out, ",")
}

func TestRollback_RevisionOnRetiredHostIsNotWarm(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1", Retired: true})
		r, err := w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", DryRun: true})
		if err != nil || r.Warm {
			t.Errorf("RollbackService = %v, %v; want a revision that must be started", r, err)
		}
	})
}

func TestRollback_EndsAccessToWhatItDetaches(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 2, Template: &fairleadv1.Template{
			Command: []string{"three"}, Secrets: []*fairleadv1.SecretRef{{Name: "db", Env: "DB", Optional: true}},
		}})
		if _, err := w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", To: "hello-00001"}); err != nil {
			t.Fatal(err)
		}
		if d, _, err := w.api.deps.state.Desired(w.ctx, "hello"); err != nil || len(d.Attachments) != 0 {
			t.Errorf("attachments: %v, %v", d.Attachments, err)
		}
	})
}

func TestRollback_MatchesDryRun(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		before := w.dumpStore()
		dry, err := w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", DryRun: true})
		if err != nil || dry.Warm {
			t.Fatalf("chose %v (%v), want a revision that is not warm, because its slot has no process", dry, err)
		}
		s, _, err := w.api.deps.state.Snapshot(w.ctx, "hello")
		if err != nil {
			t.Fatal(err)
		}
		w.cluster.Store(servicetest.HealthyCluster(s))
		dry, err = w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", DryRun: true})
		if err != nil {
			t.Fatal(err)
		}
		if m := dry; m.Revision != "hello-00001" || !m.Warm || m.Generation != 2 || m.ReasonCode != "ServedBefore" {
			t.Errorf("chose %v", m)
		}
		_, err = w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", ExpectedRevision: "hello-00002"})
		wantError(t, err, errcode.Conflict, "is now hello-00001")
		if w.dumpStore() != before {
			t.Error("a dry run or rejected rollback changed the store")
		}
		r, err := w.services.RollbackService(w.ctx, &fairleadv1.RollbackServiceRequest{Service: "hello", ExpectedGeneration: 2, ExpectedRevision: "hello-00001"})
		if err != nil {
			t.Fatal(err)
		}
		got := w.desiredState()
		if r.Generation != 3 || targetsText(w.status().DesiredTraffic) != "hello-00001 100 " || got.Template.Command[0] != "one" {
			t.Errorf("got %v", got)
		}
		if !strings.Contains(w.history(), "rollback to hello-00001 (it served until") {
			t.Errorf("history is\n%s", w.history())
		}
	})
}

// The deployment finishes between Abort's read and its write.
func TestAbort_RetriesAfterConcurrentChange(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Running, step("finalize", "running", "")))
		times := 0
		w.configure(func(c *Config) {
			c.Store = table.New(afterSagaList{w.st, func() {
				if times++; times == 1 {
					w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Done))
					w.catalog("hello-00002")
				}
			}}, slog.New(slog.DiscardHandler))
		})
		_, err := w.api.deps.writer.Abort(w.ctx, desired.Request{Service: "hello"})
		var input *naming.InputError
		if times != 2 || !errors.As(err, &input) || !strings.Contains(err.Error(), "no operation in progress") {
			t.Errorf("%d attempts, error %v", times, err)
		}
		if got := w.desiredState().Generation; got != 2 {
			t.Errorf("generation %d was written", got)
		}
	})
}

func TestAbort_FinishesAfterCompensation(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		_, err := w.services.AbortService(w.ctx, &fairleadv1.AbortServiceRequest{Service: "hello"})
		wantError(t, err, errcode.Invalid, "no operation in progress")
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Running, step("ready", "running", "")))
		r, err := w.services.AbortService(w.ctx, &fairleadv1.AbortServiceRequest{Service: "hello", ExpectedGeneration: 2})
		if err != nil {
			t.Fatal(err)
		}
		p := w.watchKind(r.Generation, "abort")
		p.readUntil("ready running")
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Compensating, step("ready", "failed", "aborted")))
		p.readUntil("ready interrupted")
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Failed, step("ready", "failed", "aborted")))
		p.readUntil("")
		if p.result.Outcome != "done" || p.result.Serving != "hello-00002 has 100% of the traffic but host h1 is unreachable" {
			t.Errorf("result = %v", p.result)
		}
		late := w.watchKind(r.Generation, "abort")
		late.readUntil("")
		if late.result.Outcome != "done" {
			t.Errorf("late watcher: result = %v", late.result)
		}
	})
}

func TestPauseAndResume_ReportCompletion(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Running, step("ready", "running", "")))
		paused, err := w.services.PauseService(w.ctx, &fairleadv1.PauseServiceRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		p := w.watchKind(paused.Generation, "pause")
		p.readUntil("ready running")
		held := sagaRecord(2, saga.Running, step("ready", "done", ""), step("routes", "", ""))
		held.PauseReason = "paused before routes"
		w.put(service.KindSaga.Name, "hello.s2", held)
		p.readUntil("")
		if p.result.Outcome != "done" || p.result.Reason != held.PauseReason {
			t.Errorf("result = %v", p.result)
		}
		if s := w.status(); !s.Paused || s.Deployment.GetHeld() != held.PauseReason {
			t.Errorf("status %v", s)
		}
		_, err = w.services.PauseService(w.ctx, &fairleadv1.PauseServiceRequest{Service: "hello"})
		wantError(t, err, errcode.Invalid, "already paused")
		resumed, err := w.services.ResumeService(w.ctx, &fairleadv1.ResumeServiceRequest{Service: "hello"})
		if err != nil {
			t.Fatal(err)
		}
		q := w.watchKind(resumed.Generation, "resume")
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Running, step("ready", "done", ""), step("routes", "running", "")))
		q.readUntil("routes running")
		w.put(service.KindSaga.Name, "hello.s2", sagaRecord(2, saga.Done, step("ready", "done", ""), step("routes", "done", "")))
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: resumed.Generation, Latest: "hello-00002"})
		q.readUntil("")
		if q.result.Outcome != "done" {
			t.Errorf("result = %v", q.result)
		}
	})
}

func TestDeploy_NeedsNoTrafficWhenTrafficIsPinned(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		pin := []*fairleadv1.TrafficTarget{{Revision: "hello-00002", Percent: 100}}
		if _, err := w.services.SetTraffic(w.ctx, &fairleadv1.SetTrafficRequest{Service: "hello", Traffic: pin}); err != nil {
			t.Fatal(err)
		}
		req := &fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 3, Template: &fairleadv1.Template{Command: []string{"three"}}}
		if _, err := w.deploy(req); err == nil || !strings.Contains(err.Error(), "would get none") {
			t.Fatalf("a deploy that gets no traffic: %v", err)
		}
		req.NoTraffic = true
		w.mustDeploy(req)
		w.put(service.KindCatalog.Name, "hello", service.Catalog{
			Service: "hello", ObservedGeneration: 4, Latest: "hello-00003", Traffic: []service.TrafficShare{{Revision: "hello-00002", Percent: 100}},
		})
		w.put(service.KindSaga.Name, "hello.s4", sagaRecord(4, saga.Done, step("finalize", "done", "")))
		p := w.watch(4)
		p.readUntil("")
		want := "hello-00003 was deployed without traffic; to send all traffic to it: fairlead traffic hello LATEST=100"
		if p.result.Outcome != "done" || p.result.Hint != want {
			t.Errorf("result = %v", p.result)
		}
		if s := w.status(); !s.Pinned || !strings.HasPrefix(targetsText(s.DesiredTraffic), "hello-00002 100 ") {
			t.Errorf("pinned = %v, desired traffic = %v", s.Pinned, s.DesiredTraffic)
		}
	})
}

func TestStatus_ReportsWarmRevision(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		if s := w.status(); s.Warm != "hello-00001" || s.WarmUntil.AsTime().Unix() != 7000 || s.Pinned || s.Paused {
			t.Errorf("status %v", s)
		}
	})
}

func TestDeploy_ReplacesTrafficOnlyIfSet(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		split := []*fairleadv1.TrafficTarget{{Revision: "hello-00001", Percent: 90, Tag: "old"}, {Percent: 10}}
		m := func(generation int32) *fairleadv1.DeployRequest {
			return &fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: generation, Template: &fairleadv1.Template{Command: []string{"two"}}}
		}
		set := m(2)
		set.SetTraffic, set.Traffic = true, split
		w.mustDeploy(set)
		if got := targetsText(w.desiredState().Traffic); got != "hello-00001 90 old, 10 " {
			t.Errorf("traffic is %s", got)
		}
		more := m(3)
		more.Instances = 3
		w.mustDeploy(more)
		if got := targetsText(w.desiredState().Traffic); got != "hello-00001 90 old, 10 " {
			t.Errorf("traffic is %s", got)
		}
		for reason, edit := range map[string]func(*fairleadv1.DeployRequest){
			"--tag or --no-traffic": func(m *fairleadv1.DeployRequest) { m.Tag = "x" },
			"add up to 90":          func(m *fairleadv1.DeployRequest) { m.Traffic = split[:1] },
			`revision "x" not found`: func(m *fairleadv1.DeployRequest) {
				m.Traffic = []*fairleadv1.TrafficTarget{{Revision: "x", Percent: 100}}
			},
			"no traffic percentages": func(m *fairleadv1.DeployRequest) { m.Traffic = nil },
		} {
			bad := m(4)
			bad.SetTraffic, bad.Traffic = true, split
			edit(bad)
			_, err := w.deploy(bad)
			wantError(t, err, errcode.Invalid, reason)
		}
		back := m(4)
		back.SetTraffic, back.Traffic = true, []*fairleadv1.TrafficTarget{{Revision: "LATEST", Percent: 100}, {Revision: "hello-00001"}}
		w.mustDeploy(back)
		if got := targetsText(w.desiredState().Traffic); got != "" {
			t.Errorf("traffic is %s", got)
		}
	})
}

// afterSagaList calls a hook after each listing of sagas.
type afterSagaList struct {
	store.Store
	hook func()
}

func (s afterSagaList) List(ctx context.Context, q store.Query) ([]store.Document, uint64, error) {
	if q.Kind == service.KindSaga.Name {
		defer s.hook()
	}
	return s.Store.List(ctx, q)
}
