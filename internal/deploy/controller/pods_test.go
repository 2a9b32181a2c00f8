package controller_test

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// held is the behaviour of a pod, which outlives its stop by the drain time.
var held = hosttest.Behaviour{ReadyAfter: time.Second, DrainFor: 30 * time.Second}

// startWithRuntime starts a leader, and adds the Kubernetes runtime k to the cluster.
func (r *fixture) startWithRuntime(o options) *replica {
	r.t.Helper()
	k := fleet.Host{Name: "k", Zone: "z3", Kubernetes: true}
	r.hosts.Add(k)
	r.podsOf("", held)
	c := r.start(o)
	r.within(time.Second, "the replica is the leader", c.Leading)
	r.admit(c, "a")
	if _, err := c.AdmitHost(r.t.Context(), k, view.Epoch{}); err != nil {
		r.t.Fatal(err)
	}
	return c
}

// podsOf sets the behaviour of one release's instances.
func (r *fixture) podsOf(release string, b hosttest.Behaviour) {
	r.hosts.SetBehaviour(func(host string, a workload.Assignment) hosttest.Behaviour {
		if runs(a, release) {
			return b
		} else if host == "k" {
			return held
		}
		return hosttest.Behaviour{}
	})
}

// deployOn requests two instances of a release of hello on the runtime.
func (r *fixture) deployOn(runtime, release string, edits ...func(*service.Desired)) {
	r.t.Helper()
	r.write("hello", func(d *service.Desired) {
		d.Template.Command, d.Template.Runtime, d.Instances = []string{release}, runtime, 2
		for _, edit := range edits {
			edit(d)
		}
	})
}

func (r *fixture) serviceAlerts(c *replica) (reasons []alert.Reason) {
	all, _ := c.AllServiceAlerts("hello")
	for _, a := range all["hello"] {
		reasons = append(reasons, a.Reason)
	}
	return reasons
}

func TestRuntime_MovesAServiceAndBack(t *testing.T) {
	for _, handover := range []string{"", workload.HandoverExclusive} {
		t.Run("handover="+handover, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				c := r.startWithRuntime(options{warm: time.Minute})
				set := func(d *service.Desired) { d.Template.Handover = handover }
				r.deployOn("hosts", "one", set)
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				defer r.forbidOutage("hello", "g1")()
				if handover != "" {
					defer r.forbidMixedRevisions("hello")()
				}
				r.deployOn("k", "two", set)
				r.awaitServing(10*time.Second, "hello", "hello-00002")
				if r.liveOn("k", "hello-00001") != 0 || r.liveOn("k", "hello-00002") != 2 {
					t.Errorf("instances are on the wrong runtime\n%s", r.dump())
				}
				if _, err := r.rollback("hello", "hello-00001"); err != nil {
					t.Fatal(err)
				}
				r.awaitPrimary(time.Minute, "hello", "hello-00001")
				r.within(3*time.Minute, "the pods are gone", func() bool { return len(r.hosts.Running()) == 2 && r.liveOn("k", "hello-00002") == 0 })
				if alerts := c.Alerts(); len(alerts) > 0 {
					t.Errorf("alerts = %v, want none", alerts)
				}
			})
		})
	}
}

func TestRuntime_PlacementErrors(t *testing.T) {
	for _, tc := range []struct {
		name, runtime, want string
		prepare             func(*fixture, *replica) error
	}{
		{"unknown", "x", "--runtime k or hosts", func(*fixture, *replica) error { return nil }},
		{"drained", "k", "drain requested", func(r *fixture, c *replica) error { return c.DrainHost(r.t.Context(), "k", true) }},
		{"retired", "k", "--runtime hosts", func(r *fixture, c *replica) error {
			r.hosts.PowerOff("k")
			time.Sleep(time.Minute)
			return c.RetireHost(r.t.Context(), "k")
		}},
		{"no hosts", "", "--runtime k)", func(r *fixture, c *replica) error {
			r.hosts.PowerOff("a")
			r.hosts.PowerOff("b")
			time.Sleep(time.Minute)
			return c.RetireHost(r.t.Context(), "a")
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				if err := tc.prepare(r, r.startWithRuntime(options{})); err != nil {
					t.Fatal(err)
				}
				r.deployOn(tc.runtime, "one")
				r.within(5*time.Second, "the error has "+tc.want, func() bool { return strings.Contains(r.deploySaga("hello").Error, tc.want) })
			})
		})
	}
}

func TestRuntime_KeepsItsSlots(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startWithRuntime(options{})
		r.deployOn("k", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		before := r.revision("hello-00001").Slots
		if _, err := c.AdmitHost(r.t.Context(), fleet.Host{Name: "k"}, view.Epoch{}); !errors.Is(err, errcode.Forbidden) {
			t.Errorf("AdmitHost as an ordinary host = %v, want Forbidden", err)
		}
		if err := c.DrainHost(r.t.Context(), "k", true); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		r.hosts.Disconnect("k")
		time.Sleep(time.Minute)
		c.stop()
		r.hosts.Forget("k")
		c = r.start(options{})
		time.Sleep(5 * time.Minute)
		if rev := r.revision("hello-00001"); !slices.Equal(rev.Slots, before) || c.ClusterState().Lost("k") {
			t.Errorf("slots = %v, want %v on a runtime that is not lost", rev.Slots, before)
		}
	})
}

func TestRuntime_PausesAndResumes(t *testing.T) {
	faults := map[string]func(r *fixture) (end func()){
		"disconnected": func(r *fixture) func() {
			r.hosts.Disconnect("k")
			return func() { r.hosts.Connect("k") }
		},
		"paused": func(r *fixture) func() {
			r.hosts.SetPaused("k", "the API server is down")
			return func() { r.hosts.SetPaused("k", "") }
		},
		"refusing": func(r *fixture) func() {
			r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
				return hosttest.Behaviour{RejectReason: "no permission", RejectCode: errcode.Unavailable}
			})
			return func() { r.podsOf("", held) }
		},
	}
	for _, tc := range []struct {
		name, kind string
		handover   string
		request    func(*fixture)
	}{
		{"deploy", service.WorkDeploy, "", func(r *fixture) { r.deployOn("k", "two") }},
		{"exclusive deploy", service.WorkDeploy, workload.HandoverExclusive, func(r *fixture) { r.deployOn("k", "two") }},
		{"scale", service.WorkScale, "", func(r *fixture) { r.write("hello", func(d *service.Desired) { d.Instances = 3 }) }},
		{"restart", service.WorkRestart, "", func(r *fixture) { r.restart("hello") }},
		{"exclusive restart", service.WorkRestart, workload.HandoverExclusive, func(r *fixture) { r.restart("hello") }},
	} {
		for name, fault := range faults {
			if tc.kind == service.WorkScale && name == "refusing" {
				continue // a runtime refuses only Prepare, which scaling does not send
			}
			t.Run(tc.name+"/"+name, func(t *testing.T) {
				withCluster(t, 1, func(r *fixture) {
					c := r.startWithRuntime(options{})
					r.deployOn("k", "one", func(d *service.Desired) { d.Template.Handover = tc.handover })
					r.within(20*time.Second, "hello is deployed", func() bool { return r.catalog("hello").ObservedGeneration == r.desired("hello").Generation })
					time.Sleep(5 * time.Second)
					end := fault(r)
					tc.request(r)
					time.Sleep(10 * time.Second)
					before, _ := r.store.Get(r.t.Context(), store.Key{Kind: service.KindSaga.Name, Name: r.saga("hello", tc.kind).ID})
					time.Sleep(time.Minute)
					after, _ := r.store.Get(r.t.Context(), before.Key)
					if s := r.saga("hello", tc.kind); s.State != saga.Running || s.WaitingFor() == "" || after.Version != before.Version ||
						r.queueing("hello", "g1") || len(r.live(r.catalog("hello").Latest)) != 2 {
						t.Fatalf("the operation is not paused, or is being rewritten\n%s", r.dump())
					}
					if got := c.hasAlert(condition.RuntimePaused.Reason, "host", "k"); got != (name == "paused") {
						t.Errorf("has the alert = %v", got)
					}
					end()
					r.within(2500*time.Millisecond, "the operation resumes", func() bool { return r.saga("hello", tc.kind).WaitingFor() == "" })
					r.within(time.Minute, "the operation ends", func() bool { return r.saga("hello", tc.kind).State == saga.Done })
					if s := r.saga("hello", tc.kind); s.Attempt != 1 {
						t.Errorf("attempt = %d, want 1", s.Attempt)
					}
				})
			})
		}
	}
}

func TestRuntime_PausedDeployRepairsHostsAndCanBeAborted(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.startWithRuntime(options{})
		r.podsOf("two", hosttest.Behaviour{NeverListens: true})
		r.deployOn("hosts", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deployOn("k", "two")
		time.Sleep(50 * time.Second)
		r.hosts.Disconnect("k")
		r.hosts.PowerOff("b")
		r.within(2*time.Minute, "the lost instance is replaced", func() bool { return r.liveOn("a", "hello-00001") == 2 })
		r.hosts.Connect("k")
		time.Sleep(50 * time.Second)
		r.hosts.SetPaused("k", "the API server is down")
		time.Sleep(2 * time.Minute)
		if s := r.deploySaga("hello"); s.State != saga.Running || s.Attempt != 1 {
			t.Fatalf("the pauses used up the ready timeout: %+v", s)
		}
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.awaitFailure(5*time.Second, service.WorkDeploy, saga.Failed, "")
	})
}

func TestRuntime_PauseHoldsACanary(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.startWithRuntime(options{warm: time.Hour})
		r.deployOn("hosts", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deployOn("k", "two", func(d *service.Desired) {
			d.Strategy = service.Strategy{Canary: []int{50}, StepDuration: 10 * time.Second, StepTimeout: 20 * time.Second, OnInconclusive: service.InconclusiveRollback}
		})
		share := func() int { return service.PercentOf(r.catalog("hello").Traffic, "hello-00002") }
		r.within(10*time.Second, "the canary has traffic", func() bool { return share() == 50 })
		r.hosts.SetPaused("k", "the API server is down")
		time.Sleep(2 * time.Minute)
		r.hosts.SetPaused("k", "")
		if time.Sleep(5 * time.Second); share() != 50 {
			t.Errorf("the step ended during the pause: %+v", r.catalog("hello").Rollout)
		}
	})
}

func TestRuntime_ExplainsPodsThatDoNotStart(t *testing.T) {
	stuck := func(w fleet.WaitReason) hosttest.Behaviour {
		return hosttest.Behaviour{NeverListens: true, WaitReason: w}
	}
	for _, tc := range []struct {
		name         string
		pod          hosttest.Behaviour
		readyTimeout time.Duration
		want         saga.Code // empty for a success
		after        time.Duration
	}{
		{"slow pull", hosttest.Behaviour{ReadyAfter: 4 * time.Minute, WaitReason: fleet.WaitStarting}, 10 * time.Second, "", 4 * time.Minute},
		{"endless pull", stuck(fleet.WaitStarting), 0, service.FailureNotReady, 11 * time.Minute},
		{"no node", stuck(fleet.WaitUnschedulable), 0, "Unschedulable", 11 * time.Minute},
		{"no node in time", stuck(fleet.WaitUnschedulable), 20 * time.Second, "Unschedulable", 20 * time.Second},
		{"no image", stuck(fleet.WaitImagePull), 0, "ImagePullFailed", time.Minute},
		{"quota", stuck(fleet.WaitQuota), 0, "QuotaExceeded", time.Minute},
		{"admission", hosttest.Behaviour{RejectReason: "violates PodSecurity"}, 0, "AdmissionRefused", 0},
		{"out of memory", hosttest.Behaviour{ExitAfter: time.Second, ExitReason: fleet.ExitOOMKilled}, 0, "OOMKilled", 5 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.startWithRuntime(options{})
				r.podsOf("one", tc.pod)
				r.deployOn("k", "one", func(d *service.Desired) { d.Template.ReadyTimeout = tc.readyTimeout })
				time.Sleep(max(tc.after-2*time.Second, 0))
				if s := r.deploySaga("hello"); tc.after > 0 && !s.Open() || !strings.Contains(s.WaitingFor(), string(tc.pod.WaitReason)) {
					t.Fatalf("the deploy is not waiting: %+v", s)
				}
				r.within(10*time.Second, "the deploy ends", func() bool { s := r.deploySaga("hello"); return s.ID != "" && !s.Open() })
				if s := r.deploySaga("hello"); s.Code != tc.want || s.WaitingFor() != "" {
					t.Errorf("saga = %+v, want code %q", s, tc.want)
				}
			})
		})
	}
}

func TestRuntime_DisruptionsAreNoBadRelease(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startWithRuntime(options{warm: time.Hour})
		r.deployOn("k", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.podsOf("two", hosttest.Behaviour{ReadyAfter: 20 * time.Second, WaitReason: fleet.WaitStarting, DrainFor: 30 * time.Second})
		r.deployOn("k", "two")
		disrupt := func() {
			for _, i := range r.hosts.Running() {
				if i.Revision == "hello-00002" && i.State != fleet.InstanceDraining {
					r.hosts.Disrupt(i)
				}
			}
		}
		for range 6 {
			time.Sleep(18 * time.Second)
			disrupt()
		}
		r.awaitServing(time.Minute, "hello", "hello-00002")

		r.podsOf("two", hosttest.Behaviour{ReadyAfter: 3 * time.Minute, WaitReason: fleet.WaitUnschedulable})
		disrupt()
		time.Sleep(2 * time.Minute)
		if got := r.serviceAlerts(c); !slices.Contains(got, condition.PodsPending.Reason) {
			t.Errorf("alerts = %v, want PodsPending", got)
		}
		time.Sleep(2 * time.Minute)
		if got := r.catalog("hello").Rollout; got.Phase != service.PhaseWatching || len(r.serviceAlerts(c)) > 0 {
			t.Errorf("rollout = %+v, alerts = %v; want a watch and no alert", got, r.serviceAlerts(c))
		}
	})
}

func TestRuntime_NothingWaitsForHeldPods(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startWithRuntime(options{})
		r.deployOn("k", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deployOn("k", "two")
		r.awaitServing(5*time.Second, "hello", "hello-00002")
		r.restart("hello")
		r.within(10*time.Second, "the restart ends", func() bool { return r.saga("hello", service.WorkRestart).State == saga.Done })
		r.deployOn("k", "three", func(d *service.Desired) { d.Strategy.MaxSurge = "1" })
		r.within(28*time.Second, "all traffic has moved", func() bool { return service.PercentOf(r.catalog("hello").Traffic, "hello-00003") == 100 })
		r.delete("hello")
		r.within(5*time.Second, "the service is deleted", func() bool { return r.recordCount("hello") == 0 })
		if alerts := c.Alerts(); len(alerts) > 0 || len(r.hosts.Running()) == 0 {
			t.Errorf("alerts = %v, want none while pods are held", alerts)
		}
		r.within(31*time.Second, "the pods are gone", func() bool { return len(r.hosts.Running()) == 0 })
	})
}

func TestRuntime_AssignsTheDisruptionBudget(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var limit atomic.Int64
		c := r.startWithRuntime(options{})
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			limit.Store(int64(a.Budget.Limit(10)))
			return held
		})
		r.deployOn("k", "one", func(d *service.Desired) { d.Instances = 10 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		time.Sleep(10 * time.Second)
		before, key := r.hosts.Running(), store.Key{Kind: policy.Kind.Name, Name: "hello"}
		for _, n := range []int{4, 7} {
			doc, _ := r.store.Get(r.t.Context(), key)
			p := policy.DefaultPolicy()
			p.DisruptionBudget.MaxUnavailable = new(n)
			r.put(key, doc.Version, p)
			r.within(3*time.Second, "the budget is assigned", func() bool { return limit.Load() == int64(n) })
			c.stop()
			c = r.start(options{})
		}
		time.Sleep(10 * time.Second)
		commands := len(r.hosts.Commands())
		time.Sleep(time.Minute)
		if len(r.hosts.Commands()) != commands || !slices.EqualFunc(r.hosts.Running(), before, func(a, b fleet.Instance) bool { return a.ID == b.ID }) {
			t.Errorf("assignments are repeated, or have replaced pods\n%s", r.dump())
		}
	})
}

func TestRuntime_EmptyStoreDeletesNoPod(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startWithRuntime(options{})
		r.deployOn("k", "one", func(d *service.Desired) { d.Template.Kind = workload.PoolWorkload }) // no gateway protects it
		r.within(10*time.Second, "the pool is deployed", func() bool { return r.catalog("hello").Latest != "" })
		c.stop()
		r.resetStore()
		c = r.start(options{})
		time.Sleep(5 * time.Minute)
		if len(r.live("hello-00001")) != 2 || !c.hasAlert(condition.OrphanedService.Reason, "service", "hello") {
			t.Fatalf("want two pods and an alert, got %v\n%s", c.Alerts(), r.dump())
		}
	})
}

func TestRuntime_AssignmentOfRunningPod(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.startWithRuntime(options{})
		r.deployOn("k", "one")
		r.awaitServing(20*time.Second, "hello", rev1)
		pod := r.live(rev1)[0]
		if a, ok := c.AssignmentOf(pod); !ok || a.Slot != pod.Slot || a.RevisionUID != pod.RevisionUID || !runs(a, "one") {
			t.Errorf("assignment = %+v, %t", a, ok)
		}
		removed, recreated, foreign := pod, pod, pod
		removed.Slot, recreated.RevisionUID, foreign.Host = rev1+".9", "other", "a"
		for _, i := range []fleet.Instance{removed, recreated, foreign} {
			if _, ok := c.AssignmentOf(i); ok {
				t.Errorf("%+v has an assignment", i)
			}
		}
	})
}
