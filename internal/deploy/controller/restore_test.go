package controller_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	hostsource "github.com/fairlead-platform/fairlead/internal/discovery/source/host"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/stream/acks"
	"github.com/fairlead-platform/fairlead/internal/stream/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// cachingClient simulates a resolver: it caches the last published view across control plane
// restarts.
type cachingClient struct {
	viewwatch.Watch
	*acks.Tracker
	cached         atomic.Pointer[view.Service]
	directory      atomic.Pointer[view.Service]
	unacknowledged atomic.Bool
}

func (c *cachingClient) Publish(v *view.Service, _ viewdiff.ChangeKind) {
	if v.Name != view.DirectoryName {
		c.cached.Store(v)
	} else {
		c.directory.Store(v)
	}
}

func (c *cachingClient) StaleCallers(string, []string) routing.StaleCallers {
	if c.unacknowledged.Load() {
		return routing.StaleCallers{Callers: 1}
	}
	return routing.StaleCallers{}
}

type discoveryVerdicts struct{ *engine.Engine }

func (v discoveryVerdicts) Lookup(service, instance string) controller.Verdict {
	r := v.Readiness(service, instance)
	return controller.Verdict{Ready: r.Ready, WasReady: r.EverReady, NoEvidence: r.HealthUnknown, Reason: r.Reason}
}

// restoreFixture runs the controller with the real discovery engine.
type restoreFixture struct {
	*fixture
	client *cachingClient
	leader *replica
}

// startLeader starts a leader that the hosts reach a second later than clients do.
func (r *restoreFixture) startLeader() {
	bucket, err := dir.Open(r.t.TempDir())
	if err != nil {
		r.t.Fatal(err)
	}
	r.forgetHost("a")
	r.forgetHost("b")
	var d *engine.Engine
	r.leader = r.start(options{edit: func(c *controller.Config) {
		d = engine.New(engine.Config{Store: c.Store, Bucket: bucket, Sources: func(engine.Leader) []source.Source {
			return []source.Source{hostsource.Source{Hosts: r.hosts}}
		}, Publisher: r.client, Acks: r.client})
		c.Verdicts, c.Callers = discoveryVerdicts{d}, d
	}, peer: func(ctx context.Context, t *leader.Term, s controller.State) { d.Run(ctx, t, s) }})
	time.Sleep(time.Second)
	r.hosts.Connect("a")
	r.hosts.Connect("b")
}

// backup copies the store by replaying its commits, which preserves record versions.
func (r *restoreFixture) backup() *memory.Backend {
	must := func(err error) {
		if err != nil {
			r.t.Fatal(err)
		}
	}
	ctx, disk := r.t.Context(), memory.New(memory.Options{Incarnation: r.store.Incarnation()})
	_, last, err := r.store.List(ctx, store.Query{})
	must(err)
	w, err := r.store.Watch(ctx, 0)
	must(err)
	defer w.Close()
	for range last {
		commit, err := w.Next(ctx)
		must(err)
		a := store.Transaction{ID: fmt.Sprint("backup-", commit.Sequence)}
		for _, c := range commit.Changes {
			a.Writes = append(a.Writes, store.Write{Key: c.Key, Unconditional: true, Body: c.Body, Delete: c.Deleted})
		}
		_, err = disk.Open().Apply(ctx, a)
		must(err)
	}
	return disk
}

// afterRestore calls f with the control plane stopped, hello-00002 running, and a store that contains
// only hello-00001, whose new processes behave as given.
func afterRestore(t *testing.T, exclusive bool, restored hosttest.Behaviour, f func(*restoreFixture)) {
	withCluster(t, 2, func(base *fixture) {
		r := &restoreFixture{fixture: base, client: &cachingClient{Tracker: acks.New(new(viewwatch.Watch), acks.Config{})}}
		r.startLeader()
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Instances = []string{"one"}, 2
			if exclusive {
				d.Template.Handover = workload.HandoverExclusive
			}
		})
		r.awaitServing(time.Minute, "hello", "hello-00001")
		time.Sleep(5 * time.Second)
		backup := r.backup()
		r.deploy("hello", "two")
		r.awaitServing(time.Minute, "hello", "hello-00002")
		r.awaitStopped("hello-00001")
		r.leader.stop()
		r.disk, r.store = backup, backup.Open()
		r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
			if runs(a, "one") {
				return restored
			}
			return hosttest.Behaviour{}
		})
		f(r)
	})
}

func (r *restoreFixture) awaitStopped(revision string) {
	r.t.Helper()
	r.within(3*time.Minute, revision+" stops", func() bool { return r.liveCount(revision) == 0 })
}

// assertServedFor checks continuously that the client and both gateways use live instances only.
func (r *restoreFixture) assertServedFor(d time.Duration) {
	r.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		v := r.client.cached.Load()
		if v.InRotation() != 2 {
			r.t.Fatalf("endpoints = %+v, want 2 in rotation", v.Endpoints)
		}
		for _, e := range v.Endpoints {
			if !slices.ContainsFunc(r.live(e.Revision), func(i fleet.Instance) bool { return i.ID == e.ID }) {
				r.t.Fatalf("the view names %s of %s, which is not live", e.ID, e.Revision)
			}
		}
		if !r.available("hello", "g1") || !r.available("hello", "g2") {
			r.t.Fatal("a gateway routes to a revision without live instances")
		}
	}
}

func TestRestore_RunningInstancesServeUntilRestoredRevisionIsReady(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{ReadyAfter: 100 * time.Second}, func(r *restoreFixture) {
		r.client.unacknowledged.Store(true)
		r.startLeader()
		r.assertServedFor(20 * time.Second)
		r.leader.stop() // recovery must survive a restart
		r.startLeader()
		r.assertServedFor(95 * time.Second)
		r.awaitServing(time.Second, "hello", "hello-00001")
		if got := r.client.cached.Load().Endpoints[0].Revision; got != "hello-00001" {
			t.Errorf("the view names %s, want the restored revision", got)
		}
		if r.liveCount("hello-00002") != 2 {
			t.Error("instances stopped before the client acknowledged the new view")
		}
		r.client.unacknowledged.Store(false)
		r.awaitStopped("hello-00002")
	})
}

func TestRestore_DisconnectedGatewaysKeepTheirInstances(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{ReadyAfter: 10 * time.Second}, func(r *restoreFixture) {
		r.gateways.Gateway("g1").Partition()
		r.gateways.Gateway("g2").Partition()
		r.startLeader()
		r.assertServedFor(2 * time.Minute)
		r.gateways.Gateway("g1").Heal()
		r.gateways.Gateway("g2").Heal()
		r.awaitStopped("hello-00002")
	})
}

func TestRestore_ReleaseWaitsForItsBaseline(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{ReadyAfter: 50 * time.Second}, func(r *restoreFixture) {
		r.startLeader()
		r.assertServedFor(10 * time.Second)
		r.deploy("hello", "three")
		r.assertServedFor(35 * time.Second)
		if got := r.client.cached.Load().Endpoints[0].Revision; got != "hello-00002" {
			t.Errorf("the view names %s, although the baseline is not ready", got)
		}
		r.awaitServing(time.Minute, "hello", "hello-00003")
		if rollout := r.catalog("hello").Rollout; rollout.Baseline != "hello-00001" || r.liveCount("hello-00001") != 2 {
			t.Errorf("rollout = %+v, want the restored revision as a running baseline", rollout)
		}
	})
}

func TestRestore_OnlyAnUnprotectedDeployReplacesRevisionThatNeverBecomesReady(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{NeverListens: true}, func(r *restoreFixture) {
		r.startLeader()
		r.assertServedFor(2 * time.Minute)
		r.deploy("hello", "three")
		r.assertServedFor(10 * time.Minute)
		if failed := r.deploySaga("hello"); failed.Code != service.FailureNoBaseline {
			t.Fatalf("the deploy ended with %q, want %s", failed.Code, service.FailureNoBaseline)
		}
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.StrategyOverride.AutoRollback = []string{"four"}, new(false)
		})
		r.assertServedFor(20 * time.Second)
		r.awaitServing(time.Minute, "hello", "hello-00004")
		r.awaitStopped("hello-00002")
	})
}

func TestRestore_DeployWaitsForHostsBeforeItTakesAName(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{}, func(r *restoreFixture) {
		r.put(store.Key{Kind: service.KindRestore.Name, Name: service.RestoreName}, 0, service.LostPeriod{From: "0", To: "1"})
		r.hosts.Disconnect("a")
		r.hosts.Disconnect("b")
		r.deploy("hello", "three")
		r.startLeader()
		time.Sleep(15 * time.Second)
		r.hosts.Connect("a")
		r.hosts.Connect("b")
		r.awaitServing(2*time.Minute, "hello", "hello-00003")
	})
}

func TestRestore_NameOfALostRevisionIsNotReused(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{}, func(r *restoreFixture) {
		r.startLeader()
		r.awaitStopped("hello-00002")
		time.Sleep(5 * time.Minute)
		r.deploy("hello", "three")
		r.awaitServing(time.Minute, "hello", "hello-00003")
	})
}

func TestRestore_ExclusiveRevisionsDoNotOverlap(t *testing.T) {
	afterRestore(t, true, hosttest.Behaviour{}, func(r *restoreFixture) {
		r.startLeader()
		r.within(30*time.Second, "the restored revision runs", func() bool {
			if r.liveCount("hello-00001") > 0 && r.liveCount("hello-00002") > 0 {
				r.t.Fatal("both revisions are running")
			}
			return r.liveCount("hello-00001") == 2
		})
		r.awaitServing(time.Minute, "hello", "hello-00001")
	})
}

func TestRestore_ExclusiveServiceKeepsRunningWhileItsDiskIsFull(t *testing.T) {
	afterRestore(t, true, hosttest.Behaviour{}, func(r *restoreFixture) {
		setDisks := func(reason string) {
			r.hosts.SetUnschedulable("a", reason)
			r.hosts.SetUnschedulable("b", reason)
		}
		setDisks("the disk is full")
		r.gateways.Gateway("g1").Partition() // so that only the hosts reveal the restore at first
		r.gateways.Gateway("g2").Partition()
		r.startLeader()
		r.assertServedFor(10 * time.Second)
		r.gateways.Gateway("g1").Heal()
		r.gateways.Gateway("g2").Heal()
		r.assertServedFor(5 * time.Minute)
		if n := r.liveCount("hello-00002"); n != 2 {
			t.Fatalf("the newer revision has %d live instances, want 2", n)
		}
		setDisks("")
		r.awaitServing(time.Minute, "hello", "hello-00001")
		r.awaitStopped("hello-00002")
	})
}

// The backup dates from before the deploy or from any of its steps, and is restored at any later one.
func TestRestore_DuringExclusiveHandover(t *testing.T) {
	const drain, start = 8 * time.Second, time.Second
	steps := []time.Duration{0, 4 * time.Second, drain + start/2, drain + 3*start, 2*drain + start/2, 2*drain + 3*start}
	for name, tc := range map[string]struct {
		instances int
		template  workload.Template
	}{
		"local volume":   {1, volumeTemplate(localVolume)},
		"network volume": {1, volumeTemplate(networkVolume)},
		"two hosts":      {2, workload.Template{Handover: workload.HandoverExclusive}},
	} {
		for i, backupAt := range steps[:1+2*tc.instances] {
			for _, restoreAt := range steps[i+1 : 2+2*tc.instances] {
				t.Run(fmt.Sprint(name, "/", backupAt, "/", restoreAt), func(t *testing.T) {
					withVolumes(t, func(r *volumeFixture) {
						r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
							return hosttest.Behaviour{ReadyAfter: start, DrainFor: drain}
						})
						deploy := func(release string) {
							r.write("solo", func(d *service.Desired) {
								d.Template, d.Instances = tc.template, tc.instances
								d.Template.Command = []string{release}
							})
						}
						deploy("one")
						time.Sleep(25 * time.Second)
						want := "solo-00002"
						if backupAt == 0 {
							want = "solo-00001"
							r.saveBackup()
						}
						defer r.forbidOverlap(tc.instances)()
						deploy("two")
						began := time.Now()
						if time.Sleep(backupAt); backupAt > 0 {
							r.saveBackup()
						}
						time.Sleep(time.Until(began.Add(restoreAt)))
						r.loadBackup()
						r.leader = r.start(options{})
						serves := func() bool {
							route, _ := r.gateways.Gateway("g1").Table().Route("solo")
							return !route.Held() && r.liveCount(want) == tc.instances && r.inconsistency("solo") == ""
						}
						// At worst, the rest of one drain is followed by that of the lost successor.
						r.within(2*drain+6*time.Second, want+" serves", serves)
						if time.Sleep(drain); !serves() {
							t.Errorf("%s was interrupted again\n%s", want, r.dump())
						}
					})
				})
			}
		}
	}
}

// afterRestoreWithAbsentHost restores a backup in which an exclusive service runs on host a. It has
// since moved to host b, which is not in the backup and does not reach the new leader.
func afterRestoreWithAbsentHost(t *testing.T, seenByGateway bool, f func(*restoreFixture)) {
	withCluster(t, 1, func(base *fixture) {
		r := &restoreFixture{fixture: base}
		r.forgetHost("b")
		r.leader = r.start(options{})
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Instances = []string{"one"}, 1
			d.Template.Handover = workload.HandoverExclusive
		})
		r.awaitServing(time.Minute, "hello", "hello-00001")
		time.Sleep(5 * time.Second)
		backup := r.backup()
		r.hosts.Connect("b")
		if _, err := r.leader.AdmitHost(r.t.Context(), fleet.Host{Name: "a"}, view.Epoch{}); err != nil {
			r.t.Fatal(err)
		}
		if err := r.leader.DrainHost(r.t.Context(), "a", true); err != nil {
			r.t.Fatal(err)
		}
		r.deploy("hello", "two")
		r.awaitServing(time.Minute, "hello", "hello-00002")
		r.leader.stop()
		r.forgetHost("b")
		if seenByGateway {
			r.gateways.Gateway("g1").SetConnectedHosts("a", "b")
		}
		r.disk, r.store = backup, backup.Open()
		r.leader = r.start(options{})
		time.Sleep(3 * time.Second)
		r.gateways.Gateway("g1").SetConnectedHosts("a")
		f(r)
	})
}

func TestRestore_ExclusiveRevisionWaitsForUnreportedHost(t *testing.T) {
	for _, retire := range []bool{false, true} {
		afterRestoreWithAbsentHost(t, true, func(r *restoreFixture) {
			time.Sleep(2 * time.Minute)
			r.leader.stop() // the wait must survive a restart
			r.leader = r.start(options{})
			time.Sleep(2 * time.Minute)
			if r.liveCount("hello-00001") > 0 {
				r.t.Fatal("the restored revision started before host b reported")
			}
			if !retire {
				r.hosts.Connect("b")
			} else if err := r.leader.RetireHost(r.t.Context(), "b"); err != nil {
				r.t.Fatal(err)
			}
			r.within(15*time.Second, "the restored revision runs", func() bool { return r.liveCount("hello-00001") > 0 })
			if !retire && r.liveCount("hello-00002") > 0 {
				r.t.Fatal("both revisions are running")
			}
		})
	}
}

func TestRestore_ExclusiveDeployDoesNotBypassUnreportedHost(t *testing.T) {
	afterRestoreWithAbsentHost(t, true, func(r *restoreFixture) {
		r.deploy("hello", "three")
		time.Sleep(time.Minute)
		if running := r.hosts.Running(); len(running) != 1 || running[0].Host != "b" {
			r.t.Fatalf("running = %+v, want only the instance on host b", running)
		}
		r.hosts.Connect("b")
		r.within(2*time.Minute, "the service runs on host a only", func() bool {
			running := r.hosts.Running()
			return len(running) == 1 && running[0].Host == "a" && r.available("hello", "g1")
		})
	})
}

func TestRestore_StrayOfExclusiveServiceStopsPromptly(t *testing.T) {
	afterRestoreWithAbsentHost(t, false, func(r *restoreFixture) {
		time.Sleep(20 * time.Second)
		r.hosts.Connect("b")
		r.within(10*time.Second, "the stray stops", func() bool { return r.liveCount("hello-00002") == 0 })
	})
}

// A service that was deleted and deployed again after the backup has the restored revision's name
// and slot IDs, but another UID.
func TestRestore_RecreatedService(t *testing.T) {
	for name, tc := range map[string]struct {
		exclusive bool
		// Instance counts: in the backup, of the recreated service, and requested just before the backup.
		before, after, requested int
	}{
		"same slots":       {before: 2, after: 2, requested: 2},
		"fewer slots":      {before: 3, after: 1, requested: 3},
		"unfinished scale": {before: 1, after: 4, requested: 3},
		"exclusive":        {exclusive: true, before: 2, after: 2, requested: 2},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 2, func(base *fixture) {
				r := &restoreFixture{fixture: base, client: &cachingClient{Tracker: acks.New(new(viewwatch.Watch), acks.Config{})}}
				r.hosts.SetBehaviour(func(string, workload.Assignment) hosttest.Behaviour {
					return hosttest.Behaviour{ReadyAfter: 15 * time.Second}
				})
				create := func(command string, instances int) (uid string) {
					r.write("hello", func(d *service.Desired) {
						d.Template.Command, d.Instances = []string{command}, instances
						if tc.exclusive {
							d.Template.Handover = workload.HandoverExclusive
						}
					})
					r.awaitServing(time.Minute, "hello", "hello-00001")
					time.Sleep(5 * time.Second)
					return r.revision("hello-00001").UID
				}
				r.startLeader()
				restored := create("one", tc.before)
				r.write("hello", func(d *service.Desired) { d.Instances = tc.requested })
				time.Sleep(time.Second)
				backup := r.backup()
				r.delete("hello")
				r.within(5*time.Minute, "the service is deleted", func() bool { return r.recordCount("hello")+len(r.hosts.Running()) == 0 })
				recreated := create("two", tc.after)
				r.leader.stop()
				r.disk, r.store = backup, backup.Open()
				r.startLeader()

				live := func(uid string) int {
					return len(slices.DeleteFunc(r.withUID(uid), func(i fleet.Instance) bool { return i.State != fleet.InstanceLive }))
				}
				switchedAt := time.Now()
				r.within(5*time.Minute, "only the restored revision runs", func() bool {
					old := len(r.withUID(recreated))
					if tc.exclusive && old > 0 && len(r.withUID(restored)) > 0 {
						r.t.Fatal("both revisions are running")
					}
					for _, g := range []string{"g1", "g2"} {
						route, _ := r.gateways.Gateway(g).Table().Route("hello")
						switched := route.Splits[0].Allows("hello-00001", restored) && live(restored) > 0
						if !tc.exclusive && !switched && (live(recreated) < tc.after || !route.Splits[0].Allows("hello-00001", recreated)) {
							r.t.Fatalf("%s lost instances before the restored revision was ready: %+v", g, r.hosts.Running())
						}
					}
					if route, _ := r.gateways.Gateway("g1").Table().Route("hello"); !route.Splits[0].Allows("hello-00001", restored) {
						switchedAt = time.Now()
					}
					for _, e := range r.client.cached.Load().Endpoints {
						stale := slices.ContainsFunc(r.withUID(recreated), func(i fleet.Instance) bool { return i.ID == e.ID })
						if stale && time.Since(switchedAt) > 10*time.Second {
							r.t.Fatalf("the view still names %+v of the recreated service", e)
						}
					}
					return old == 0 && live(restored) == tc.requested
				})
				r.awaitServing(time.Minute, "hello", "hello-00001")
			})
		})
	}
}

func TestRestore_DuringAReleaseCommand(t *testing.T) {
	for name, tc := range map[string]struct {
		delay   time.Duration // until the restore
		code    saga.Code
		serving string
	}{
		"it has ended":                {time.Minute, service.FailureReleaseCommand, "hello-00001"},
		"another deploy has followed": {2 * time.Minute, service.FailureReleaseCommand, "hello-00001"},
		"it still runs":               {0, "", "hello-00002"},
	} {
		t.Run(name, func(t *testing.T) {
			withVolumes(t, func(r *volumeFixture) {
				ctx, cancel := context.WithCancel(r.t.Context())
				defer cancel()
				var leader atomic.Pointer[replica]
				leader.Store(r.leader)
				r.hosts.ServeTasks(ctx, func() hostrpc.JobTasks { return leader.Load() })
				r.hosts.SetBehaviour(func(_ string, a workload.Assignment) hosttest.Behaviour {
					if a.RunsRelease() {
						return hosttest.Behaviour{ExitAfter: 20 * time.Second}
					}
					return hosttest.Behaviour{ReadyAfter: time.Second}
				})
				r.deploy("hello", "one")
				r.awaitServing(time.Minute, "hello", "hello-00001")
				r.write("hello", func(d *service.Desired) { d.Template.ReleaseCommand = []string{"migrate"} })
				r.within(time.Minute, "the command runs", func() bool { return len(r.hosts.TaskRuns()) == 1 })
				r.saveBackup()
				if time.Sleep(tc.delay); tc.delay > time.Minute {
					r.write("hello", func(d *service.Desired) { d.Template.ReleaseCommand = nil })
					r.awaitServing(time.Minute, "hello", "hello-00003")
				}
				r.loadBackup()
				r.leader = r.start(options{})
				leader.Store(r.leader)
				time.Sleep(time.Minute)
				if got := r.deploySaga("hello").Code; got != tc.code || len(r.hosts.TaskRuns()) != 1 {
					r.t.Errorf("the deploy has the code %q after %d runs, want %q\n%s", got, len(r.hosts.TaskRuns()), tc.code, r.dump())
				}
				r.awaitServing(time.Minute, "hello", tc.serving)
			})
		})
	}
}

func TestMayStillRun_LostRevisionEnds(t *testing.T) {
	for name, end := range map[string]func(*volumeFixture){
		"deleted":        func(r *volumeFixture) { r.remove("hello") },
		"deployed again": func(r *volumeFixture) { r.hosts.SetUnschedulable("a", "busy"); r.deploy("hello", "two") },
	} {
		withVolumes(t, func(r *volumeFixture) {
			r.saveBackup()
			r.hosts.SetUnschedulable("b", "busy")
			r.deploy("hello", "one")
			r.awaitServing(time.Minute, "hello", "hello-00001")
			r.hosts.SetUnschedulable("b", "")
			p := placementOf(r.live("hello-00001")[0])
			expect := func(when, host string, want bool) {
				p.Host = host
				if got, err := r.leader.MayStillRun(p); got != want || err != nil {
					r.t.Errorf("%s, %s: %t, %v", name, when, got, err)
				}
			}
			r.restore()
			time.Sleep(20 * time.Minute)
			expect("while it runs", "a", true)
			expect("on a host that no longer ran it at the restore", "b", false)
			end(r)
			time.Sleep(20 * time.Minute)
			r.elect()
			expect("afterwards", "a", false)
		})
	}
}

func TestRestore_ExclusiveRevisionWaitsAlthoughNoPeerRevealsIt(t *testing.T) {
	for _, redeploy := range []bool{false, true} {
		withVolumes(t, func(r *volumeFixture) {
			r.write("hello", func(d *service.Desired) {
				d.Template.Command, d.Template.Handover = []string{"one"}, workload.HandoverExclusive
			})
			r.awaitServing(time.Minute, "hello", "hello-00001")
			r.saveBackup()
			if err := r.leader.DrainHost(r.t.Context(), "a", true); err != nil {
				r.t.Fatal(err)
			}
			r.deploy("hello", "two")
			r.awaitServing(time.Minute, "hello", "hello-00002")
			time.Sleep(time.Minute)
			r.loadBackup()
			r.gateways.Gateway("g1").Stop()
			r.gateways.Gateway("g1").LoseDisk()
			r.gateways.Gateway("g1").Start()
			if _, _, err := leader.PrepareRestore(r.t.Context(), r.store, r.store); err != nil {
				r.t.Fatal(err)
			}
			defer r.forbidOverlap(1)()
			if redeploy {
				r.deploy("hello", "three")
			}
			r.elect("b")
			r.expect("hello@b")
			r.hosts.Connect("b")
			r.within(5*time.Minute, "the service runs on host a", func() bool {
				running := r.hosts.Running()
				return len(running) == 1 && running[0].Host == "a"
			})
		})
	}
}

// Servers without its view conclude that a service is gone if the directory omits it.
func TestRestore_DirectoryListsWithheldService(t *testing.T) {
	afterRestore(t, false, hosttest.Behaviour{ReadyAfter: time.Hour}, func(r *restoreFixture) {
		r.client.cached.Store(nil)
		r.client.directory.Store(nil)
		r.startLeader()
		time.Sleep(30 * time.Second)
		if d := r.client.directory.Load(); r.client.cached.Load() != nil || d == nil || len(d.Directory) != 1 {
			r.t.Errorf("view = %v, directory = %v; want only an entry in the directory", r.client.cached.Load(), d)
		}
	})
}

func TestRestore_RemembersADeletedRouteForAMonth(t *testing.T) {
	withVolumes(t, func(r *volumeFixture) {
		for name, age := range map[string]time.Duration{"httproute.recent": 29 * 24 * time.Hour, "httproute.old": 31 * 24 * time.Hour} {
			r.put(store.Key{Kind: rules.Kind.Name, Name: name}, 0, rules.Set{Name: name, Created: time.Now().Add(-age).UnixNano()})
		}
		r.elect()
		time.Sleep(10 * time.Minute)
		for name, want := range map[string]bool{"httproute.recent": true, "httproute.old": false} {
			if _, got := r.gateways.Gateway("g1").Table().Route(name); got != want {
				t.Errorf("the gateway has a record of %s: %v, want %v", name, got, want)
			}
		}
	})
}

// A restored store gives out slot IDs again, possibly for other hosts than those that still run them.
func TestRestore_ReusedSlotIDStartsOnItsOwnHost(t *testing.T) {
	for name, handover := range map[string]string{"rolling": "", "exclusive": workload.HandoverExclusive} {
		t.Run(name, func(t *testing.T) {
			withVolumes(t, func(r *volumeFixture) {
				r.write("hello", func(d *service.Desired) { d.Template.Command, d.Template.Handover = []string{"one"}, handover })
				r.awaitServing(time.Minute, "hello", "hello-00001")
				r.scaleTo("hello", 0)
				time.Sleep(time.Minute)
				r.saveBackup()
				r.hosts.SetUnschedulable("b", "busy")
				r.scaleTo("hello", 1)
				time.Sleep(time.Minute)
				r.expect("hello@a")
				r.loadBackup()
				r.hosts.SetUnschedulable("b", "")
				r.hosts.SetUnschedulable("a", "busy")
				r.scaleTo("hello", 1)
				r.leader = r.start(options{})
				for range 300 {
					time.Sleep(100 * time.Millisecond)
					if handover != "" && len(r.hosts.Running()) > 1 {
						t.Fatalf("the instances overlap\n%s", r.dump())
					}
				}
				slots := r.revision("hello-00001").Slots
				if len(slots) != 1 || !slices.ContainsFunc(r.hosts.Running(), func(i fleet.Instance) bool { return i.Host == slots[0].Host }) {
					t.Errorf("the slots are %v\n%s", slots, r.dump())
				}
			})
		})
	}
}

// Nothing that survived knows host b, which runs the service and cannot be reached.
func TestRestore_ExclusiveRevisionWaitsForConfirmation(t *testing.T) {
	withVolumes(t, func(r *volumeFixture) {
		r.write("hello", func(d *service.Desired) {
			d.Template.Command, d.Template.Handover = []string{"one"}, workload.HandoverExclusive
		})
		r.awaitServing(time.Minute, "hello", "hello-00001")
		r.saveBackup()
		if err := r.leader.DrainHost(r.t.Context(), "a", true); err != nil {
			r.t.Fatal(err)
		}
		r.deploy("hello", "two")
		r.awaitServing(time.Minute, "hello", "hello-00002")
		time.Sleep(time.Minute)
		r.loadBackup()
		hold := store.Key{Kind: policy.KindHold.Name, Name: apikind.Singleton}
		r.put(hold, 0, policy.Hold{Exclusive: true})
		var forget records.Tx
		forget.Add(records.Removal(service.KindHost, "b"))
		if err := forget.Commit(r.t.Context(), r.store); err != nil {
			r.t.Fatal(err)
		}
		r.elect("b")
		time.Sleep(10 * time.Minute)
		r.expect("hello@b")

		stored, _ := r.store.Get(r.t.Context(), hold)
		r.put(hold, stored.Version, policy.Hold{})
		r.within(time.Minute, "the restored revision runs", func() bool { return r.liveCount("hello-00001") == 1 })
	})
}
