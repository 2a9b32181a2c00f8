package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/view"
)

// fakeCluster is an orchestrator that lists its pods at the start and on request.
type fakeCluster struct {
	mu       sync.Mutex
	reporter orchestrator.Reporter
	pods     []orchestrator.Instance // of the service "web"
	down     bool
	listings int
	location string
}

func (c *fakeCluster) Location() string { return c.location }

func (*fakeCluster) MaxLag() time.Duration { return time.Hour }

func (c *fakeCluster) Run(ctx context.Context, r orchestrator.Reporter) {
	for {
		c.mu.Lock()
		if c.reporter = r; c.down {
			r.Fail(remote.Errorf(remote.PermissionDenied, "", "forbidden"))
		} else if c.listings++; c.pods == nil {
			r.Replace(nil)
		} else {
			r.Replace(map[string]orchestrator.Service{"web": serviceOf(c.pods)})
		}
		c.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-r.RelistRequested():
		}
	}
}

// set changes the cluster's state without an event.
func (c *fakeCluster) set(down bool, pods []orchestrator.Instance) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.down, c.pods = down, pods
}

// event reports pods without changing what the next listing returns.
func (c *fakeCluster) event(pods []orchestrator.Instance, stopped ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reporter.Update("web", serviceOf(pods, stopped...))
}

// declare changes the cluster's state with an event. No pods means that the service is deleted.
func (c *fakeCluster) declare(podNames string) {
	c.set(false, pods(podNames))
	if podNames == "" {
		c.reporter.Delete("web")
	} else {
		c.event(pods(podNames))
	}
}

func serviceOf(pods []orchestrator.Instance, stopped ...string) orchestrator.Service {
	s := orchestrator.Service{Instances: pods, Stopped: stopped}
	for _, p := range pods {
		if p.Namespace != "" && !slices.Contains(s.Namespaces, p.Namespace) {
			s.Namespaces = append(s.Namespaces, p.Namespace)
		}
	}
	return s
}

// pods returns ready pods. The suffix "!" makes one unready, and "-" terminating. The pod
// NAME.NAMESPACE is in a namespace.
func pods(names string) (out []orchestrator.Instance) {
	for _, word := range strings.Fields(names) {
		name := strings.TrimRight(word, "!-")
		_, namespace, _ := strings.Cut(name, ".")
		out = append(out, orchestrator.Instance{
			Key: name, Workload: name, Namespace: namespace, Name: name, Address: name + ":80", Ephemeral: true,
			Ready: name == word, Terminating: strings.HasSuffix(word, "-"),
		})
	}
	return out
}

// clusterFixture runs a leader with the source "a", which has the pods a1 to a4 in rotation.
type clusterFixture struct {
	*fixture
	leader   *runningEngine
	manager  *orchestrator.Manager
	sources  tabletest.Resources[*pb.SourceSpec]
	clusters map[string]*fakeCluster
}

func (f *clusterFixture) add(name, podNames string) {
	f.t.Helper()
	f.clusters[name].set(false, pods(podNames))
	spec := &pb.SourceSpec{Type: &pb.SourceSpec_Ecs{Ecs: &pb.ECSSource{Cluster: name}}}
	if name == "k" {
		spec.Type = &pb.SourceSpec_Kubernetes{Kubernetes: &pb.KubernetesSource{Context: name}}
	}
	if _, err := f.sources.Apply(f.t.Context(), name, spec, resource.Options{}); err != nil {
		f.t.Fatal(err)
	}
}

// share lists sources that are written SOURCE or SOURCE/NAMESPACE.
func (f *clusterFixture) share(origins ...string) error {
	var next policy.Sources
	for _, origin := range origins {
		name, namespace, _ := strings.Cut(origin, "/")
		next.List = append(next.List, policy.Source{Name: strings.ReplaceAll(origin, "/", "-"), Orchestrator: name, Namespace: namespace})
	}
	return f.list(next, false)
}

// list changes the sources of "web" as the API does. Without an old or a new list, it deletes the service.
func (f *clusterFixture) list(next policy.Sources, force bool) error {
	ctx, txn := f.tables.Begin(f.t.Context())
	old, _, _, err := records.Get(ctx, f.tables, policy.KindSources, "web")
	if err != nil {
		return err
	}
	for i, x := range next.List {
		if next.List[i], err = f.manager.ResolveSource(ctx, x, old); err != nil {
			return err
		}
	}
	var tx records.Tx
	kept, err := f.manager.ChangeSources(ctx, "web", old, next, force)
	switch {
	case err != nil:
	case next.Declared():
		err = errcode.Wrap(errcode.Invalid, "", errors.Join(next.Validate("web", nil), ownership.SetSources(ctx, f.tables, &tx, "web", next)))
	case old.Declared():
		err = ownership.RemoveSources(ctx, f.tables, &tx, "web", map[bool]string{true: ownership.Orchestrator}[kept])
	}
	if err == nil {
		err = tx.Commit(ctx, f.tables)
	}
	if err == nil {
		_, err = txn.Commit(ctx)
	}
	return err
}

func (f *clusterFixture) mustList(sources ...policy.Source) {
	f.t.Helper()
	weighted := slices.ContainsFunc(sources, func(x policy.Source) bool { return x.Weight > 0 })
	next := policy.Sources{List: sources, Weighted: weighted}
	if err := f.list(next.WithPercents(next.DesiredPercents()), false); err != nil {
		f.t.Fatal(err)
	}
}

// expectSteady checks that the same instances stay in rotation for some ticks, and then have these revisions.
func (f *clusterFixture) expectSteady(before *view.Service, revisions string) {
	f.t.Helper()
	describe := func(v *view.Service) (ids, revisions []string) {
		for _, e := range v.Endpoints {
			if e.InRotation() {
				ids, revisions = append(ids, e.ID), append(revisions, e.Revision)
			}
		}
		return slices.Sorted(slices.Values(ids)), slices.Compact(slices.Sorted(slices.Values(revisions)))
	}
	want, _ := describe(before)
	for range 100 {
		time.Sleep(50 * time.Millisecond)
		synctest.Wait()
		if v := f.leader.View("web"); v != nil {
			if got, _ := describe(v); !slices.Equal(got, want) {
				f.t.Fatalf("in rotation: %v, want %v", got, want)
			}
		}
	}
	if _, got := describe(f.leader.View("web")); strings.Join(got, " ") != revisions {
		f.t.Fatalf("revisions = %q, want %s", got, revisions)
	}
}

func (f *clusterFixture) mustShare(sources ...string) {
	f.t.Helper()
	if err := f.share(sources...); err != nil {
		f.t.Fatal(err)
	}
}

// expect waits, and then checks which pods are in rotation.
func (f *clusterFixture) expect(after time.Duration, want string) {
	f.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	var got []string
	if v := f.leader.View("web"); v != nil {
		for _, e := range v.Endpoints {
			if e.InRotation() {
				got = append(got, strings.TrimSuffix(e.Address, ":80"))
			}
		}
	}
	if slices.Sort(got); strings.Join(got, " ") != want {
		f.t.Fatalf("in rotation after %s: %v, want %s", after, got, want)
	}
}

// expectOverruled makes a unreadable, and checks that the view follows "k", which has the same pods.
func expectOverruled(f *clusterFixture, a *fakeCluster) {
	a.set(true, nil)
	f.restart()
	time.Sleep(time.Minute)
	for _, step := range []struct {
		pods  string
		after time.Duration
		want  string
	}{
		{"a1! a2 a3 a4", 4 * time.Second, "a2 a3 a4"},
		{"a1 a2 a3 a4", 5 * time.Minute, "a1 a2 a3 a4"},
		{"a1- a2- a3 a4 b1 b2", time.Minute, "a3 a4 b1 b2"},
		{"a3- a4- b1 b2", 100 * time.Millisecond, "b1 b2"},
		{"b1 b2", time.Minute, "b1 b2"},
	} {
		f.clusters["k"].declare(step.pods)
		time.Sleep(step.after)
		synctest.Wait()
		var got []string
		for _, e := range f.leader.View("web").Endpoints {
			if e.InRotation() {
				got = append(got, strings.TrimSuffix(e.Address, ":80"))
			}
		}
		if slices.Sort(got); strings.Join(slices.Compact(got), " ") != step.want {
			f.t.Fatalf("with the pods %s, %v are in rotation", step.pods, got)
		}
	}
	all, _ := f.leader.InstanceVerdicts("web")
	for _, s := range all {
		if !s.Duplicate && !strings.HasPrefix(s.Address, "b") {
			f.t.Errorf("%s still counts", s.StableName())
		}
	}
	f.restart()
	for range 100 {
		if time.Sleep(100 * time.Millisecond); f.leader.View("web") != nil {
			f.expect(0, "b1 b2")
		}
	}
	f.expect(time.Minute, "b1 b2")
	a.set(false, pods("a1"))
	f.restart()
	f.expect(time.Minute, "a1 b1 b2")
}

func (f *clusterFixture) expectProblems(want string) {
	f.t.Helper()
	sources, err := f.sources.List(f.t.Context())
	var got []string
	for _, s := range sources {
		for _, p := range s.Problems {
			got = append(got, fmt.Sprint(s.Name, ":", p.Reason))
		}
	}
	if strings.Join(got, " ") != want || err != nil || len(f.manager.ServiceAlerts("web")) != len(got) {
		f.t.Fatalf("problems = %v, %v with alerts %v; want %s", got, err, f.manager.ServiceAlerts("web"), want)
	}
}

func (f *clusterFixture) expectAlerts(want string) {
	f.t.Helper()
	var got []string
	all, _ := f.leader.AllServiceAlerts("")
	for _, a := range all["web"] {
		got = append(got, string(a.Reason))
	}
	if strings.Join(got, " ") != want {
		f.t.Fatalf("alerts = %v, want %q", all["web"], want)
	}
}

// expectWeights checks the weights of the pods that are in rotation.
func (f *clusterFixture) expectWeights(want map[string]int) {
	f.t.Helper()
	synctest.Wait()
	got := map[string]int{}
	for _, e := range f.leader.View("web").Endpoints {
		if e.InRotation() {
			got[strings.TrimSuffix(e.Address, ":80")] = e.Weight
		}
	}
	if !maps.Equal(got, want) {
		f.t.Fatalf("weights = %v, want %v", got, want)
	}
}

// probe connects a prober that reports a result for each of its pods every second, until the term ends.
func (f *clusterFixture) probe(result func(pod string) eligibility.ProbeResult) {
	f.t.Helper()
	stream, err := f.leader.ConnectProber("p", "")
	if err != nil {
		f.t.Fatal(err)
	}
	go func() {
		targets := map[uint32]string{}
		for sequence := uint64(1); ; sequence++ {
			update := stream.NextUpdate()
			for _, x := range update.Targets {
				targets[x.NumericID] = strings.TrimSuffix(x.Address, ":80")
			}
			for _, id := range update.RemovedTargets {
				delete(targets, id)
			}
			var results []scheduler.ProbeResult
			for id, pod := range targets {
				results = append(results, scheduler.ProbeResult{Instance: id, Result: result(pod), Detail: "injected"})
			}
			stream.Submit(sequence, results)
			select {
			case <-stream.Done():
				return
			case <-time.After(time.Second):
			}
		}
	}()
}

func (f *clusterFixture) restart() {
	f.leader.stop()
	f.leader = f.startLeader()
}

func TestOrchestrator(t *testing.T) {
	const all = "a1 a2 a3 a4"
	const instant, settle = 100 * time.Millisecond, 4 * time.Second
	for name, test := range map[string]func(*testing.T, *clusterFixture, *fakeCluster){
		"TerminationIsPublishedBeforeTheNextTick": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1- a2 a3 a4"))
			f.expect(instant, "a2 a3 a4")
			a.event(pods("a4"), "a2", "a3")
			f.expect(instant, "a4")
			if a.listings != 1 {
				t.Errorf("explained exits caused %d listings", a.listings-1)
			}
		},
		"ViewNamesTheClaimantUntilSourcesAreListed": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			next := pods("b1")
			next[0].Name = "shop/b1"
			a.event(next, strings.Fields(all)...)
			if f.expect(settle, "b1"); f.leader.View("web").Claimant != "shop" {
				t.Errorf("claimant = %q, want shop", f.leader.View("web").Claimant)
			}
			f.mustShare("a")
			if f.expect(settle, "b1"); f.leader.View("web").Claimant != "" {
				t.Errorf("claimant = %q, want none", f.leader.View("web").Claimant)
			}
		},
		"ClusterUnderTwoNamesProvidesEachPodOnce": func(t *testing.T, f *clusterFixture, _ *fakeCluster) {
			want := f.leader.View("web").InRotation()
			f.add("k", all)
			for _, sources := range [][]string{{"a", "k"}, {"k"}} {
				f.mustShare(sources...)
				for range 200 {
					time.Sleep(100 * time.Millisecond)
					if v := f.leader.View("web"); v.InRotation() != want {
						t.Fatalf("with the sources %v, the endpoints are %+v; want %d in rotation", sources, v.Endpoints, want)
					}
				}
			}
		},
		"ReadableNameOfAClusterOverrulesTheOther": func(_ *testing.T, f *clusterFixture, a *fakeCluster) {
			f.add("k", all)
			f.mustShare("a", "k")
			f.expect(time.Minute, all)
			expectOverruled(f, a)
		},
		"ReadableNameOfAClusterOverrulesTheOtherWithWeights": func(_ *testing.T, f *clusterFixture, a *fakeCluster) {
			f.add("k", all)
			f.mustList(policy.Source{Name: "a", Orchestrator: "a", Weight: 50}, policy.Source{Name: "k", Orchestrator: "k", Weight: 50})
			time.Sleep(time.Minute)
			expectOverruled(f, a)
		},
		"OverruledPodsStayOutUnderANewLeader": func(_ *testing.T, f *clusterFixture, a *fakeCluster) {
			k := f.clusters["k"]
			f.add("k", all)
			f.mustShare("a", "k")
			f.expect(time.Minute, all)
			a.set(true, nil)
			a.reporter.Fail(errors.New("the credential has expired"))
			time.Sleep(time.Minute)
			k.declare("a2! a3 a4") // a1 vanishes without terminating
			f.expect(time.Minute, "a3 a4")
			for _, down := range []bool{false, true} {
				k.set(down, k.pods)
				f.restart()
				f.expect(10*time.Minute, "a3 a4")
			}
			k.set(false, pods("a2 a3 a4"))
			f.restart()
			f.expect(5*time.Minute, "a2 a3 a4")
		},
		"EjectedPodsOfAnUnreadableSourceStayOutUnderANewLeader": func(_ *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("a1 a2 a3 a4 a5 a6")
			time.Sleep(time.Minute)
			a.declare("a1- a2! a3 a4 a5")
			f.expect(time.Minute, "a3 a4 a5")
			a.set(true, nil)
			a.reporter.Fail(errors.New("the credential has expired"))
			f.expect(10*time.Minute, "a3 a4 a5")
			f.restart()
			f.expect(10*time.Minute, "a3 a4 a5")
		},
		"PodEndsTheLeaseOfItsAddress": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			id, err := f.leader.Register(t.Context(), lease.Registration{Service: "m", Address: "a5:80", Registrant: ann})
			if err != nil {
				t.Fatal(err)
			}
			a.declare("a1 a2 a3 a4 a5")
			time.Sleep(settle)
			if err := f.leader.Renew(ann, id, fleet.SelfReport{}); errcode.CodeOf(err) != errcode.NotFound {
				t.Errorf("Renew = %v, want NotFound", err)
			}
		},
		"ReadinessGoesThroughTheGuard": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1! a2 a3 a4"))
			f.expect(settle, "a2 a3 a4")
			a.event(pods("a1! a2! a3! a4! a5!"))
			f.expect(time.Minute, all)
		},
		"MassRemovalNeedsAFreshListing": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(nil)
			for range 50 {
				f.expect(instant, all)
			}
			a.set(true, nil)
			a.event(pods("a1"))
			f.expect(time.Hour, all)
			f.expectProblems("a:PermissionDenied")
			if got := f.manager.Unreadable("web"); !slices.Equal(got, []string{"a"}) || f.manager.Unreadable("other") != nil {
				f.t.Errorf("the unreadable sources are %v, want a for only its own service", got)
			}
			a.set(false, pods("a1"))
			f.restart()
			f.expect(settle, "a1")
			f.expectProblems("")
		},
		"NewLeaderKeepsInstancesOfAFailingSource": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			before := f.leader.View("web").Endpoints[0].ID
			a.set(true, nil)
			f.restart()
			f.expect(time.Hour, all)
			if _, err := f.sources.Delete(t.Context(), "a", resource.Options{}); !errors.Is(err, errcode.Invalid) {
				t.Errorf("deleting the only source: %v", err)
			}
			a.set(false, pods(all))
			f.restart()
			f.expect(settle, all)
			if after := f.leader.View("web").Endpoints[0].ID; after != before {
				t.Errorf("instance ID changed from %s to %s", before, after)
			}
		},
		"RefusedAddressNeedsItsSourceToReturn": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			refuse := func(podNames string) {
				var refused []outcome.Observation
				for _, e := range f.leader.View("web").Endpoints {
					if strings.Contains(podNames, e.Address[:2]) {
						refused = append(refused, outcome.Observation{Instance: e.ID, Failed: 5, Refused: 5})
					}
				}
				for _, client := range []string{"caller/one", "caller/two", "caller/three"} {
					f.leader.NewClientReceiver(client).submit(1, refused)
				}
			}
			a.set(true, nil)
			a.reporter.Fail(errors.New("unreachable"))
			f.expect(settle, all)
			refuse("a1 a2 a3") // the fraction guard would keep them
			f.expect(settle, "a4")
			f.restart()
			f.expect(10*time.Minute, "a4")
			refuse("a4")
			f.expect(settle, "")
			if v := f.leader.View("web"); !v.Empty || !v.Unconfirmed {
				t.Errorf("the view must be empty and unconfirmed: %+v", v)
			}
			a.set(false, pods("a1 b1"))
			f.restart()
			f.expect(2*time.Minute, "a1 b1")
			if v := f.leader.View("web"); v.Unconfirmed || !v.Endpoints[0].Ephemeral {
				t.Errorf("the view must be confirmed, with ephemeral endpoints: %+v", v)
			}
		},
		"DeclaredProtocolAppliesUnlessThePolicyHasOne": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			expect := func(want view.Protocol) {
				t.Helper()
				if f.expect(settle, all); f.leader.View("web").Protocol != want {
					t.Fatalf("the protocol is %q, want %s", f.leader.View("web").Protocol, want)
				}
			}
			declared := pods(all)
			declared[1].Protocol = view.GRPC
			a.event(declared)
			expect(view.GRPC)
			a.set(true, nil)
			f.restart()
			f.expect(time.Minute, all)
			expect(view.GRPC)
			for _, protocol := range []view.Protocol{view.TCP, view.HTTP} {
				p := policy.DefaultPolicy()
				p.Protocol = protocol
				var tx records.Tx
				if tx.Add(records.Replacement(policy.Kind, "web", p)); tx.Commit(t.Context(), f.store) != nil {
					t.Fatal("cannot store the policy")
				}
				expect(map[view.Protocol]view.Protocol{view.TCP: view.TCP, view.HTTP: view.GRPC}[protocol])
			}
		},
		"SecondSourceNeedsADeclaration": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			f.add("0b", "b1")
			f.expect(settle, all)
			f.restart()
			f.expect(settle, all)
			f.expectProblems("0b:NameCollision")
			for _, sources := range [][]string{{"0b"}, {"a", "typo"}} {
				if err := f.share(sources...); !errors.Is(err, errcode.Invalid) {
					t.Errorf("declaring %v: %v", sources, err)
				}
			}
			if err := f.share("a", "0b"); err != nil {
				t.Fatal(err)
			}
			f.expect(settle, all+" b1")
			f.expectProblems("")
			if err := f.share("0b"); err != nil {
				t.Fatal(err)
			}
			f.expect(settle, "b1")
			f.expectProblems("a:NameCollision")
		},
		"ListChangesNoInstance": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			before := f.leader.View("web")
			f.mustList(policy.Source{Name: "one", Orchestrator: "a"})
			f.expectSteady(before, "one")
			f.mustList(policy.Source{Name: "two", Orchestrator: "a", Weight: 1})
			f.restart() // before the list is adopted
			f.expectSteady(before, "two")
			f.mustShare()
			f.expectSteady(before, "")
			a.set(true, nil)
			f.restart()
			f.expect(time.Minute, all)
			f.mustList(policy.Source{Name: "three", Orchestrator: "a"})
			f.expectSteady(before, "three")
			f.mustList(policy.Source{Name: "four", Orchestrator: "a"})
			f.expectSteady(before, "four")
			f.mustShare()
			f.expectSteady(before, "")
		},
		"HealthFollowsAChangedList": func(t *testing.T, f *clusterFixture, _ *fakeCluster) {
			for _, name := range []string{"one", "two", ""} {
				if name == "" {
					f.mustShare()
				} else {
					f.mustList(policy.Source{Name: name, Orchestrator: "a"})
				}
				f.leader.AwaitSources("web")
				if health := f.leader.SourceHealth("web"); len(health) != 1 || health[name].Healthy != 4 {
					t.Errorf("health = %v, want 4 healthy instances in %q", health, name)
				}
			}
		},
		"RevisionsFormGroups": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			list := pods(all)
			for i := range list {
				list[i].Revision = fmt.Sprint("r", i/2)
			}
			a.set(false, list)
			a.event(list)
			f.expect(settle, all)
			typo := policy.Sources{List: []policy.Source{{Name: "old", Orchestrator: "a", Revision: "typo"}}}
			if err := f.list(typo, false); !errors.Is(err, errcode.Invalid) || errcode.ReasonOf(err) != "SelectsNothing" {
				t.Fatalf("a list that selects nothing: %v", err)
			}
			before := f.leader.View("web")
			blue := policy.Source{Name: "blue", Orchestrator: "a", Revision: "r0", Weight: 1}
			green := policy.Source{Name: "green", Orchestrator: "a", Revision: "r1", Weight: 1}
			f.mustList(blue, green)
			f.expectSteady(before, "blue/r0 green/r1")
			a.set(true, nil)
			f.restart()
			f.expect(time.Minute, all)
			blue.Name, green.Name = "old", "new"
			f.mustList(blue, green)
			f.expectSteady(before, "new/r1 old/r0")
			f.mustList(green) // its instances must not join the other source
			f.expect(settle, "a3 a4")
		},
		"RolloutLeavesTheSelectedRevision": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			run := func(revision, names string) []orchestrator.Instance {
				list := pods(names)
				for i := range list {
					list[i].Revision = revision
				}
				return list
			}
			a.event(run("r1", all))
			f.mustList(policy.Source{Name: "stable", Orchestrator: "a", Revision: "r1"})
			a.event(append(run("r1", all), run("r3", "n1 n2 n3!")...))
			f.expect(settle, all)
			if alerts := f.manager.ServiceAlerts("web"); len(alerts) > 0 {
				t.Errorf("while the selected revision serves: %v", alerts)
			}
			a.event(run("r3", "n1 n2 n3!"), strings.Fields(all)...)
			f.expect(settle, "")
			alerts := f.manager.ServiceAlerts("web")
			if len(alerts) != 1 || !alerts[0].Is(condition.NoSourceMatches) || len(f.manager.Mismatches("web")[0].Workloads) != 2 {
				t.Errorf("after the rollout: %v", alerts)
			}
		},
		"FailingSourceCannotVerifyASelector": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.reporter.Fail(errors.New("unreachable"))
			unseen := policy.Sources{List: []policy.Source{{Name: "new", Orchestrator: "a", Revision: "r9"}}}
			if err := f.list(unseen, false); !errors.Is(err, errcode.Invalid) || errcode.ReasonOf(err) != "SelectorUnverified" {
				t.Fatalf("a list that selects nothing in the last listing: %v", err)
			}
			f.expect(settle, all)
		},
		"FurtherPorts": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			p := policy.DefaultPolicy()
			p.Ports = []view.Port{{Name: "http", Number: 80}, {Name: "admin", Number: 90}}
			if err := records.Save(t.Context(), f.store, policy.Kind, "web", 0, p); err != nil {
				t.Fatal(err)
			}
			list := pods(all)
			list[0].HostPorts = view.Metadata{Ports: map[string]int{"90": 32001}}.Encode()
			list[1].HostPorts = view.Metadata{Ports: map[string]int{"80": 32002}}.Encode()
			a.event(list)
			f.expect(settle, all)
			var got []string
			for _, e := range f.leader.View("web").ForPort("admin").Endpoints {
				got = append(got, e.Address)
			}
			if slices.Sort(got); !slices.Equal(got, []string{"a1:32001", "a3:90", "a4:90"}) {
				t.Errorf("the port admin is at %v", got)
			}
		},
		"RemovedListPassesTheNameToNobody": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			f.add("0b", "b1")
			f.mustShare("a", "0b")
			f.expect(settle, all+" b1")
			if err := f.share(); !errors.Is(err, errcode.Invalid) {
				t.Fatalf("removing a list with two origins: %v", err)
			}
			if err := f.list(policy.Sources{}, true); err != nil {
				t.Fatal(err)
			}
			f.expect(time.Minute, "")
			f.expectProblems("0b:NameCollision a:NameCollision")
		},
		"NameIsReservedUntilAnOperatorFreesIt": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			declare := func() error {
				var tx records.Tx
				if err := ownership.SetSources(t.Context(), f.store, &tx, "web", staticSources(policy.Endpoint{ID: "s1", Address: "s1:80"})); err != nil {
					return err
				}
				return tx.Commit(t.Context(), f.store)
			}
			if err := declare(); !errors.Is(err, ownership.ErrTaken) {
				t.Fatalf("taking a discovered name: %v", err)
			}
			if _, err := f.sources.Delete(t.Context(), "a", resource.Options{Force: true}); err != nil {
				t.Fatal(err)
			}
			f.expect(2*time.Second, "")
			if !f.leader.View("web").Empty {
				t.Error("the view does not tell clients to drop their endpoints")
			}
			f.expect(10*time.Second, "")
			if err := declare(); !errors.Is(err, ownership.ErrTaken) {
				t.Fatalf("taking the name of a removed source: %v", err)
			}
			f.mustShare()
			if err := declare(); err != nil {
				t.Fatal(err)
			}
			f.add("a", all)
			f.expect(settle, "s1")
			f.expectProblems("a:NameCollision")

			var tx records.Tx
			if err := errors.Join(ownership.RemoveSources(t.Context(), f.store, &tx, "web", ""), tx.Commit(t.Context(), f.store)); err != nil {
				t.Fatal(err)
			}
			f.restart()
			f.expect(time.Minute, "")
			f.expectProblems("a:NameCollision")
			f.mustShare("a")
			f.expect(settle, all)
		},
		"NameStaysWithASourceThatStopsReportingIt": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			f.add("0b", "b1")
			a.declare("")
			f.expect(time.Hour, "")
			f.restart()
			f.expect(time.Minute, "")
			f.expectProblems("0b:NameCollision")
			a.declare("a5")
			f.expect(settle, "a5")
			f.mustShare() // frees nothing while there are instances
			a.declare("")
			f.expect(time.Minute, "")
			f.mustShare()
			f.expect(settle, "b1")
		},
		"NameStaysWithItsNamespace": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("")
			f.expect(time.Minute, "")
			f.mustShare()
			k := f.clusters["k"]
			f.add("k", "p1.prod s1.staging")
			f.expect(settle, "p1.prod")
			k.declare("s1.staging")
			f.expect(time.Hour, "")
			f.restart()
			f.expect(settle, "")
			f.mustShare("k", "a")
			f.expect(time.Minute, "")
			k.declare("s1.staging p2.prod")
			f.expect(settle, "p2.prod")
			f.expectProblems("k:NameCollision")
			for _, origins := range [][]string{{"k/staging"}, {"k", "a/prod"}, {"k", "k/prod"}, {"k", "/"}} {
				if err := f.share(origins...); !errors.Is(err, errcode.Invalid) {
					t.Errorf("declaring %v: %v", origins, err)
				}
			}
			f.mustShare("k/prod", "k/staging")
			f.expect(settle, "p2.prod s1.staging")
			f.expectProblems("")
			f.mustShare("k/staging")
			f.expect(settle, "s1.staging")
			f.mustShare()
			k.declare("p2.prod")
			f.expect(time.Minute, "")
			f.mustShare("k/prod")
			f.expect(settle, "p2.prod")
		},
		"SourceDoesNotInheritARegisteredName": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("")
			f.expect(time.Minute, "")
			f.mustShare()
			var registered records.Tx
			err := ownership.Claim(t.Context(), f.store, &registered, "web", ownership.Lease)
			for _, w := range []store.Write{registered.Writes[0], ownership.Release("web")} {
				var tx records.Tx
				if tx.Add(w); err != nil || tx.Commit(t.Context(), f.store) != nil {
					t.Fatal("cannot change the owner", err)
				}
				f.expect(settle, "")
			}
			a.declare(all)
			f.expect(time.Minute, "")
			f.expectProblems("a:NameCollision")
		},
		"SourceDoesNotInheritAnExposure": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("")
			f.expect(time.Minute, "")
			f.mustShare()
			var tx records.Tx
			records.Put(&tx, policy.KindExposure, "web", 0, policy.Exposure{External: true, Source: ownership.Static})
			if err := tx.Commit(t.Context(), f.store); err != nil {
				t.Fatal(err)
			}
			a.declare(all)
			f.expect(time.Minute, "")
			f.expectProblems("a:NameCollision")
		},
		"UpdateMustListTheCurrentInstances": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			update := func(down bool, podNames string, force bool) error {
				f.clusters["0b"].set(down, pods(podNames))
				spec := &pb.SourceSpec{Type: &pb.SourceSpec_Ecs{Ecs: &pb.ECSSource{Cluster: "0b", QueueUrl: podNames}}}
				_, err := f.sources.Apply(t.Context(), "a", spec, resource.Options{Force: force})
				return err
			}
			for _, err := range []error{update(true, all, false), update(false, "", false), update(false, "b1", false)} {
				if !errors.Is(err, errcode.Invalid) {
					t.Errorf("Apply = %v, want a refusal", err)
				}
			}
			f.expect(settle, all)
			for _, podNames := range []string{"a1 a2 a3 a5", "b1"} {
				if err := update(false, podNames, podNames == "b1"); err != nil {
					t.Fatal(err)
				}
				f.expect(settle, podNames)
			}
		},
		"NewCredentialsNeedNoCommonInstances": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.reporter.Fail(remote.Errorf(remote.PermissionDenied, "", "expired"))
			f.clusters["0b"].set(false, pods("b1"))
			spec := &pb.SourceSpec{Type: &pb.SourceSpec_Ecs{Ecs: &pb.ECSSource{Cluster: "0b"}}}
			if _, err := f.sources.Apply(t.Context(), "a", spec, resource.Options{}); !errors.Is(err, errcode.Invalid) {
				t.Errorf("another cluster: %v, want a refusal", err)
			}
			f.clusters["0b"].location = a.location
			if _, err := f.sources.Apply(t.Context(), "a", spec, resource.Options{}); err != nil {
				t.Fatal(err)
			}
			f.expect(settle, "b1")
		},
		"NameReturnsFromANamedServiceToItsAnnotation": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("")
			f.add("k", "k1.shop k2.shop")
			f.expect(time.Minute, "")
			f.mustList(policy.Source{Name: "pods", Orchestrator: "k", Namespace: "shop", Service: "web"})
			f.expect(settle, "k1.shop k2.shop")
			if err := f.list(policy.Sources{}, false); err != nil {
				t.Fatal(err)
			}
			f.expect(time.Minute, "k1.shop k2.shop")
			f.expectProblems("")
		},
		"DeletingTheServiceEndsItsAlert": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.declare("")
			f.expect(time.Minute, "")
			f.expectAlerts("LastInstanceRemoved")
			if err := f.list(policy.Sources{}, true); err != nil {
				t.Fatal(err)
			}
			f.expect(settle, "")
			f.expectAlerts("")
		},
		"AlertBlamesThePrimaryBeforeAStandby": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			list := pods("a1! a2! a3 a4!")
			for i := range list {
				list[i].FollowReadiness = true
			}
			a.event(list)
			f.probe(func(string) eligibility.ProbeResult { return eligibility.Refused })
			time.Sleep(time.Minute)
			f.leader.inspect("web", func(sh *shard) {
				if x, _ := sh.eval.Health("web").FirstUnhealthy(); x.Name != "a3" {
					t.Errorf("the cause is %s (%s), want a3", x.Name, x.Rule)
				}
			})
		},
		"LastPodsStayUntilAReplacementServes": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1- a2- a3 a4 b1!"))
			f.expect(instant, "a3 a4")
			a.event(pods("a2- a3- a4- b1!"))
			f.expect(time.Minute, "a3 a4")
			a.event(pods("a2- a4- b1!"))
			f.expect(instant, "a4")
			a.event(pods("a2- a4- b1"))
			f.expect(settle, "b1")
			a.event(pods("b1-")) // scaled to zero
			f.expect(instant, "")
		},
		"ReadyPodWaitsBrieflyForASilentProber": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			stream, err := f.leader.ConnectProber("silent", "")
			if err != nil {
				t.Fatal(err)
			}
			defer stream.Close()
			a.event(pods(all + " b1!"))
			f.expect(time.Minute, all)
			a.event(pods(all + " b1"))
			f.expect(2*time.Second, all)
			f.expect(settle, all+" b1")
		},
		"ReadyPodsServeDespiteAWrongCheck": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1 a2"), "a3", "a4")
			f.probe(func(string) eligibility.ProbeResult { return eligibility.Failed })
			f.expect(time.Minute, "a1 a2")
			a.event(pods("a1- a2- b1 b2"))
			f.expect(instant, "b1 b2") // the check does not favor the old pods
			f.expect(time.Minute, "b1 b2")
			a.event(pods("b1 b2"))
			f.expect(instant, "b1 b2")
			f.expectAlerts("NoHealthyInstances GuardTripped")
			if cause := f.leader.ServiceAlerts("web")[0].Details["cause"]; !strings.Contains(cause, "tcp (injected)") {
				t.Errorf("the alert does not name the check: %s", cause)
			}
			a.event(pods("b1 b2- c1 c2!"))
			f.expect(2*settle, "b1 c1")
			a.set(false, pods("b1 c1 c2!"))
			f.restart()
			f.expect(2*settle, "b1 c1")
		},
		"ReadyPodsThatFailTheCheckAreTriedBesideTheLastHealthyOnes": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1- a2- b1 b2"), "a3", "a4")
			time.Sleep(instant) // or the old pods might fail one probe before they are known to be terminating
			f.probe(func(string) eligibility.ProbeResult { return eligibility.Failed })
			f.expect(time.Minute, "a1 a2 b1 b2") // a client needs an alternative when the old pods exit
		},
		"ReadyPodServesAtOnceIfItIsTheOnlyOne": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			f.probe(func(string) eligibility.ProbeResult { return eligibility.TimedOut })
			a.event(pods("b1"), strings.Fields(all)...)
			for range 30 {
				f.expect(time.Second, "b1")
			}
		},
		"FailingPodsWaitWhileEnoughOthersServe": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			var fixed atomic.Bool
			f.probe(func(pod string) eligibility.ProbeResult {
				if pod == "b1" && !fixed.Load() {
					return eligibility.Failed
				}
				return eligibility.Good
			})
			a.event(pods(all + " b1"))
			f.expect(time.Minute, all)
			f.expectAlerts("")
			fixed.Store(true)
			f.expect(3*settle, all+" b1")
		},
		"EmptyViewAlerts": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods("a1- a2- a3- a4-"))
			f.expect(time.Minute, "")
			f.expectAlerts("")
			a.event(pods("b1!"))
			f.expect(2*settle, "")
			f.expectAlerts("NoHealthyInstances")
			a.event(nil, "b1")
			f.expect(5*time.Minute, "")
			f.expectAlerts("NoInstances")
			a.event(pods("c1!")) // it has no view at all
			f.expect(2*settle, "")
			f.expectAlerts("NoHealthyInstances")
			a.event(pods("c1"))
			f.expect(settle, "c1")
			f.expectAlerts("")
		},
		"GuardWeighsTheSignals": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			a.event(pods(all + " a5 a6"))
			f.expect(settle, all+" a5 a6")
			f.probe(func(pod string) eligibility.ProbeResult {
				if pod > "a2" {
					return eligibility.TimedOut
				}
				return eligibility.Good
			})
			a.event(pods("a1 a2! a3! a4! a5! a6!"))
			clients := f.leader.NewClientReceiver("gateway/gw")
			for second := range uint64(15) {
				var seen []outcome.Observation
				for _, e := range f.leader.View("web").Endpoints {
					switch e.Address {
					case "a1:80", "a3:80":
						seen = append(seen, outcome.Observation{Instance: e.ID, OK: 2})
					case "a5:80", "a6:80":
						seen = append(seen, outcome.Observation{Instance: e.ID, Failed: 2})
					}
				}
				clients.submit(second+1, seen)
				time.Sleep(time.Second)
			}
			f.expectWeights(map[string]int{"a1": 1000, "a2": 250, "a3": 100, "a4": 10, "a5": 1, "a6": 1})
			time.Sleep(time.Minute) // successes expire, but failures do not
			f.expectWeights(map[string]int{"a1": 1000, "a2": 250, "a3": 10, "a4": 10, "a5": 1, "a6": 1})
			if alerts := f.leader.Alerts(); len(alerts) > 0 {
				t.Errorf("the prober is blamed: %v", alerts)
			}
		},
		"PolicyFollowsReadiness": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			p := policy.DefaultPolicy()
			p.Readiness = policy.FollowReadiness
			var tx records.Tx
			records.Put(&tx, policy.Kind, "web", 0, p)
			if err := tx.Commit(t.Context(), f.store); err != nil {
				t.Fatal(err)
			}
			var primary atomic.Value
			primary.Store("a1")
			f.probe(func(pod string) eligibility.ProbeResult {
				if pod != primary.Load() {
					return eligibility.Refused
				}
				return eligibility.Good
			})
			var client *viewclient.CacheEntry
			promote := func(name string) {
				t.Helper()
				primary.Store(name)
				list := pods("a1! a2! a3! a4! a5!")
				for i := range list {
					list[i].Ready = list[i].Name == name
				}
				a.set(false, list)
				a.event(list)
				for range 8 {
					f.expect(time.Second, name)
					v := f.leader.View("web")
					var err error
					if client, err = client.Apply(viewdiff.NewChange(nil, v), 0); err != nil || client.Serving().InRotation() != v.InRotation() {
						t.Fatalf("the client keeps a standby: %s (error: %v)", client.NackReason(), err)
					}
					if name != "" {
						f.expectWeights(map[string]int{name: view.FullWeight})
						f.expectAlerts("")
					}
				}
			}
			for _, name := range []string{"a1", "a2", "a1", "a2", "a1", "a2", "a1", "a5", ""} {
				promote(name)
			}
			f.expectAlerts("NoHealthyInstances")
			promote("a1")
			f.leader.inspect("web", func(ls *shard) {
				if got := ls.eval.HealthyPercent("web"); got != 100 {
					t.Errorf("%d%% healthy, want 100%%", got)
				}
			})
			a.set(true, nil)
			f.restart()
			f.expect(time.Minute, "a1")
		},
		"ReadySuccessorsServeAsSoonAsTheLastPodsLeave": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			f.probe(func(string) eligibility.ProbeResult { return eligibility.Good })
			for _, step := range []struct {
				follows             bool
				pods, stopped, want string
			}{
				{false, "b1 b2 b3!", all, "b1 b2"},
				{true, "b1 b2 b3!", "", "b1 b2"},
				{true, "c1 c2! c3!", "b1 b2 b3", "c1"},
				{true, "c1- c2 c3!", "", "c2"},
				{true, "c3", "c1 c2", "c3"},
				{true, "c3! c4!", "", ""},
				{true, "c3! c4", "", "c4"},
				{true, "d1!", "c3 c4", ""},
			} {
				list := pods(step.pods)
				for i := range list {
					list[i].FollowReadiness = step.follows
				}
				time.Sleep(time.Until(f.leader.currentLeaderState().lastTickAt.Load().Add(time.Second + instant))) // just after a tick
				if a.event(list, strings.Fields(step.stopped)...); step.pods == "c3! c4!" {
					time.Sleep(time.Second) // a demotion waits for the tick
				}
				for range 50 {
					f.expect(instant, step.want)
				}
			}
			if err := f.manager.SelfReport(orchestrator.Workload{Service: "web", ID: "d1"}, fleet.SelfReport{Unready: true}); err != nil {
				t.Fatal(err)
			}
			list := pods("d1")
			list[0].FollowReadiness = true
			a.event(list)
			for range 50 {
				f.expect(instant, "")
			}
		},
		"PolicyAndHistorySurviveScaleToZero": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			var tx records.Tx
			records.Put(&tx, policy.Kind, "web", 0, policy.DefaultPolicy())
			if err := tx.Commit(t.Context(), f.store); err != nil {
				t.Fatal(err)
			}
			a.event(nil, strings.Fields(all)...)
			f.expect(3*history.IntervalsPerCleanup*history.ArchiveInterval, "")
			if _, _, found, err := records.Get(t.Context(), f.store, policy.Kind, "web"); !found {
				t.Errorf("the policy was deleted (error: %v)", err)
			}
			if docs, _, err := f.store.List(t.Context(), store.Query{Kind: history.KindTransition.Name}); len(docs) == 0 {
				t.Errorf("the recent history left the store (error: %v)", err)
			}
		},
		"SelfReportAffectsOnlyItsWorkload": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			for _, w := range []orchestrator.Workload{{Service: "other", ID: "a1"}, {Service: "web"}, {Service: "web", Source: "0b", ID: "a1"}} {
				if err := f.manager.SelfReport(w, fleet.SelfReport{Unready: true}); !errors.Is(err, errcode.NotFound) {
					t.Errorf("report by %+v: %v", w, err)
				}
			}
			if err := f.manager.SelfReport(orchestrator.Workload{Service: "web", ID: "a1"}, fleet.SelfReport{Unready: true}); err != nil {
				t.Fatal(err)
			}
			f.expect(settle, "a2 a3 a4")
			f.expect(orchestrator.SelfReportTTL+time.Minute, all)
		},
		"WithdrawReturnsAfterPublication": func(t *testing.T, f *clusterFixture, a *fakeCluster) {
			start := time.Now()
			if err := f.manager.Withdraw(t.Context(), orchestrator.Workload{Service: "web", ID: "a2"}); err != nil || time.Since(start) > instant {
				t.Fatalf("Withdraw = %v after %s", err, time.Since(start))
			}
			f.expect(0, "a1 a3 a4")
			a.event(pods(all))
			f.expect(time.Minute, "a1 a3 a4")
			restarted := pods(all)
			restarted[1].Key += "/1"
			a.event(restarted)
			f.expect(settle, all)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFixture(t, func(r *fixture) {
				f := &clusterFixture{fixture: r, clusters: map[string]*fakeCluster{"a": {location: "a"}, "0b": {location: "b"}, "k": {location: "k"}}}
				f.manager = orchestrator.New(orchestrator.Config{
					Records: orchestrator.Records{Store: r.tables},
					NewProvider: func(spec *pb.SourceSpec, _ *slog.Logger) (orchestrator.Provider, error) {
						return f.clusters[spec.GetEcs().GetCluster()+spec.GetKubernetes().GetContext()], nil
					},
					StaleCallers: func(service string, ids []string) routing.StaleCallers {
						if e, _ := f.leader.View(service).Endpoint(ids[0]); e.InRotation() {
							return routing.StaleCallers{Callers: 1}
						}
						return routing.StaleCallers{}
					},
				})
				r.orchestrators = f.manager
				f.sources = tabletest.Register(&resource.Registry{DB: r.tables}, orchestrator.Kind, f.manager)
				f.leader = r.startLeader()
				defer func() { f.leader.stop() }()
				f.add("a", all)
				f.expect(settle+300*time.Millisecond, all)
				test(r.t, f, f.clusters["a"])
			})
		})
	}
}
