package explain

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

var rewrite = flag.Bool("rewrite", false, "update the golden files in testdata")

const incarnation = "01J0STORE"

var now = time.Date(2026, 3, 14, 15, 9, 26, 0, time.UTC)

// deployingFacts returns a service with two gateways, one serving revision and one pending revision.
func deployingFacts() Input {
	s := &service.Snapshot{
		Service: "shop",
		Desired: service.Doc[service.Desired]{Version: 20, Value: service.Desired{
			Service: "shop", Generation: 2, Template: template("two"), Instances: 1, By: "ann@laptop", At: now.Add(-time.Minute),
		}},
		Catalog: service.Doc[service.Catalog]{Version: 12, Value: service.Catalog{
			Service: "shop", ObservedGeneration: 1, LastRevision: 2, Latest: "shop-00001", HostNames: []string{"shop.localhost"},
			Traffic: []service.TrafficShare{{Revision: "shop-00001", Percent: 100, Group: "shop-00001"}},
		}},
		Routes: service.Doc[service.Routes]{Version: 11, Value: service.Routes{Service: "shop", Current: plan(1), Reason: "deploy of shop-00001"}},
		Revisions: []service.Doc[service.Revision]{
			{Version: 12, Value: revision(1, service.RevisionServing)}, {Version: 21, Value: revision(2, service.RevisionPending)},
		},
		DesiredDigest: "digest of two",
	}
	reports := service.NewReports(nil)
	w := &service.ClusterState{
		Observer: fakeObserver{reports: reports}, Hosts: map[string]fleet.HostState{"h1": {Host: fleet.Host{Name: "h1", Zone: "a"}, Connected: true, Reported: true}}, Incarnation: incarnation, Sequence: 40,
	}
	f := Input{Snapshot: s, Cluster: w, IsLeader: true, Now: now}
	f.setGateway("gw-1", 30, time.Second)
	f.setGateway("gw-2", 30, time.Second)
	f.addInstance(1, fleet.Instance{ID: "i1", State: fleet.InstanceLive, Pid: 4711})
	f.addInstance(2, fleet.Instance{ID: "i2", State: fleet.InstanceLive, Pid: 4712})
	return f
}

func template(command string) workload.Template {
	return workload.Template{Command: []string{"shop", command}}
}

func revision(n int32, state service.RevisionState) service.Revision {
	name := workload.RevisionName("shop", n)
	digest := map[int32]string{1: "digest of one", 2: "digest of two"}[n]
	return service.Revision{
		Name: name, Service: "shop", Number: n, Digest: digest, State: state, Generation: n,
		Slots: []service.Slot{{ID: fleet.SlotID(name, 0), Host: "h1", Zone: "a"}},
	}
}

func plan(n int32) routing.Route {
	name := workload.RevisionName("shop", n)
	return routing.Route{
		Service: "shop", Hosts: []string{"shop.localhost"},
		Splits: []routing.Split{{Revision: name, Percent: 100, Group: name, Allowed: []string{name}}},
	}
}

func version(counter uint64) view.Version {
	return view.Version{Incarnation: incarnation, Epoch: 3, Counter: counter}
}

// setGateway adds or replaces a gateway that has applied and persisted the given table.
func (f *Input) setGateway(name string, table uint64, sinceLastSeen time.Duration) {
	g := service.KnownGateway{Gateway: service.Gateway{Name: name, Serving: version(table), Persisted: version(table)}, SinceLastSeen: sinceLastSeen}
	g.State = &routing.GatewayState{Name: name, Connected: sinceLastSeen < fleet.UnreachableAfter, SinceLastSeen: sinceLastSeen, Serving: g.Serving, Persisted: g.Persisted}
	for i := range f.Cluster.Gateways {
		if f.Cluster.Gateways[i].Name == name {
			f.Cluster.Gateways[i] = g
			return
		}
	}
	f.Cluster.Gateways = append(f.Cluster.Gateways, g)
}

// addInstance puts an instance in the only slot of revision n.
func (f *Input) addInstance(n int32, i fleet.Instance) {
	i.Service, i.Revision, i.Host, i.Zone = "shop", workload.RevisionName("shop", n), "h1", "a"
	i.Slot = fleet.SlotID(i.Revision, 0)
	f.Cluster.Reports("shop").BySlot[i.Slot] = []fleet.Instance{i}
	f.Cluster.Reports("shop").All = append(f.Cluster.Reports("shop").All, i)
}

// setDeploy records a deploy of the second revision. Step at has the given state, and earlier steps
// are done.
func (f *Input) setDeploy(r saga.Record, at, state string) {
	r.ID, r.Kind, r.Owner, r.Subject, r.Generation, r.Started = "shop.deploy.shop-00002.01J1", service.WorkDeploy, "shop", "shop-00002", 2, now.Add(-50*time.Second)
	texts := map[string]string{
		"queue": "group shop-00002", "install": "on 1 host", "instances": "1 instance on 1 host", "ready": "1 instance live for 3s",
		"routes": "100% to shop-00002; acknowledged by 2 of 2 gateways",
	}
	done := true
	for _, name := range []string{"queue", "install", "instances", "ready", "routes", "finalize"} {
		step := saga.Step{Name: name}
		switch {
		case name == at:
			step.State, done = state, false
		case done:
			step.State, step.Text = "done", texts[name]
		}
		r.Steps = append(r.Steps, step)
	}
	f.Snapshot.Sagas = []service.Doc[saga.Record]{{Value: r, Version: 35}}
}

func (r Report) text() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s\n", r.Service, r.Summary.Message)
	for _, s := range r.Sections {
		fmt.Fprintf(&b, "\n%s\n", s.Title)
		for _, l := range s.Lines {
			fmt.Fprintf(&b, "  [%s] %s\n", l.Reason, l.Message)
		}
	}
	return b.String()
}

// checkGolden compares the report with a golden file.
func checkGolden(t *testing.T, name string, r Report) {
	t.Helper()
	path := filepath.Join("testdata", name+".txt")
	got := r.text()
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), got); diff != "" {
		t.Errorf("%s: -want +got\n%s", path, diff)
	}
}

// The gateways have the new route, but a store outage fails both the finalize step and its undo.
func TestExplain_FinalizeFailedAfterPublication(t *testing.T) {
	f := deployingFacts()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 30, Value: service.Routes{
		Service: "shop", Current: plan(2), Reason: "deploy of shop-00002", Earlier: []service.PublishedRoute{{Sequence: 11, Route: plan(1)}},
	}}
	f.setDeploy(saga.Record{
		State: saga.Compensating, Attempt: 1, FailedStep: "finalize", Error: "the store timed out after 5s", RetryAt: now.Add(20 * time.Second), Backoff: 30 * time.Second,
		Effects: map[string]string{"published": "100% to shop-00002", "undo": "cannot undo routes: the store timed out after 5s"},
	}, "finalize", "failed")
	checkGolden(t, "finalize-failed-after-publication", Explain(f))

	// Later the earlier plan is published again and acknowledged.
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 44, Value: service.Routes{
		Service: "shop", Current: plan(1), Reason: "undo of the deploy of shop-00002",
	}}
	f.Cluster.Sequence = 44
	f.setGateway("gw-1", 44, 0)
	f.setGateway("gw-2", 44, 0)
	f.setDeploy(saga.Record{
		State: saga.Waiting, Attempt: 1, FailedStep: "finalize", Error: "the store timed out after 5s", RetryAt: now.Add(30 * time.Second), Backoff: 30 * time.Second,
	}, "finalize", "failed")
	checkGolden(t, "finalize-failed-and-undone", Explain(f))
}

// The deploy finishes without the gateway. The revision it may still route to is retained.
func TestExplain_GatewayPartitionedDuringDeploy(t *testing.T) {
	f := deployingFacts()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 30, Value: service.Routes{
		Service: "shop", Current: plan(2), Reason: "deploy of shop-00002", Earlier: []service.PublishedRoute{{Sequence: 11, Route: plan(1)}},
	}}
	f.setGateway("gw-2", 25, 130*time.Second)
	f.Snapshot.Catalog.Value = service.Catalog{
		Service: "shop", ObservedGeneration: 2, LastRevision: 2, Latest: "shop-00002", HostNames: []string{"shop.localhost"},
		Traffic:       []service.TrafficShare{{Revision: "shop-00002", Percent: 100, Group: "shop-00002"}},
		PastPrimaries: []service.PastPrimary{{Revision: "shop-00001", Ended: now.Add(-2 * time.Minute)}},
	}
	f.Snapshot.Revisions[1].Value.State = service.RevisionServing
	f.setDeploy(saga.Record{State: saga.Done, Attempt: 1, Ended: now.Add(-2 * time.Minute)}, "", "")
	checkGolden(t, "gateway-partitioned", Explain(f))
}

// The new revision crashes on startup. The old one keeps serving while the deploy awaits its third
// attempt.
func TestExplain_RevisionNeverReady(t *testing.T) {
	f := deployingFacts()
	f.Cluster.Reports("shop").All = nil
	f.addInstance(1, fleet.Instance{ID: "i1", State: fleet.InstanceLive, Pid: 4711})
	f.addInstance(2, fleet.Instance{ID: "i9", State: fleet.InstanceExited, Restarts: 6, ExitStatus: "exit status 3", Detail: "no database"})
	f.setDeploy(saga.Record{
		State: saga.Waiting, Attempt: 2, FailedStep: "ready", Error: "shop-00002.0 is not ready after 1m0s: exit status 3", LastLines: []string{"connecting to db:5432", "no database"},
		RetryAt: now.Add(time.Minute), Backoff: time.Minute,
	}, "ready", "failed")
	checkGolden(t, "revision-never-ready", Explain(f))
}

// Requests queue while the old instance drains, its host becomes unreachable, and the new instance
// starts.
func TestExplain_ExclusiveHandover(t *testing.T) {
	f := deployingFacts()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 30, Value: service.Routes{
		Service: "shop", Current: service.WithQueueing(plan(2)), Reason: "deploy operation, generation 2", At: now.Add(-20 * time.Second),
		QueuedAt: now.Add(-20 * time.Second),
	}}
	f.Snapshot.Revisions[0].Value.Slots, f.Snapshot.Revisions[1].Value.Slots = nil, nil
	*f.Cluster.Reports("shop") = *service.NewReports(nil)
	f.addInstance(1, fleet.Instance{ID: "i1", State: fleet.InstanceDraining, Pid: 4711})
	f.Cluster.Gateways[0].State.Waiting = map[string]int{"shop": 10, "other": 3}
	f.Cluster.Gateways[1].State.Waiting = map[string]int{"shop": 4}
	f.setDeploy(saga.Record{State: saga.Running, Attempt: 1, Effects: map[string]string{
		"published": "100% to shop-00002 with requests queued until it is ready", service.EffectQueueUntil: now.Add(85 * time.Second).Format(time.RFC3339),
	}}, "instances", "running")
	checkGolden(t, "exclusive-handover", Explain(f))

	h := f.Cluster.Hosts["h1"]
	h.SinceLastSeen = 20 * time.Second
	f.Cluster.Hosts["h1"] = h
	f.setGateway("gw-2", 25, 130*time.Second)
	r := Explain(f)
	wantLines(t, r, "routes", "RequestsQueued requests=10", "AwaitingExit slot=shop-00001.0 host=h1 last_seen=20s")
	if !strings.Contains(r.Summary.Details["cause"], "shop-00001.0") {
		t.Errorf("the summary is %q", r.Summary)
	}
	f.Cluster.Retired = map[string]bool{"h1": true}
	h.Connected = false
	f.Cluster.Hosts["h1"] = h
	wantLines(t, Explain(f), "routes", "AwaitingReady revision=shop-00002")

	f = deployingFacts()
	f.Snapshot.Routes = service.Doc[service.Routes]{Version: 30, Value: service.Routes{Service: "shop", Current: service.WithQueueing(plan(2)), At: now, QueuedAt: now}}
	*f.Cluster.Reports("shop") = *service.NewReports(nil)
	f.addInstance(2, fleet.Instance{ID: "i2", State: fleet.InstanceStarting, Pid: 4712})
	wantLines(t, Explain(f), "routes", "AwaitingStart slot=shop-00002.0")
	f.Snapshot.Revisions[1].Value.Slots[0].Host = "h2" // the slot moves to another host
	wantLines(t, Explain(f), "routes", "AwaitingExit slot=shop-00002.0 state=starting")
}

func TestExplain_UnreachableHost(t *testing.T) {
	f := inSyncFacts()
	h := f.Cluster.Hosts["h1"]
	h.Connected, h.SinceLastSeen = false, 16*time.Second
	f.Cluster.Hosts["h1"] = h
	r := Explain(f)
	wantLines(t, r, "differences", "HostUnreachable host=h1 instances=1 last_seen=16s")
	if r.Summary.Reason != "OutOfSync" {
		t.Errorf("the summary is %q", r.Summary)
	}
}

func TestExplain_UnavailableCredits(t *testing.T) {
	f := inSyncFacts()
	f.setGateway("gw-2", 30, 12*time.Second)
	f.Cluster.Reports("shop").All[0].UnavailableCredits = map[string]int{"gw-2": 33}
	r := Explain(f)
	wantLines(t, r, "gateways", "CreditsUnavailable credits=33 total=100")
	wantLines(t, r, "actions", "RetireGateway gateway=gw-2")
}

func TestExplain_RestartAdvice(t *testing.T) {
	f := inSyncFacts()
	process := &f.Cluster.Reports("shop").BySlot["shop-00001.0"][0]
	f.Verdicts = map[string]service.InstanceHealth{process.ID: service.InstanceUnhealthy}
	wantLines(t, Explain(f), "processes", "Process state=unhealthy")
	wantLines(t, Explain(f), "actions", "NoLivenessProbe revision=shop-00001 count=1")
	for protocol, want := range map[view.Protocol]string{"": "httpGet.path=/healthz", view.GRPC: "grpc", view.TCP: "tcpSocket"} {
		if got := exampleProbe(protocol); got != want {
			t.Errorf("the probe for protocol %q is %s, want %s", protocol, got, want)
		}
	}

	f.Slow = map[string]bool{process.ID: true}
	if advice := newExplainer(f).actions(); len(advice) > 0 {
		t.Errorf("advice for a slow instance: %v", advice)
	}

	process.EarlyExits, process.LiveFor = 3, time.Second
	wantLines(t, Explain(f), "processes", "Process state=crash-loop")
	wantLines(t, Explain(f), "actions", "CrashLoop revision=shop-00001 count=1")
}

type fakeObserver struct {
	service.ReportsOnly
	reports *service.Reports
}

func (o fakeObserver) Reports(string) *service.Reports { return o.reports }
func (o fakeObserver) RetryDue(r saga.Record) bool     { return !now.Before(r.RetryAt) }
