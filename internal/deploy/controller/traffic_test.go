package controller_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func (r *fixture) desired(name string) service.Desired {
	d, _ := get[service.Desired](r, service.KindDesired.Name, name)
	return d
}

// update applies f to the service's desired state and stores the result.
func (r *fixture) update(name string, f func(d service.Desired) (service.Desired, error)) service.Desired {
	r.t.Helper()
	next, err := f(r.desired(name))
	if err != nil {
		r.t.Fatal(err)
	}
	doc, _ := r.store.Get(r.t.Context(), store.Key{Kind: service.KindDesired.Name, Name: name})
	r.put(doc.Key, doc.Version, next)
	return next
}

func (r *fixture) rollback(name, to string) (service.RollbackChoice, error) {
	revs := list[service.Revision](r, service.KindRevision.Name, name)
	choice, err := service.ChooseRollback(r.desired(name), r.catalog(name), revs, to)
	if err == nil {
		r.update(name, func(d service.Desired) (service.Desired, error) {
			return service.Rollback(d, r.catalog(name), choice, revs), nil
		})
	}
	return choice, err
}

func (r *fixture) abort(name string) error {
	next, err := service.Abort(r.desired(name), r.catalog(name), list[service.Revision](r, service.KindRevision.Name, name), list[saga.Record](r, service.KindSaga.Name, name))
	if err == nil {
		r.update(name, func(service.Desired) (service.Desired, error) { return next, nil })
	}
	return err
}

func (r *fixture) traffic(name string, parts ...service.Target) {
	r.t.Helper()
	r.update(name, func(d service.Desired) (service.Desired, error) {
		return service.SetTraffic(d, parts, nil, list[service.Revision](r, service.KindRevision.Name, name))
	})
}

// saga returns the service's latest saga of the kind.
func (r *fixture) saga(name, kind string) saga.Record {
	var newest saga.Record
	for _, s := range list[saga.Record](r, service.KindSaga.Name, name) {
		if s.Kind == kind && !s.Started.Before(newest.Started) {
			newest = s
		}
	}
	return newest
}

// awaitPrimary waits until the revision is the primary one and the service has converged.
func (r *fixture) awaitPrimary(d time.Duration, name, revision string) {
	r.t.Helper()
	r.within(d, revision+" is the primary revision of "+name, func() bool {
		return service.Primary(r.catalog(name).Traffic) == revision && r.inconsistency(name) == "" && r.catalog(name).ObservedGeneration == r.desired(name).Generation
	})
}

func wantInputError(t *testing.T, err error, want string) {
	t.Helper()
	var in *naming.InputError
	if !errors.As(err, &in) || !strings.Contains(in.Problem, want) {
		t.Errorf("error = %v, want an InputError containing %q", err, want)
	}
}

func TestRollback_WarmRevisionTakesOneWrite(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		p := &faultStore{}
		c := r.start(options{warm: 10 * time.Minute, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		p.kill = c.cancel
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		time.Sleep(5 * time.Minute)
		if len(r.live("hello-00001")) != 1 || r.catalog("hello").Warm != "hello-00001" || r.catalog("hello").WarmUntil.IsZero() {
			t.Fatalf("catalog = %+v, want hello-00001 warm", r.catalog("hello"))
		}
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		before := p.count()
		published := 0
		p.hook = func(n int, a store.Transaction) {
			if published == 0 && writes(service.KindRoutes.Name, "hello")(a) {
				published = n - before
			}
		}
		start := time.Now()
		choice, err := r.rollback("hello", "")
		if err != nil || choice.Revision != "hello-00001" || !choice.Warm || !strings.Contains(choice.Reason, "before hello-00002") {
			t.Fatalf("%+v, %v", choice, err)
		}
		r.awaitPrimary(time.Second, "hello", "hello-00001")
		if took := time.Since(start); took > 500*time.Millisecond || published != 1 {
			t.Errorf("the rollback took %s and published in write %d, want at most 500ms and write 1", took, published)
		}
		if cat := r.catalog("hello"); cat.Latest != "hello-00001" || cat.Warm != "hello-00002" || r.desired("hello").Template.Command[0] != "one" {
			t.Errorf("the configuration was not rolled back: %+v", cat)
		}
		time.Sleep(time.Minute)
		if n := len(list[service.Revision](r, service.KindRevision.Name, "hello")); n != 2 {
			t.Errorf("revisions = %d, want 2", n)
		}
		one()
		two()
	})
}

func TestWarm_OnlyPreviousRevisionWithinWindow(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: 5 * time.Minute})
		for i, release := range []string{"one", "two", "three", "four"} {
			r.deploy("hello", release)
			r.awaitServing(10*time.Second, "hello", workload.RevisionName("hello", int32(i+1)))
			time.Sleep(30 * time.Second)
		}
		if n := len(r.hosts.Running()); n != 2 || len(r.live("hello-00003")) != 1 {
			t.Fatalf("processes = %d, warm = %d; want 2, 1", n, len(r.live("hello-00003")))
		}
		time.Sleep(4 * time.Minute)
		if len(r.live("hello-00003")) != 1 {
			t.Error("the warm revision stopped within the rollback window")
		}
		r.within(time.Minute, "the warm revision is retired", func() bool {
			return len(r.hosts.Running()) == 1 && r.catalog("hello").Warm == "" && r.revision("hello-00003").State == service.RevisionRetired
		})
	})
}

func TestRollback_RestartsCollectedRevisionFirst(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.within(time.Minute, "the first revision is retired", func() bool { return r.revision("hello-00001").State == service.RevisionRetired })
		r.write("hello", func(d *service.Desired) { d.Instances = 3 })
		r.within(10*time.Second, "the service has 3 instances", func() bool { return len(r.live("hello-00002")) == 3 })
		stop := r.forbidOutage("hello", "g1")
		choice, err := r.rollback("hello", "")
		if err != nil || choice.Warm {
			t.Fatalf("%+v, %v", choice, err)
		}
		r.within(2*time.Second, "the first revision restarts", func() bool { return len(r.live("hello-00001")) == 3 })
		if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); route.Splits[0].Revision != "hello-00002" {
			t.Error("traffic moved before the revision was ready")
		}
		r.awaitPrimary(10*time.Second, "hello", "hello-00001")
		stop()
		// The rollback target must survive collection.
		time.Sleep(time.Minute)
		if len(r.live("hello-00001")) != 3 || len(r.live("hello-00002")) != 0 {
			t.Errorf("live instances = %d and %d, want 3 and 0", len(r.live("hello-00001")), len(r.live("hello-00002")))
		}
	})
}

func TestRollback_UnreadyRevisionGetsNoTraffic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.within(time.Minute, "the first revision is retired", func() bool { return r.revision("hello-00001").State == service.RevisionRetired })
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "one")}
		})
		stop := r.forbidOutage("hello", "g1")
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.within(2*time.Minute, "the attempt fails", func() bool { return r.saga("hello", service.WorkTraffic).State == saga.Failed })
		if s := r.saga("hello", service.WorkTraffic); s.FailedStep != "capacity" || !strings.Contains(s.Error, "cannot move traffic to hello-00001") || s.Code != service.FailureNotReady {
			t.Errorf("saga = %+v, want a readiness failure at the capacity step", s)
		}
		if problem := r.inconsistency("hello"); problem != "" || service.Primary(r.catalog("hello").Traffic) != "hello-00002" {
			t.Errorf("after the failure: %s", problem)
		}
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(2*time.Minute, "the abandoned target stops", func() bool {
			return r.saga("hello", service.WorkTraffic).State == saga.Failed && len(r.hosts.Running()) == 1
		})
		stop()
	})
}

func TestRollback_FailedRecordStepIsUndone(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		var requested bool
		p := &faultStore{mode: errorBeforeCommit, from: func(a store.Transaction) bool { return requested && writes(service.KindCatalog.Name, "hello")(a) }, at: 1}
		c := r.start(options{warm: time.Hour, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		p.kill = c.cancel
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		stop := r.forbidOutage("hello", "g1")
		requested = true
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.within(10*time.Second, "the attempt fails", func() bool { return r.saga("hello", service.WorkTraffic).State == saga.Waiting })
		if s := r.saga("hello", service.WorkTraffic); s.FailedStep != "record" || s.Effects["published"] == "" {
			t.Fatalf("saga = %+v, want a failure after publication", s)
		}
		for range 12 {
			if problem := r.inconsistency("hello"); problem != "" || service.Primary(r.catalog("hello").Traffic) != "hello-00002" {
				t.Fatalf("after the failure: %s", problem)
			}
			time.Sleep(time.Second)
		}
		r.awaitPrimary(time.Minute, "hello", "hello-00001")
		stop()
	})
}

func TestAbort_DeployIsNotRetried(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		makeReleaseTwoUnready(r)
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		wantInputError(t, r.abort("hello"), "no operation in progress")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the deploy is aborted", func() bool {
			s := r.deploySaga("hello")
			return s.State == saga.Failed && strings.Contains(s.Error, "aborted") && s.RetryAt.IsZero()
		})
		wantInputError(t, r.abort("hello"), "no operation in progress")
		time.Sleep(5 * time.Minute)
		if s := r.deploySaga("hello"); s.Attempt != 1 || s.State != saga.Failed || len(r.hosts.Running()) != 1 {
			t.Errorf("the aborted deploy was retried: %+v", s)
		}
		r.awaitPrimary(time.Second, "hello", "hello-00001")
		if rev := r.revision("hello-00002"); rev.State != service.RevisionRetired && rev.State != service.RevisionFailed {
			t.Errorf("revision state = %s, want retired or failed", rev.State)
		}
		stop()
		// Deploying the same release again creates a new revision.
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{} })
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.AbortedGeneration = []string{"two"}, 0 })
		r.awaitServing(10*time.Second, "hello", "hello-00003")
	})
}

func TestAbort_CancelsDeployInBackoff(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.breakRelease("two", hostError)
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Template.ReadyTimeout = []string{"two"}, 5*time.Second })
		r.within(20*time.Second, "the deploy waits for a retry", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if err := r.abort("hello"); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the deploy is aborted", func() bool { return r.deploySaga("hello").State == saga.Failed })
		time.Sleep(10 * time.Minute)
		if s := r.deploySaga("hello"); s.Attempt != 1 || len(list[service.Revision](r, service.KindRevision.Name, "hello")) != 1 {
			t.Errorf("the aborted deploy was retried: %+v", s)
		}
	})
}

func TestPause_StopsDeployUntilResumed(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		c := r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(10*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.update("hello", service.Pause)
		r.within(10*time.Second, "the deploy pauses", func() bool {
			s := r.deploySaga("hello")
			return s.State == saga.Running && s.CurrentStep() == "routes" && strings.Contains(s.PauseReason, "paused before the routes step")
		})
		time.Sleep(10 * time.Minute)
		c.stop() // the pause must survive a restart
		r.start(options{})
		time.Sleep(time.Minute)
		if s := r.deploySaga("hello"); s.CurrentStep() != "routes" || service.Primary(r.catalog("hello").Traffic) != "hello-00001" || len(r.live("hello-00002")) != 1 {
			t.Errorf("the paused deploy continued: %+v", s)
		}
		r.update("hello", service.Resume)
		r.awaitPrimary(5*time.Second, "hello", "hello-00002")
		if s := r.deploySaga("hello"); s.PauseReason != "" || s.Attempt != 1 {
			t.Errorf("%+v", s)
		}
		stop()
	})
}

func TestRollback_SupersedesDeployAndPinsTraffic(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		for i, release := range []string{"one", "two"} {
			r.deploy("hello", release)
			r.awaitServing(10*time.Second, "hello", workload.RevisionName("hello", int32(i+1)))
		}
		r.breakRelease("three", hostError)
		r.deploy("hello", "three")
		r.within(2*time.Minute, "the deploy waits for a retry", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		stop := r.forbidOutage("hello", "g1")
		if _, err := r.rollback("hello", "hello-00001"); err != nil {
			t.Fatal(err)
		}
		r.awaitPrimary(20*time.Second, "hello", "hello-00001")
		if s := r.deploySaga("hello"); s.State != saga.Superseded {
			t.Errorf("saga state = %s, want superseded", s.State)
		}
		r.deploy("hello", "four")
		r.within(20*time.Second, "the deploy is done", func() bool { return r.catalog("hello").Latest == "hello-00004" })
		if problem := r.inconsistency("hello"); problem != "" || service.Primary(r.catalog("hello").Traffic) != "hello-00001" {
			t.Errorf("%s: %+v", problem, r.catalog("hello"))
		}
		r.traffic("hello", service.Target{Percent: 100})
		r.awaitPrimary(10*time.Second, "hello", "hello-00004")
		stop()
	})
}

func TestRollback_RepeatedGoesFurtherBack(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{warm: time.Hour})
		for i, release := range []string{"one", "two", "three"} {
			r.deploy("hello", release)
			r.awaitServing(10*time.Second, "hello", workload.RevisionName("hello", int32(i+1)))
		}
		stop := r.forbidOutage("hello", "g1")
		for _, want := range []string{"hello-00002", "hello-00001"} {
			if choice, err := r.rollback("hello", ""); err != nil || choice.Revision != want {
				t.Fatalf("%+v, %v", choice, err)
			}
			r.awaitPrimary(20*time.Second, "hello", want)
		}
		_, err := r.rollback("hello", "")
		wantInputError(t, err, "found no revision that served before")
		_, err = r.rollback("hello", "hello-00001")
		wantInputError(t, err, "already")
		stop()
	})
}

// recordPlans records the routes published for the service from now on.
func (r *fixture) recordPlans(p *faultStore, name string) (all func() []string) {
	var mu sync.Mutex
	var plans []string
	p.hook = func(_ int, a store.Transaction) {
		if writes(service.KindRoutes.Name, name)(a) {
			routes, _ := get[service.Routes](r, service.KindRoutes.Name, name)
			mu.Lock()
			defer mu.Unlock()
			plans = append(plans, service.RouteText(routes.Current))
		}
	}
	return func() []string {
		mu.Lock()
		defer mu.Unlock()
		return plans
	}
}

func TestTraffic_SplitIsPublishedAtomically(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		p := &faultStore{}
		r.start(options{warm: time.Hour, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		plans := r.recordPlans(p, "hello")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		r.traffic("hello", service.Target{Revision: "hello-00001", Percent: 90}, service.Target{Revision: "hello-00002", Percent: 10})
		r.awaitPrimary(5*time.Second, "hello", "hello-00001")
		time.Sleep(2 * time.Minute)
		for _, g := range []string{"g1", "g2"} {
			if route, _ := r.gateways.Gateway(g).Table().Route("hello"); len(route.Splits) != 2 || route.Splits[0].Percent != 90 || route.Splits[1].Percent != 10 {
				t.Errorf("splits on %s = %+v, want 90/10", g, route.Splits)
			}
		}
		if all := plans(); len(all) != 1 {
			t.Errorf("published routes = %q, want one publication", all)
		}
		if choice, err := r.rollback("hello", ""); err != nil || choice.Revision != "hello-00001" {
			t.Errorf("rollback from a canary = %+v, %v; want hello-00001", choice, err)
		}
		r.awaitPrimary(5*time.Second, "hello", "hello-00001")
		one()
		two()
	})
}

func TestTraffic_NotUndoneByScaleOrPause(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		p := &faultStore{}
		c := r.start(options{warm: time.Hour, wrap: func(s store.Store) store.Store { p.Store = s; return p }})
		p.kill = c.cancel
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		plans := r.recordPlans(p, "hello")
		stop := r.forbidOutage("hello", "g1")
		r.gateways.Gateway("g1").SetLag(3 * time.Second)
		if _, err := r.rollback("hello", ""); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the rollback reaches the publish step", func() bool { return r.saga("hello", service.WorkTraffic).CurrentStep() == "publish" })
		r.write("hello", func(d *service.Desired) { d.Instances = 2 })
		r.update("hello", service.Pause)
		r.awaitPrimary(30*time.Second, "hello", "hello-00001")
		if all := plans(); len(all) != 1 {
			t.Errorf("published routes = %q, want one publication", all)
		}
		stop()
	})
}

func TestRollback_SupersedesPendingTrafficChange(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		for i, release := range []string{"one", "two", "three"} {
			r.deploy("hello", release)
			r.awaitServing(10*time.Second, "hello", workload.RevisionName("hello", int32(i+1)))
		}
		r.within(time.Minute, "the old revisions stop", func() bool { return len(r.hosts.Running()) == 1 })
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "two")}
		})
		stop := r.forbidOutage("hello", "g1")
		if _, err := r.rollback("hello", "hello-00002"); err != nil {
			t.Fatal(err)
		}
		r.within(5*time.Second, "the rollback reaches the capacity step", func() bool {
			return r.saga("hello", service.WorkTraffic).CurrentStep() == "capacity" && len(r.hosts.Running()) == 2
		})
		if _, err := r.rollback("hello", "hello-00001"); err != nil {
			t.Fatal(err)
		}
		r.awaitPrimary(6*time.Second, "hello", "hello-00001")
		r.within(time.Minute, "the abandoned target stops", func() bool { return len(r.hosts.Running()) == 1 })
		stop()
	})
}
