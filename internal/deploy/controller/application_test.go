package controller_test

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// shop runs the application "shop" with the real writer and both controllers. db has its own program. web depends
// on migrate, which runs on deploy and depends on db. worker is a pool, and cron a job.
type shop struct {
	*fixture
	jobcontroller.Queues // only what a run without workers needs
	jobcontroller.Placer

	leader *replica
	db     *table.DB
	writer *desired.Writer
	// unstable makes await replace the leader whenever a workload makes progress.
	unstable bool
	strategy service.Strategy // of the next deploys

	mu        sync.Mutex
	broken    string // "NAME@VERSION" of the programs that fail
	log       []string
	published map[string]time.Time // by run UID
	runTime   time.Duration
	analyzer  *rolloutFixture // if set, it reports the requests of every service
}

func withShop(t *testing.T, f func(s *shop)) {
	withCluster(t, 1, func(r *fixture) {
		s := &shop{fixture: r, db: tabletest.Open(r.t, r.disk.Open()), published: map[string]time.Time{}, runTime: time.Second}
		reader := &state.Reader{Store: s.db, Hosts: r.hosts, Gateways: s, Leader: s, Standby: func() bool { return true }}
		s.writer = &desired.Writer{Store: s.db, State: reader, Artifacts: &artifact.Store{}, Secrets: &secret.Store{Records: s.db}}
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) (b hosttest.Behaviour) {
			if len(a.Template.Command) > 0 && s.started(a.Template) {
				b.ExitAfter = time.Second
			}
			return b
		})
		s.elect()
		s.apply("db@1 migrate@1 web@1 worker@1 cron@1")
		s.await("db@1 migrate@1 web@1 worker@1 cron@1")
		s.takeLog()
		f(s)
	})
}

func (s *shop) States() []routing.GatewayState      { return nil }
func (s *shop) ClusterState() *service.ClusterState { return s.leader.ClusterState() }

func (*shop) Place(context.Context, func(*service.ClusterState) error) error { return nil }
func (*shop) Withdraw(context.Context, taskqueue.Ref, string, int64) error   { return nil }
func (*shop) PublishRange(context.Context, taskqueue.Ref, taskqueue.Range) error {
	return nil
}

func (*shop) Ensure(_ context.Context, spec taskqueue.Spec) (taskqueue.Info, error) {
	return taskqueue.Info{Ref: taskqueue.Ref{Name: spec.Name, ID: "id"}}, nil
}

// Scan simulates the only task of a run.
func (s *shop) Scan(_ context.Context, _ taskqueue.Ref, uid string, _ int64, _ int) (p taskqueue.Progress, _ error) {
	runs := list[job.Run](s.fixture, job.KindRun.Name, "")
	t := runs[slices.IndexFunc(runs, func(r job.Run) bool { return r.UID == uid })].Spec.Template
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.published[uid].IsZero() {
		s.published[uid], s.log = time.Now(), append(s.log, t.Command[0])
	}
	switch p.Found = true; {
	case time.Since(s.published[uid]) < s.runTime:
	case strings.Contains(s.broken, t.Command[0]):
		p.Failed = 1
	default:
		p.Completed = 1
	}
	return p, nil
}

// started logs the start of a program, and reports whether it fails.
func (s *shop) started(t workload.Template) (fails bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.log, t.Command[0]) {
		s.log = append(s.log, t.Command[0])
	}
	return strings.Contains(s.broken, t.Command[0])
}

func (s *shop) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *shop) breaks(programs string) { s.locked(func() { s.broken = programs }) }

// takeLog returns the programs that have started since the last call, in order and except for the pool's.
func (s *shop) takeLog() (log string) {
	s.locked(func() {
		log, s.log = strings.Join(slices.DeleteFunc(s.log, func(p string) bool { return strings.HasPrefix(p, "worker") }), " "), nil
	})
	return log
}

func (s *shop) wantLog(want string) {
	s.t.Helper()
	if got := s.takeLog(); got != want {
		s.t.Fatalf("started %q, want %q", got, want)
	}
}

func (s *shop) elect() {
	if s.leader != nil {
		s.leader.stop()
	}
	edit := func(c *controller.Config) {
		if s.analyzer != nil {
			c.Analyzer = shopAnalyzer{s.analyzer}
		}
	}
	s.leader = s.start(options{warm: 10 * time.Minute, edit: edit, also: func(e *leader.Elector) leader.Component {
		return jobcontroller.New(e, jobcontroller.Config{Queues: s, Placer: s, HostStates: func() []fleet.HostState { return nil }})
	}})
}

// transact runs stage as the API would.
func (s *shop) transact(stage func(ctx context.Context) error) (err error) {
	for {
		ctx, txn := s.db.Begin(s.t.Context())
		if err = s.writer.Release(ctx, []string{"shop"}, func(string) (bool, error) { return true, nil }, func() error { return stage(ctx) }); err == nil {
			_, err = txn.Commit(ctx)
		}
		if store.AsConflict(err) == nil {
			return err
		}
	}
}

func (s *shop) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// apply deploys the programs, such as "web@2 worker@2", in one request.
func (s *shop) apply(programs string) {
	s.t.Helper()
	s.must(s.tryApply(programs, map[string][]string{"web": {"migrate"}, "migrate": {"db"}}))
}

func (s *shop) tryApply(programs string, dependsOn map[string][]string) error {
	return s.transact(func(ctx context.Context) (err error) {
		for _, p := range strings.Fields(programs) {
			name, version, _ := strings.Cut(p, "@")
			t := workload.Template{Application: "shop", Command: []string{p}, Artifact: fmt.Sprintf("sha256:%x", sha256.Sum256(fmt.Append(nil, name == "db", version)))}
			r := desired.Request{Service: "shop-" + name, Batch: true}
			if m := s.members().Find(r.Service); m != nil {
				r.ExpectedGeneration = m.Generation
			}
			var deployErr error
			switch name {
			case "migrate", "cron":
				_, _, deployErr = s.writer.DeployJob(ctx, r, job.Spec{Template: t, RunOnDeploy: name == "migrate", DependsOn: dependsOn[name]})
			case "worker":
				t.Kind = workload.PoolWorkload
				fallthrough
			default:
				edit := service.DeployEdit{Template: t, DependsOn: dependsOn[name], StrategyOverride: s.strategy}
				_, deployErr = s.writer.Deploy(ctx, r, desired.Deployment{DeployEdit: edit})
			}
			err = cmp.Or(err, deployErr)
		}
		return err
	})
}

func (s *shop) rollBack() error {
	return s.transact(func(ctx context.Context) error {
		plan, err := s.members().PlanRollback("shop")
		for _, u := range plan {
			_, undoErr := s.writer.Undo(ctx, u, service.Author{})
			err = cmp.Or(err, undoErr)
		}
		return err
	})
}

func (s *shop) members() service.Application {
	a, err := s.writer.State.Application(s.t.Context(), "shop")
	s.must(err)
	return a
}

// describe returns what each workload runs, followed by "!CODE" after a failure and by "..." during a change.
func (s *shop) describe() (out []string) {
	for _, m := range s.members() {
		var t workload.Template
		code, busy := "", m.State != service.MemberSucceeded && m.State != service.MemberFailed
		if j, isJob := get[job.Job](s.fixture, job.KindJob.Name, m.Name); isJob {
			t, code = j.EffectiveSpec().Template, string(j.Deployment.Cause.Reason)
		} else {
			c, deploy := s.catalog(m.Name), s.deploySaga(m.Name)
			t, code = s.revision(service.Primary(c.Traffic)).Template, string(deploy.Code)
			busy = busy || c.Rollout.SetsTraffic() || deploy.Open()
		}
		text := strings.Join(t.Command, "")
		if busy {
			text += "..."
		} else if m.State == service.MemberFailed {
			text += "!" + code
		}
		out = append(out, text)
	}
	return out
}

// await waits until each of the workloads is in the state that describe returns.
func (s *shop) await(want string) {
	s.t.Helper()
	var last []string
	for deadline := time.Now().Add(5 * time.Minute); ; time.Sleep(250 * time.Millisecond) {
		synctest.Wait()
		got := s.describe()
		if !slices.ContainsFunc(strings.Fields(want), func(w string) bool { return !slices.Contains(got, w) }) {
			return
		} else if time.Now().After(deadline) {
			s.t.Fatalf("the state is %v, want %s\n%s", got, want, s.dump())
		}
		for _, m := range s.members() {
			got = append(got, fmt.Sprint(m.State, m.CommandDone))
		}
		if s.unstable && !slices.Equal(got, last) {
			s.elect()
		}
		last = got
	}
}

func TestApplication_MovesInDependencyOrder(t *testing.T) {
	withShop(t, func(s *shop) {
		s.unstable = true
		s.apply("web@2 worker@2 cron@2 migrate@2 db@2")
		s.await("db@2 migrate@2 web@2 worker@2 cron@2")
		s.wantLog("db@2 migrate@2 web@2")

		s.unstable = false
		s.must(s.tryApply("web@2 worker@2 cron@2 migrate@2 db@2", map[string][]string{"web": {"db", "migrate"}}))
		time.Sleep(10 * time.Second)
		s.wantLog("")

		for _, dependsOn := range []map[string][]string{{"db": {"web"}}, {"db": {"cache"}}} {
			if err := s.tryApply("db@3", dependsOn); err == nil || s.desired("shop-db").Template.Command[0] != "db@2" {
				t.Errorf("the dependencies %v were accepted", dependsOn)
			}
		}
	})
}

func TestApplication_WaitingHasNoLimitAndBlocksNothing(t *testing.T) {
	withShop(t, func(s *shop) {
		s.locked(func() { s.runTime = 70 * time.Second }) // longer than the ready timeout
		s.apply("web@2 cron@2 migrate@2")
		time.Sleep(5 * time.Second)
		if got := s.deploySaga("shop-web").SuspendReason(); !strings.Contains(got, "shop-migrate") {
			t.Errorf("the deploy waits for %q", got)
		}
		s.update("shop-web", func(d service.Desired) (service.Desired, error) { return d.Scale(2, service.Author{}) })
		s.within(20*time.Second, "the serving revision is scaled", func() bool { return len(s.live("shop-web-00001")) == 2 })
		s.await("web@1... cron@1...")
		s.await("web@2 cron@2 migrate@2")
	})
}

func TestApplication_FailsTogetherAndResumes(t *testing.T) {
	const all = "db@2 migrate@2 web@2 worker@2 cron@2"
	for name, tc := range map[string]struct {
		broken   string
		after    func(*shop)
		want     string
		migrates bool // when it is applied again
	}{
		"dependency": {broken: "db@2", migrates: true, want: "db@1!CrashLoop migrate@1!DependencyFailed web@1!DependencyFailed worker@1!ReleaseFailed cron@1!DependencyFailed"},
		"run":        {broken: "migrate@2", migrates: true, want: "db@2 migrate@1!DeployRunFailed web@1!DependencyFailed worker@1!ReleaseFailed cron@1!DependencyFailed"},
		"deploy":     {broken: "web@2", want: "db@2 migrate@1!ReleaseFailed web@1!CrashLoop worker@1!ReleaseFailed cron@1!DependencyFailed"},
		"abort": {want: "db@2 migrate@1!ReleaseFailed web@1! worker@1!ReleaseFailed cron@1!DependencyFailed", after: func(s *shop) {
			s.await("migrate@2 worker@2 web@1...")
			s.must(s.abort("shop-web"))
		}},
		"pool crashes later": {want: "db@2 migrate@1!ReleaseFailed web@1!ReleaseFailed worker@1!CrashLoop cron@1!ReleaseFailed", after: func(s *shop) {
			s.await(all)
			s.breaks("worker@2")
			s.hosts.Kill(s.live("shop-worker-00002")[0].ID)
		}},
		"pool fails tasks": {want: "db@2 migrate@1!ReleaseFailed web@1!ReleaseFailed worker@1!TaskFailures cron@1!ReleaseFailed", after: func(s *shop) {
			s.await(all)
			s.elect()
			time.Sleep(5 * time.Second)
			for range 10 {
				s.leader.RecordPoolTask(placementOf(s.live("shop-worker-00002")[0]), true)
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(s *shop) {
				for i := range 20 {
					s.leader.RecordPoolTask(placementOf(s.live("shop-worker-00001")[0]), i%10 == 0)
				}
				s.breaks(tc.broken)
				if s.apply(all); tc.after != nil {
					tc.after(s)
				}
				s.await(tc.want)
				s.breaks("")
				s.takeLog()
				s.apply(all)
				s.await(all)
				if log := s.takeLog(); strings.Contains(log, "migrate") != tc.migrates {
					t.Errorf("started %q", log)
				}
			})
		})
	}
}

func TestApplication_Rollback(t *testing.T) {
	version := func(n string) string { return strings.ReplaceAll("migrate@N web@N worker@N cron@N", "N", n) }
	withShop(t, func(s *shop) {
		for _, programs := range []string{version("2"), version("3") + " admin@3", "web@4"} {
			s.apply(programs)
			s.await(programs)
		}
		s.breaks("web@5")
		s.apply(version("5"))
		s.await("web@4!CrashLoop worker@3!ReleaseFailed")
		s.takeLog()
		for _, want := range []string{"migrate@3 web@4 worker@3 cron@3", version("3"), version("2") + " admin@3", version("1") + " db@1"} {
			s.must(s.rollBack())
			s.await(want)
		}
		if log := s.takeLog(); strings.Contains(log, "migrate") {
			t.Errorf("started %q", log)
		}
		if err := s.rollBack(); err == nil {
			t.Error("the first release was rolled back")
		}

		// Neither a failed fix nor a good one inherits the rollback's pin.
		s.apply(version("5"))
		s.await("web@1!CrashLoop worker@1!ReleaseFailed")
		s.must(s.tryApply(version("6"), map[string][]string{"worker": {"web"}}))
		s.await(version("6"))

		s.must(s.rollBack())
		if s.rollBack() == nil {
			t.Error("a rollback was accepted during another")
		}
		s.await("worker@1 web@1")
		if first, second := s.saga("shop-worker", service.WorkTraffic), s.saga("shop-web", service.WorkTraffic); first.State != saga.Done || second.Started.Before(first.Ended) {
			t.Errorf("web was rolled back at %s, and its dependent at %s", second.Started, first.Ended)
		}
	})
}

func TestApplication_FollowsARollbackToTheVerifiedRevision(t *testing.T) {
	withShop(t, func(s *shop) {
		for _, programs := range []string{"web@2 worker@2 cron@2", "web@3 worker@3 cron@3"} {
			s.apply(programs)
			s.await(programs)
		}
		time.Sleep(5 * time.Second)
		s.breaks("web@3")
		s.hosts.Kill(s.live("shop-web-00003")[0].ID)
		s.await("web@2!CrashLoop worker@2!ReleaseFailed cron@2!ReleaseFailed") // although it has had no requests
		s.breaks("web@2")
		s.hosts.Kill(s.live("shop-web-00002")[0].ID)
		s.await("web@1!CrashLoop worker@1!ReleaseFailed cron@1!ReleaseFailed")
	})
}

// shopAnalyzer reports five requests for each revision. A bad one is suspected, and stays so while the
// comparison is undecided.
type shopAnalyzer struct{ *rolloutFixture }

func (a shopAnalyzer) Suspect(_, revision, _ string, _ canary.Options) canary.Suspicion {
	if h, n := a.observe(); h.fails(revision) {
		return canary.Suspicion{Kind: canary.ErrorRate, Revision: canary.Summary{Requests: n, Errors: n}}
	}
	return canary.Suspicion{Revision: canary.Summary{Requests: 5}}
}

func (a shopAnalyzer) Compare(k canary.Key, _ canary.Options) canary.Result {
	if h, _ := a.observe(); h.fails(k.Revision) && !h.undecided {
		return canary.Result{Regression: canary.ErrorRate}
	}
	return canary.Result{Undecided: true}
}

// The second release is good, but is not verified and has had few requests. The third one's web server is bad.
func TestApplication_BadReleasesEndOnOneGoodProgram(t *testing.T) {
	version := func(n string) string { return strings.ReplaceAll("api@N web@N worker@N cron@N", "N", n) }
	failRequests := func(s *shop) { s.analyzer.set(rolloutHealth{bad: "shop-web-00003"}) }
	brokenFix := func(s *shop) {
		s.breaks("worker@4")
		s.apply(version("4"))
	}
	for name, tc := range map[string]struct {
		want string
		do   func(*shop)
	}{
		"errors": {"2", failRequests},
		"it is suspected before a broken fix": {"2", func(s *shop) {
			s.analyzer.set(rolloutHealth{bad: "shop-web-00003", undecided: true})
			time.Sleep(10 * time.Second)
			brokenFix(s)
		}},
		"it fails during a broken fix": {"2", func(s *shop) {
			brokenFix(s)
			failRequests(s)
		}},
		"it fails after a broken fix": {"2", func(s *shop) {
			brokenFix(s)
			s.await("api@3!ReleaseFailed web@3!ReleaseFailed worker@3!CrashLoop")
			s.elect()
			failRequests(s)
		}},
		"it fails after a rollback to it": {"2", func(s *shop) {
			s.apply(version("4"))
			s.await(version("4"))
			s.must(s.rollBack())
			s.await(version("3"))
			failRequests(s)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(s *shop) {
				s.analyzer = &rolloutFixture{observed: time.Now()}
				s.elect()
				for _, n := range []string{"1", "2", "3"} {
					s.apply(version(n))
					s.await(version(n))
					time.Sleep(5 * time.Second)
				}
				tc.do(s)
				time.Sleep(90 * time.Second)
				got := s.describe()
				for _, w := range strings.Fields(version(tc.want)) {
					if !slices.ContainsFunc(got, func(g string) bool { return strings.HasPrefix(g, w+"!") }) {
						t.Fatalf("the state is %v, want %s\n%s", got, w, s.dump())
					}
				}
				plan, err := s.members().PlanRollback("shop")
				s.must(err)
				for _, u := range plan {
					if u.Outcome() == "" && strings.HasSuffix(u.History[u.Back].Template.Command[0], "@"+tc.want) {
						t.Errorf("a rollback would return %s to what it runs", u.Name)
					}
				}
				s.apply(version("5"))
				s.await(version("5"))
			})
		})
	}
}

// The database fails just after a good release. The web server then fails its requests and the pool its tasks, or both exit.
func TestApplication_OutageOfADependencyRollsNothingBack(t *testing.T) {
	dependsOn := map[string][]string{"web": {"db"}, "worker": {"web"}}
	failTasks := func(s *shop) {
		for range 20 {
			s.leader.RecordPoolTask(placementOf(s.live("shop-worker-00002")[0]), true)
		}
	}
	kill := func(s *shop, programs string, revisions ...string) {
		s.breaks(programs)
		for _, revision := range revisions {
			s.hosts.Kill(s.live(revision)[0].ID)
		}
	}
	for name, fail := range map[string]func(*shop){
		"requests": func(s *shop) { s.analyzer.set(rolloutHealth{bad: "shop-web-00002"}) },
		"tasks":    failTasks,
		"exits":    func(s *shop) { kill(s, "db@1 worker@2", "shop-worker-00002") },
	} {
		t.Run(name, func(t *testing.T) {
			withShop(t, func(s *shop) {
				s.analyzer = &rolloutFixture{observed: time.Now()}
				s.elect()
				time.Sleep(5 * time.Second)
				for range 20 {
					s.leader.RecordPoolTask(placementOf(s.live("shop-worker-00001")[0]), false)
				}
				s.must(s.tryApply("web@2 worker@2", dependsOn))
				s.await("web@2 worker@2")
				s.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
					if len(a.Template.Command) > 0 && s.started(a.Template) {
						return hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second}
					}
					return hosttest.Behaviour{}
				})
				kill(s, "db@1", "shop-db-00001")
				time.Sleep(time.Second)
				fail(s)
				time.Sleep(30 * time.Second)
				if r, _ := s.leader.Rollout("shop-web"); r.Reason != service.ReasonDependencyUnavailable {
					t.Errorf("the rollout is %s: %s", r.Reason, r.Message)
				}
				s.breaks("")
				s.within(time.Minute, "the database is back", func() bool { return len(s.live("shop-db-00001")) == 1 })
				time.Sleep(5 * time.Second)
				s.analyzer.set(rolloutHealth{})
				time.Sleep(time.Minute)
				if s.await("web@2 worker@2"); s.catalog("shop-web").Rollout.Checks > 0 {
					t.Error("users were sent to the previous revision")
				}

				fail(s) // without an outage, the release is at fault
				s.within(2*time.Minute, "the release is rolled back", func() bool {
					return s.catalog("shop-web").Serves("shop-web-00001") && s.catalog("shop-worker").Serves("shop-worker-00001")
				})
			})
		})
	}
}

func TestApplication_OutageOfADependencyKeepsTheBaselineOfACanary(t *testing.T) {
	withShop(t, func(s *shop) {
		s.analyzer = &rolloutFixture{observed: time.Now()}
		s.elect()
		s.apply("web@2")
		s.await("web@2")
		s.strategy = service.Strategy{Canary: []int{50}, StepDuration: time.Hour}
		s.apply("web@3")
		s.within(time.Minute, "the canary has traffic", func() bool { return s.catalog("shop-web").Serves("shop-web-00003") })
		s.breaks("db@1 web@2 web@3") // the first revision does not need the database to start
		s.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if s.started(a.Template) {
				return hosttest.Behaviour{NeverListens: true, ExitAfter: time.Second}
			}
			return hosttest.Behaviour{}
		})
		for _, revision := range []string{"shop-db-00001", "shop-web-00002", "shop-web-00003"} {
			s.hosts.Kill(s.live(revision)[0].ID)
		}
		time.Sleep(2 * time.Minute)
		s.breaks("")
		time.Sleep(3 * time.Minute)
		if c := s.catalog("shop-web"); !c.Serves("shop-web-00002") || !c.Serves("shop-web-00003") {
			t.Errorf("traffic = %v: %s", c.Traffic, c.Rollout.Message)
		}
	})
}

func TestApplication_DependencyThatWasAlreadyDownExcusesNothing(t *testing.T) {
	withShop(t, func(s *shop) {
		s.analyzer = &rolloutFixture{observed: time.Now()}
		s.elect()
		s.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			return hosttest.Behaviour{NeverListens: runs(a, "db@1")}
		})
		s.hosts.Kill(s.live("shop-db-00001")[0].ID)
		s.apply("web@2")
		s.await("web@2")
		s.analyzer.set(rolloutHealth{bad: "shop-web-00002"})
		s.within(10*time.Second, "the release is rolled back", func() bool { return !s.catalog("shop-web").Serves("shop-web-00002") })
	})
}
