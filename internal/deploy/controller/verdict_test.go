package controller_test

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// fakeVerdicts reports instances as ready unless the test sets another verdict.
type fakeVerdicts struct {
	mu       sync.Mutex
	verdicts map[string]controller.Verdict // keyed by instance or service
	changed  chan struct{}
}

func newFakeVerdicts() *fakeVerdicts {
	return &fakeVerdicts{verdicts: map[string]controller.Verdict{}, changed: make(chan struct{})}
}

func (o *fakeVerdicts) Lookup(svc, instance string) controller.Verdict {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, subject := range []string{instance, svc} {
		if v, ok := o.verdicts[subject]; ok {
			return v
		}
	}
	return controller.Verdict{Ready: true, WasReady: true}
}

func (o *fakeVerdicts) Changed() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.changed
}

func (o *fakeVerdicts) set(subject string, v controller.Verdict) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.verdicts[subject] = v
	close(o.changed)
	o.changed = make(chan struct{})
}

func (r *fixture) startWithVerdicts(warm time.Duration) *fakeVerdicts {
	o := newFakeVerdicts()
	r.start(options{warm: warm, edit: func(c *controller.Config) { c.Verdicts = o }})
	return o
}

func TestDeploy_WaitsForVerdict(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		o := r.startWithVerdicts(0)
		o.set("hello", controller.Verdict{Reason: "probes are failing"})
		r.deploy("hello", "one")
		time.Sleep(20 * time.Second)
		if n := len(r.live("hello-00001")); n != 1 || r.catalog("hello").Latest != "" {
			t.Fatalf("live = %d, latest = %q; want 1 instance that is not yet promoted", n, r.catalog("hello").Latest)
		}
		o.set("hello", controller.Verdict{Ready: true})
		r.awaitServing(time.Second, "hello", "hello-00001")
		o.set("hello", controller.Verdict{Reason: "probes are failing"})
		r.deploy("hello", "two")
		r.within(130*time.Second, "the deploy fails on both hosts", func() bool { s := r.deploySaga("hello"); return s.State == saga.Failed || s.State == saga.Waiting })
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "is live but not eligible for traffic: probes are failing") {
			t.Errorf("error = %q, want the verdict's reason", s.Error)
		}
		if latest := r.catalog("hello").Latest; latest != "hello-00001" {
			t.Errorf("latest = %s, want hello-00001", latest)
		}
	})
}

func TestScale_DoesNotWaitForEjectedInstances(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		o := r.startWithVerdicts(0)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		ejected := r.live("hello-00001")[0]
		o.set(ejected.ID, controller.Verdict{WasReady: true, Reason: "requests are failing"})
		o.set("hello", controller.Verdict{Reason: "just started"})
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(10*time.Second, "the service has 3 instances", func() bool { return len(r.live("hello-00001")) == 3 })
		time.Sleep(10 * time.Second)
		if r.saga("hello", service.WorkScale).State == saga.Done {
			t.Error("the scale finished before the new instances were ready")
		}
		o.set("hello", controller.Verdict{Ready: true})
		r.within(5*time.Second, "the scale finishes", func() bool { return r.saga("hello", service.WorkScale).State == saga.Done })
	})
}

func TestRollback_WarmRevisionNeedsNoVerdict(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		o := r.startWithVerdicts(10 * time.Minute)
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		o.set("hello", controller.Verdict{Reason: "no evidence"})
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.awaitPrimary(time.Second, "hello", "hello-00001")
	})
}

func TestScale_StopsEjectedInstancesFirst(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		o := r.startWithVerdicts(0)
		r.deploy("hello", "one")
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(60*time.Second, "the service has 3 instances", func() bool { return len(r.live("hello-00001")) == 3 })
		time.Sleep(10 * time.Second)
		ejected := r.live("hello-00001")[0]
		o.set(ejected.ID, controller.Verdict{WasReady: true, Reason: "requests are failing"})
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.within(60*time.Second, "the service has 2 instances", func() bool { return len(r.live("hello-00001")) == 2 })
		for _, i := range r.live("hello-00001") {
			if i.ID == ejected.ID {
				t.Errorf("a healthy instance was stopped instead of the ejected %s", ejected.ID)
			}
		}
	})
}

func TestRestart_ReplacesLeastHealthyFirst(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		o := r.startWithVerdicts(0)
		r.deploy("hello", "one")
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(60*time.Second, "the service has 3 instances", func() bool { return r.catalog("hello").Instances == 3 })
		before := map[string]string{} // instance IDs, keyed by slot
		for _, i := range r.live("hello-00001") {
			before[i.Slot] = i.ID
		}
		o.set(before["hello-00001.2"], controller.Verdict{WasReady: true, Reason: "requests are failing"})
		o.set(before["hello-00001.1"], controller.Verdict{Ready: true, WasReady: true, NoEvidence: true})
		var order []string
		r.write("hello", func(d *service.Desired) { d.RestartGeneration++ })
		r.within(2*time.Minute, "the restart finishes", func() bool {
			for _, i := range r.live("hello-00001") {
				if i.ID != before[i.Slot] && !slices.Contains(order, i.Slot) {
					order = append(order, i.Slot)
				}
			}
			return r.saga("hello", service.WorkRestart).State == saga.Done
		})
		if want := []string{"hello-00001.2", "hello-00001.1", "hello-00001.0"}; !slices.Equal(order, want) {
			t.Errorf("replaced in the order %v, want %v", order, want)
		}
	})
}

func TestExclusive_UndoWaitForVerdictIsBounded(t *testing.T) {
	for name, eligible := range map[string]bool{"eligible": true, "no verdict": false} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				makeReleaseTwoUnready(r)
				o := r.startWithVerdicts(0)
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", "hello-00001")
				first := r.live("hello-00001")[0].ID
				r.deployExclusive("hello", "two")
				r.within(30*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
				o.set("hello", controller.Verdict{Reason: "just started"})
				r.within(time.Minute, "the old revision restarts", func() bool {
					live := r.live("hello-00001")
					return len(live) == 1 && live[0].ID != first
				})
				queued := func() bool {
					route, _ := r.gateways.Gateway("g1").Table().Route("hello")
					return route.Splits[0].Hold
				}
				time.Sleep(10 * time.Second)
				if !queued() {
					t.Fatal("queueing stopped before the instance was eligible")
				}
				if eligible {
					o.set("hello", controller.Verdict{Ready: true})
					r.within(2*time.Second, "queueing stops", func() bool { return !queued() })
					return
				}
				r.within(15*time.Second, "queueing stops without a verdict", func() bool { return !queued() })
			})
		})
	}
}

func TestExclusive_ProbesThatFailedInAnOutageDoNotUndoAHandover(t *testing.T) {
	for name, tc := range map[string]struct {
		outage   time.Duration
		wasReady bool
		want     saga.Code
	}{
		"it was ready":   {20 * time.Second, true, ""},
		"it never was":   {20 * time.Second, false, service.FailureHandoverUndone},
		"with no outage": {0, true, service.FailureNotReady},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				o := r.startWithVerdicts(0)
				r.deployExclusive("hello", "one")
				r.awaitServing(10*time.Second, "hello", rev1)
				r.deployExclusive("hello", "two")
				r.within(10*time.Second, "the new process runs", func() bool { return len(r.live(rev2)) == 1 })
				i := r.live(rev2)[0]
				o.set(i.ID, controller.Verdict{WasReady: tc.wasReady, Reason: "probes are failing"})
				if tc.outage > 0 {
					r.hosts.Disconnect(i.Host)
					time.Sleep(tc.outage)
					r.hosts.Connect(i.Host)
				}
				ended := func() bool { s := r.deploySaga("hello").State; return s != saga.Running && s != saga.Compensating }
				r.within(5*time.Minute, "the attempt ends", ended)
				if s := r.deploySaga("hello"); s.Open() || s.Code != tc.want {
					t.Errorf("saga = %+v, want it to end with the code %q", s, tc.want)
				}
			})
		})
	}
}

// lateVerdicts answers like an overloaded leader: slowly, and at first with an outdated verdict.
type lateVerdicts struct {
	*fakeVerdicts
	asked atomic.Bool
}

func (o *lateVerdicts) Lookup(svc, instance string) controller.Verdict {
	if !o.asked.Swap(true) {
		time.Sleep(61 * time.Second)
		return controller.Verdict{Reason: "not checked yet"}
	}
	return o.fakeVerdicts.Lookup(svc, instance)
}

func TestDeploy_SucceedsIfReadyWhenTheTimeoutIsNoticed(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{edit: func(c *controller.Config) { c.Verdicts = &lateVerdicts{fakeVerdicts: newFakeVerdicts()} }})
		r.deploy("hello", "one")
		r.awaitServing(80*time.Second, "hello", "hello-00001")
	})
}
