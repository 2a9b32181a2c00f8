package api

import (
	"cmp"
	"errors"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

// watcher collects the messages of a WatchDeployment stream.
type watcher struct {
	w      *fixture
	stream *connect.ServerStreamForClient[fairleadv1.WatchDeploymentResponse]
	steps  []string
	result *fairleadv1.DeploymentResult
}

func (w *fixture) watch(generation int32) *watcher {
	w.t.Helper()
	return w.watchKind(generation, "")
}

func (w *fixture) watchKind(generation int32, kind string) *watcher {
	w.t.Helper()
	s, err := w.services.WatchDeployment(w.ctx, &fairleadv1.WatchDeploymentRequest{Service: "hello", Generation: generation, Kind: kind})
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() { _ = s.Close() })
	return &watcher{w: w, stream: s}
}

// readUntil receives until a step contains text or the result arrives. Empty text waits for the
// result.
func (p *watcher) readUntil(text string) {
	p.w.t.Helper()
	for p.result == nil && (text == "" || !strings.Contains(strings.Join(p.steps, "\n"), text)) {
		if !p.stream.Receive() {
			p.w.t.Fatalf("stream closed before %q: %v; steps = %q", text, p.stream.Err(), p.steps)
		}
		for _, s := range p.stream.Msg().Steps {
			p.steps = append(p.steps, s.Step+" "+s.State+" "+s.Text)
		}
		p.result = p.stream.Msg().Result
	}
}

func step(name, state, text string) saga.Step { return saga.Step{Name: name, State: state, Text: text} }

func TestWatch_StreamsStepsThenResult(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		p := w.watch(1)
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running, step("queue", "running", ""), step("install", "", "")))
		p.readUntil("queue running")
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running, step("queue", "done", "group hello-00001"), step("install", "running", "")))
		p.readUntil("install running")
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1, Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}}})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Done, step("queue", "done", "group hello-00001"), step("install", "done", "")))
		p.readUntil("")
		want := "queue running |queue done group hello-00001|install running |install done "
		if got := strings.Join(p.steps, "|"); got != want {
			t.Errorf("steps = %q, want %q", got, want)
		}
		if p.result.Outcome != "done" || p.result.Revision != "hello-00001" || p.result.Serving != "hello-00001 serves all traffic" || p.result.Url == "" {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_ReportsFailureDetails(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		r := sagaRecord(1, saga.Waiting, step("queue", "done", ""), step("ready", "failed", "exited"))
		r.Error, r.FailedStep, r.LastLines, r.RetryAt = "exit status 3", "ready", []string{"no database"}, time.Unix(5000, 0)
		w.put(service.KindSaga.Name, "hello.s1", r)
		p := w.watch(1)
		p.readUntil("")
		e := p.result
		if e.Outcome != "failed" || e.Step != "ready" || e.Reason != "exit status 3" || len(e.LastLines) != 1 || e.Serving != "no revision is serving hello" || e.RetryAt.AsTime().Unix() != 5000 {
			t.Errorf("result = %v", e)
		}
	})
}

func TestWatch_SupersededByDeploy(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		p := w.watch(1)
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running, step("queue", "running", "")))
		p.readUntil("queue running")
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Template: &fairleadv1.Template{Command: []string{"other"}}})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Superseded, step("queue", "failed", "superseded")))
		p.readUntil("")
		if p.result.Outcome != "superseded" || !strings.Contains(p.result.Reason, "generation 2") || !strings.Contains(p.result.Reason, "ann") {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_SupersededByDelete(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		p := w.watch(1)
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running, step("queue", "running", "")))
		p.readUntil("queue running")
		if _, err := w.delete("hello"); err != nil {
			t.Fatal(err)
		}
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Superseded, step("queue", "failed", "superseded")))
		p.readUntil("")
		if p.result.Outcome != "superseded" || p.result.Reason != "superseded by the deletion of hello (generation 2), requested by ann" || p.result.Serving != "" {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_ContinuesAcrossPause(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		p := w.watch(1)
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Running, step("ready", "running", "")))
		p.readUntil("ready running")
		if _, err := w.services.PauseService(w.ctx, &fairleadv1.PauseServiceRequest{Service: "hello"}); err != nil {
			t.Fatal(err)
		}
		paused := sagaRecord(1, saga.Running, step("ready", "done", ""), step("routes", "", ""))
		paused.PauseReason = "paused by ann"
		w.put(service.KindSaga.Name, "hello.s1", paused)
		p.readUntil("routes paused paused by ann")
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1, Latest: "hello-00001"})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Done, step("ready", "done", ""), step("routes", "done", "")))
		p.readUntil("")
		if p.result.Outcome != "done" {
			t.Errorf("result = %v; steps = %q", p.result, p.steps)
		}
	})
}

func TestWatch_UnstartedDeployIsSuperseded(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Template: &fairleadv1.Template{Command: []string{"other"}}})
		p := w.watch(1)
		p.readUntil("")
		if p.result.Outcome != "superseded" {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_FinishedDeployIsNotSuperseded(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Done, step("queue", "done", "")))
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1})
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Instances: 2})
		for _, observed := range []int32{1, 2} {
			w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: observed})
			p := w.watch(1)
			p.readUntil("")
			if p.result.Outcome != "done" {
				t.Errorf("result = %v with %d applied", p.result, observed)
			}
		}
		w.erase(service.KindSaga.Name, "hello.s1")
		p := w.watch(1)
		p.readUntil("")
		if p.result.Outcome != "done" {
			t.Errorf("result = %v without the saga", p.result)
		}
	})
}

func TestWatch_DeleteFinishesWhenRecordIsGone(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		if _, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "hello"}); err != nil {
			t.Fatal(err)
		}
		p := w.watch(2)
		r := sagaRecord(2, saga.Running, step("routes", "done", ""))
		r.Kind = "delete"
		w.put(service.KindSaga.Name, "hello.s2", r)
		p.readUntil("routes done")
		w.erase(service.KindSaga.Name, "hello.s2")
		w.erase(service.KindDesired.Name, "hello")
		p.readUntil("")
		if p.result.Outcome != "deleted" {
			t.Errorf("result = %v", p.result)
		}
		late := w.watch(2)
		late.readUntil("")
		if late.result.Outcome != "deleted" {
			t.Errorf("late watcher: result = %v", late.result)
		}
	})
}

func TestWatch_DeleteWaitsForHost(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		if _, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "hello"}); err != nil {
			t.Fatal(err)
		}
		p := w.watchKind(2, "delete")
		r := sagaRecord(2, saga.Waiting, step("stop", "failed", "host h2 is unreachable"))
		r.Kind = "delete"
		w.put(service.KindSaga.Name, "hello.s2", r)
		p.readUntil("stop waiting host h2 is unreachable; retrying automatically")
		w.erase(service.KindSaga.Name, "hello.s2")
		w.erase(service.KindDesired.Name, "hello")
		p.readUntil("")
		if p.result.Outcome != "deleted" {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_DeleteSupersededByDeploy(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		if _, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "hello"}); err != nil {
			t.Fatal(err)
		}
		p := w.watchKind(2, "delete")
		r := sagaRecord(2, saga.Running, step("erase", "done", ""))
		r.Kind = "delete"
		w.put(service.KindSaga.Name, "hello.s2", r)
		p.readUntil("erase done")
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 2})
		w.erase(service.KindSaga.Name, "hello.s2")
		p.readUntil("")
		if p.result.Outcome != "superseded" {
			t.Errorf("result = %v", p.result)
		}
	})
}

func TestWatch_IgnoresUnrelatedSagas(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Instances: 2})
		other := sagaRecord(2, saga.Failed, step("queue", "failed", ""))
		other.Owner = "other"
		w.put(service.KindSaga.Name, "other.s0", other)
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Superseded, step("queue", "done", "old")))
		collect := sagaRecord(2, saga.Done, step("collect", "done", ""))
		collect.Kind = "collect"
		w.put(service.KindSaga.Name, "hello.s2", collect)
		p := w.watch(2)
		w.put(service.KindSaga.Name, "hello.s3", sagaRecord(2, saga.Done, step("queue", "done", "new")))
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 2})
		p.readUntil("")
		if got := strings.Join(p.steps, "|"); got != "queue done new" || p.result.Outcome != "done" {
			t.Errorf("steps = %q, result = %v", got, p.result)
		}
	})
}

func TestWatch_ScaleIgnoresFailedDeploy(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}}})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Waiting, step("ready", "failed", "")))
		p := w.watchKind(1, "scale")
		r := sagaRecord(1, saga.Running, step("place", "done", "3 instances"))
		r.Kind = "scale"
		w.put(service.KindSaga.Name, "hello.s2", r)
		p.readUntil("place")
		r.State = saga.Done
		w.put(service.KindSaga.Name, "hello.s2", r)
		p.readUntil("")
		if got := strings.Join(p.steps, "|"); got != "place done 3 instances" || p.result.Outcome != "done" {
			t.Errorf("steps = %q, result = %v", got, p.result)
		}
	})
}

func TestWatch_CommandThatChangedNothingEndsWithTheDeploy(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.seedTwoRevisions()
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 2, Template: &fairleadv1.Template{Command: []string{"three"}}})
		r := sagaRecord(3, saga.Failed, step("ready", "failed", ""))
		r.Code = service.FailureCrashLoop
		w.put(service.KindSaga.Name, "hello.s3", r)
		for _, kind := range []string{"traffic", "scale"} {
			p := w.watchKind(3, kind)
			if p.readUntil(""); p.result.Outcome != "failed" {
				t.Errorf("%s: result = %v", kind, p.result)
			}
		}
	})
}

func TestWatch_ScaleFailsIfNeverDeployed(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindSaga.Name, "hello.s1", sagaRecord(1, saga.Waiting, step("ready", "failed", "")))
		p := w.watchKind(1, "scale")
		p.readUntil("")
		if p.result.Outcome != "failed" {
			t.Errorf("result = %v", p.result)
		}
	})
}

// The first generation's deploy is suspended when a second is created.
func TestWatch_FollowsAnEarlierDeployThatContinues(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		kind, step, command string // the revision's command
		end                 saga.State
		steps, outcome      string
	}{
		"release command":   {"", service.StepRelease, "", saga.Done, "queue done |release running waiting|release done ", "done"},
		"dependencies":      {"", service.StepDepends, "", saga.Done, "queue done |" + service.StepDepends + " running waiting|" + service.StepDepends + " done ", "done"},
		"it fails":          {"", service.StepRelease, "", saga.Failed, "queue done |release running waiting|release failed ", "failed"},
		"scale has no work": {"scale", service.StepRelease, "", saga.Done, "release running waiting|release done ", "done"},
		"scale outlasts it": {"scale", service.StepRelease, "", saga.Failed, "release running waiting|release failed ", "done"},
		"it is replaced":    {"", service.StepRelease, "other", saga.Superseded, "", "done"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newFixture(t, memory.Open(memory.Options{}))
			second := service.ChangeKind(cmp.Or(tc.kind, string(service.ChangeResume)))
			if tc.command != "" {
				second = service.ChangeDeploy
			}
			d := service.Desired{Service: "hello"}.Next(service.ChangeDeploy, service.Author{}).Next(second, service.Author{})
			c := service.Catalog{Service: "hello", Latest: "hello-00009", Traffic: []service.TrafficShare{{Revision: "hello-00009", Percent: 100}}}
			r := sagaRecord(1, saga.Running, step("queue", "done", ""), step(tc.step, "running", "waiting"))
			r.ID = "hello.s1"
			w.put(service.KindDesired.Name, "hello", d)
			w.put(service.KindCatalog.Name, "hello", c)
			w.put(service.KindRevision.Name, r.Subject, service.Revision{Template: workload.Template{Command: []string{tc.command}}})
			w.put(service.KindSaga.Name, "hello.s1", r)
			p := w.watchKind(2, tc.kind)
			if tc.steps != "" {
				p.readUntil("running")
			}
			if r.State, r.Steps[1] = tc.end, step(tc.step, "done", ""); tc.end == saga.Failed {
				r.Code, r.Steps[1].State = service.FailureReleaseCommand, "failed"
			}
			w.put(service.KindSaga.Name, "hello.s1", r)
			c.ObservedGeneration = 2
			w.put(service.KindCatalog.Name, "hello", c)
			if p.readUntil(""); strings.Join(p.steps, "|") != tc.steps || p.result.Outcome != tc.outcome {
				t.Errorf("steps = %q, result = %v", p.steps, p.result)
			}
		})
	}
}

// The watch begins late, as it does for all but the first workload of an apply.
func TestWatch_FailedDeployIsNotHiddenByALaterRepair(t *testing.T) {
	t.Parallel()
	for _, state := range []saga.State{saga.Failed, saga.Waiting, saga.Parked} {
		w := newFixture(t, memory.Open(memory.Options{}))
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		deploy, repair := sagaRecord(1, state, step("ready", "failed", "")), sagaRecord(1, saga.Done)
		deploy.ID, deploy.Code = "hello.s1", service.FailureDependency
		repair.ID, repair.Kind, repair.Started = "hello.s2", service.WorkScale, time.Now().Add(time.Hour)
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", Latest: "hello-00009"})
		w.put(service.KindSaga.Name, deploy.ID, deploy)
		w.put(service.KindSaga.Name, repair.ID, repair)
		p := w.watch(1)
		if p.readUntil(""); p.result.Outcome != "failed" {
			t.Errorf("%s: result = %v", state, p.result)
		}
	}
}

func TestWatch_UnknownGenerationIsNotFound(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
	s, err := w.services.WatchDeployment(w.ctx, &fairleadv1.WatchDeploymentRequest{Service: "hello", Generation: 7})
	if err != nil {
		t.Fatal(err)
	}
	if s.Receive() || !errors.Is(errcode.FromConnect(s.Err()), errcode.NotFound) {
		t.Errorf("got %v, %v", s.Msg(), s.Err())
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
