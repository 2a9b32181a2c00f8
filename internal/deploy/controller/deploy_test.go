package controller_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestDeploy_SilenceOfAHostDoesNotCountAsReadyTime(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.within(10*time.Second, "the instance is live", func() bool { return len(r.live("hello-00001")) > 0 })
		time.Sleep(200 * time.Millisecond)
		r.hosts.Stall(r.live("hello-00001")[0].Host)
		time.Sleep(4 * time.Second)
		if s := r.deploySaga("hello"); s.CurrentStep() != "ready" {
			t.Errorf("the deploy is at step %q", s.CurrentStep())
		}
	})
}

func TestDeploy_ServesAfterMinReady(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		start := time.Now()
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		if took := time.Since(start); took < 3*time.Second || took > 3300*time.Millisecond {
			t.Errorf("the deploy took %s, want 3s to 3.3s", took)
		}
		s := r.deploySaga("hello")
		if s.State != saga.Done || s.CurrentStep() != "" {
			t.Errorf("saga = %+v, want done", s)
		}
		if c := r.catalog("hello"); c.ObservedGeneration != 1 || c.LastRevision != 1 || c.HostNames[0] != "hello.localhost" {
			t.Errorf("unexpected catalog: %+v", c)
		}
		rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
		if rev.State != service.RevisionServing {
			t.Errorf("revision = %+v, want serving", rev)
		}
	})
}

func TestDeploy_HandoverHasNoDowntime(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.write("hello", func(d *service.Desired) { d.Template.Command, d.Instances = []string{"one"}, 2 })
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.within(60*time.Second, "the first revision is retired", func() bool {
			rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
			return rev.State == service.RevisionRetired && len(r.live("hello-00001")) == 0
		})
		stop()
		hosts := map[string]bool{}
		for _, i := range r.live("hello-00002") {
			hosts[i.Host] = true
		}
		if len(hosts) != 2 {
			t.Errorf("hosts in use = %v, want 2", hosts)
		}
	})
}

func TestDeploy_CrashingRevisionIsNotPromoted(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if runs(a, "two") {
				return hosttest.Behaviour{ExitAfter: 1500 * time.Millisecond, ExitStatus: "exit status 3"}
			}
			return hosttest.Behaviour{}
		})
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		stop := r.forbidOutage("hello", "g1")
		r.deploy("hello", "two")
		r.within(70*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
		s := r.deploySaga("hello")
		if s.FailedStep != "ready" || !strings.Contains(s.Error, "exit status 3") || s.Code != service.FailureCrashLoop {
			t.Errorf("saga = %+v, want a crash loop with its exit status", s)
		}
		if problem := r.inconsistency("hello"); problem != "" || r.catalog("hello").Latest != "hello-00001" {
			t.Errorf("after the failure: %s", problem)
		}
		if n := len(r.live("hello-00002")); n != 0 {
			t.Errorf("live instances of the failed release = %d, want 0", n)
		}
		time.Sleep(2 * time.Minute)
		if revs := list[service.Revision](r, service.KindRevision.Name, "hello"); len(revs) != 2 {
			t.Errorf("revisions = %+v, want 2", revs)
		}
		// A healthy release can still be deployed.
		r.deploy("hello", "three")
		r.awaitServing(10*time.Second, "hello", "hello-00003")
		stop()
		for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
			if s.Subject == "hello-00002" && s.Kind == service.WorkDeploy && s.State != saga.Failed {
				t.Errorf("saga state = %s, want failed", s.State)
			}
		}
	})
}

func TestDeploy_WrongPortIsReported(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour { return hosttest.Behaviour{WrongPort: 9999} })
		r.start(options{})
		r.deploy("hello", "one")
		r.within(130*time.Second, "the attempt fails on both hosts", func() bool { return r.deploySaga("hello").State == saga.Failed })
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "9999") {
			t.Errorf("error = %q, want the actual port", s.Error)
		}
	})
}

func TestDeploy_MissingCommandFailsAtInstall(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{RejectReason: "command nosuch is not found"}
		})
		r.start(options{})
		r.deploy("hello", "nosuch")
		r.within(5*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Failed })
		if s := r.deploySaga("hello"); s.FailedStep != "install" || !strings.Contains(s.Error, "nosuch is not found") {
			t.Errorf("saga = %+v, want the host's error at the install step", s)
		}
	})
}

func TestDeploy_FailsWithoutGateways(t *testing.T) {
	withCluster(t, 0, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.within(40*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if s := r.deploySaga("hello"); s.FailedStep != "routes" || !strings.Contains(s.Error, "no gateways are registered") {
			t.Errorf("saga = %+v, want a failure at the routes step for lack of gateways", s)
		}
		r.gateways.Add("g1")
		r.awaitServing(time.Minute, "hello", "hello-00001")
	})
}

func TestDeploy_FailsIfAllGatewaysAreUnreachable(t *testing.T) {
	withCluster(t, 2, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		one, two := r.forbidOutage("hello", "g1"), r.forbidOutage("hello", "g2")
		for _, g := range []string{"g1", "g2"} {
			r.gateways.Gateway(g).Partition()
		}
		r.deploy("hello", "two")
		r.within(20*time.Second, "the deploy reaches the routes step", func() bool { return r.deploySaga("hello").CurrentStep() == "routes" })
		published := time.Now()
		r.within(40*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").State == saga.Waiting })
		if took := time.Since(published); took < 25*time.Second {
			t.Errorf("the attempt failed after %s, want at least 25s", took)
		}
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "all gateways are unreachable (g1, g2)") || len(r.live("hello-00001")) != 1 || r.catalog("hello").Latest != "hello-00001" {
			t.Errorf("error = %q, old instances = %d; want both gateways named and 1 instance", s.Error, len(r.live("hello-00001")))
		}
		for _, g := range []string{"g1", "g2"} {
			r.gateways.Gateway(g).Heal()
		}
		r.awaitServing(time.Minute, "hello", "hello-00002")
		one()
		two()
	})
}

func TestDeploy_FailsOnRejectedRoute(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.gateways.Gateway("g1").RejectRoutes("hello", "no such thing")
		r.start(options{})
		r.deploy("hello", "one")
		r.within(10*time.Second, "the attempt fails", func() bool { return r.deploySaga("hello").FailedStep == "routes" })
		if s := r.deploySaga("hello"); !strings.Contains(s.Error, "no such thing") || !strings.Contains(s.Error, "g1") {
			t.Errorf("error = %q, want the gateway and its reason", s.Error)
		}
	})
}

func TestDeploy_IsSupersededPromptly(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "one")}
		})
		r.start(options{})
		r.deploy("hello", "one")
		r.within(5*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.deploy("hello", "two")
		r.within(time.Second, "the first deploy is superseded", func() bool {
			for _, s := range list[saga.Record](r, service.KindSaga.Name, "hello") {
				if s.Subject == "hello-00001" && s.State == saga.Superseded {
					return true
				}
			}
			return false
		})
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.within(time.Minute, "the first revision is retired", func() bool {
			rev, _ := get[service.Revision](r, service.KindRevision.Name, "hello-00001")
			return rev.State == service.RevisionRetired && len(rev.Slots)+len(rev.Leaving) == 0
		})
	})
}

func TestDeploy_SupersededRevisionIsRetired(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "one")}
		})
		r.start(options{})
		r.deploy("hello", "one")
		r.within(5*time.Second, "the deploy reaches the ready step", func() bool { return r.deploySaga("hello").CurrentStep() == "ready" })
		r.deploy("hello", "two")
		r.within(time.Second, "the first revision is retired", func() bool {
			rev := r.revision("hello-00001")
			if rev.State == service.RevisionFailed {
				r.t.Fatalf("the superseded revision is marked failed: %s", rev.Reason)
			}
			return rev.State == service.RevisionRetired && strings.Contains(rev.Reason, "superseded")
		})
	})
}

func TestDeploy_PinnedTrafficDoesNotMove(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.write("hello", func(d *service.Desired) {
			d.Template.Command = []string{"two"}
			d.Traffic = []service.Target{{Revision: "hello-00001", Percent: 100}, {}}
		})
		r.within(10*time.Second, "the deploy finishes", func() bool { return r.catalog("hello").Latest == "hello-00002" })
		if problem := r.inconsistency("hello"); problem != "" || r.catalog("hello").Traffic[0].Revision != "hello-00001" {
			t.Errorf("%s: %+v", problem, r.catalog("hello"))
		}
		time.Sleep(time.Minute) // longer than the collection delay
		if len(r.live("hello-00002")) != 1 || len(r.live("hello-00001")) != 1 {
			t.Error("a revision in use was collected")
		}
	})
}

func TestDeploy_SameReleaseCreatesNoRevision(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		r.start(options{})
		r.deploy("hello", "one")
		r.awaitServing(10*time.Second, "hello", "hello-00001")
		r.deploy("hello", "one")
		r.within(3*time.Second, "the generation is observed", func() bool { return r.catalog("hello").ObservedGeneration == 2 })
		r.deploy("hello", "two")
		r.awaitServing(10*time.Second, "hello", "hello-00002")
		r.deploy("hello", "one") // returning to an earlier release creates a new revision
		r.awaitServing(10*time.Second, "hello", "hello-00003")
	})
}

func TestDeploy_FirstReleaseClaimsItsPaths(t *testing.T) {
	const path = "shop.example.com/api"
	for name, tc := range map[string]struct {
		earlier string // the host name of a service that is already serving
		claimed bool
	}{
		"new host name":            {claimed: true},
		"another path is served":   {earlier: "shop.example.com/a", claimed: true},
		"the host name is served":  {earlier: "shop.example.com"},
		"a wildcard covers it too": {earlier: "*.example.com"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(r *fixture) {
				r.breakRelease("bad", hosttest.Behaviour{NeverListens: true})
				r.start(options{})
				deployWeb := func(hostName string) {
					r.write("web", func(d *service.Desired) { d.HostNames = []string{hostName} })
					r.awaitServing(10*time.Second, "web", "web-00001")
				}
				if tc.earlier != "" {
					deployWeb(tc.earlier)
				}
				r.write("hello", func(d *service.Desired) { d.Template.Command, d.HostNames = []string{"bad"}, []string{path} })
				if tc.earlier == "" {
					deployWeb("shop.example.com")
				} else {
					time.Sleep(time.Second)
				}
				stop := r.poll(func() {
					route, _ := r.gateways.Gateway("g1").Table().Route("hello")
					if (slices.Contains(route.Hosts, path) != tc.claimed || len(route.Splits) > 0) && !t.Failed() {
						t.Errorf("route = %+v, want no splits, and claimed = %t", route, tc.claimed)
					}
				})
				r.awaitFailure(5*time.Minute, service.WorkDeploy, saga.Failed, service.FailureNotReady)
				r.deploy("hello", "good")
				time.Sleep(100 * time.Millisecond)
				stop()
				r.awaitServing(10*time.Second, "hello", rev2)
			})
		})
	}
}
