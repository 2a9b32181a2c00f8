package crashpoints_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// behave runs the release commands of these tests, which are "migrate DURATION [FAILURE]". The release
// "unready" never listens.
func behave(_ string, a workload.Assignment) hosttest.Behaviour {
	command := append(slices.Clone(a.Template.Command), "", "")
	if !a.RunsRelease() {
		return hosttest.Behaviour{ReadyAfter: readyAfter, NeverListens: command[0] == "unready"}
	}
	took, _ := time.ParseDuration(command[1])
	return hosttest.Behaviour{ExitAfter: took, ExitStatus: command[2], DrainFor: 2 * time.Second}
}

// migrate deploys a release with the release command "migrate ARGS", or with none if args is empty.
func (w *cluster) migrate(release, args string) {
	w.hosts.SetBehaviour(behave)
	w.applyCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
		e := service.DeployEdit{Template: d.Template}
		if e.Template.Command, e.Template.ReleaseCommand = []string{release}, nil; args != "" {
			e.Template.ReleaseCommand = strings.Fields("migrate " + args)
		}
		if e.Template.ReleaseTimeout = 0; args == "2h" {
			e.Template.ReleaseTimeout = time.Minute
		}
		return service.Deploy(&d, d.Service, e, c, revs)
	})
}

func (w *cluster) awaitReleaseCommands(n int) {
	w.must("the release command", w.converge(30*time.Minute, func() string {
		if len(w.hosts.TaskRuns()) < n {
			return "it has not started"
		}
		return ""
	}))
}

func retryDeploy(w *cluster) {
	w.applyCommand(func(d service.Desired, _ service.Catalog, _ []service.Revision, sagas []saga.Record) (service.Desired, error) {
		return service.Retry(d, sagas)
	})
}

// checkReleaseCommands checks that no two overlap, that none runs twice, and that no revision has an instance
// before its own has ended, or after it has failed.
func (w *cluster) checkReleaseCommands(running []fleet.Instance) string {
	runs := w.hosts.TaskRuns()
	for i, r := range runs {
		a := r.Assignment
		switch {
		case i > 0 && r.Start.Before(runs[i-1].End):
			return fmt.Sprintf("the release commands of %s and %s overlap", runs[i-1].Assignment.Revision, a.Revision)
		case slices.ContainsFunc(runs[:i], func(o hosttest.TaskRun) bool { return o.Assignment.RevisionUID == a.RevisionUID }):
			return "the release command of " + a.Revision + " ran twice"
		}
		if a.Revision == w.staged { // its instances come first, so only its traffic waits
			if unfinished := r.Failure != "" || time.Now().Before(r.End); unfinished && w.hasTraffic(a.Revision) {
				return a.Revision + " has traffic before the release command has succeeded"
			}
			continue
		}
		for _, in := range running {
			if in.RevisionUID == a.RevisionUID && r.Failure != "" || in.RevisionUID >= a.RevisionUID && time.Now().Before(r.End) {
				return in.Revision + " has an instance before the release command has succeeded"
			}
		}
	}
	return ""
}

// releaseResults lists the failure of each release command that has run, or "ok".
func (w *cluster) releaseResults() string {
	var results []string
	for _, r := range w.hosts.TaskRuns() {
		results = append(results, cmp.Or(r.Failure, "ok"))
	}
	return strings.Join(results, ", ")
}

func (e expected) after(releaseResults string) expected {
	e.releaseResults = releaseResults
	return e
}

func failedKeeping(release string, revisions int) expected {
	e := allTrafficTo(release, 1, revisions)
	e.failed = true
	return e
}

func releaseOperations() []operation {
	return []operation{{
		name: "release command", prepare: deployOne,
		request: func(w *cluster) { w.migrate("two", "3s") }, want: allTrafficTo("two", 1, 2).after("ok"),
	}, deferredReleaseOperation()}
}

// releaseFailureOperations get their faults only in the slow tier.
func releaseFailureOperations() []operation {
	return []operation{
		{
			name: "release command that fails", prepare: func(w *cluster) { w.deployFirst(withExclusiveHandover) },
			request: func(w *cluster) { w.migrate("two", "1s error") }, want: failedKeeping("one", 2).after("error"),
		},
		{
			name: "release command aborted", prepare: deployOne,
			request: func(w *cluster) {
				w.migrate("two", "50m")
				w.awaitReleaseCommands(1)
				abort(w)
			}, want: allTrafficTo("one", 1, 2).after("stopped"),
		},
	}
}

// TestReleaseCommand interferes with a release command of five minutes, which has just started on host.
func TestReleaseCommand(t *testing.T) {
	wait := func(d time.Duration) { time.Sleep(d); synctest.Wait() }
	two, failed := allTrafficTo("two", 1, 2).after("ok"), failedKeeping("one", 2)
	remove := func(w *cluster) { w.editDesired(func(d *service.Desired) { *d = d.Delete(service.Author{}) }) }
	for title, tc := range map[string]struct {
		release, command string // by default, "two" and "5m"
		interfere        func(w *cluster, host string)
		unserved         bool
		want             expected
	}{
		"nothing": {interfere: func(*cluster, string) {}, want: two},
		"timeout": {command: "2h", interfere: func(*cluster, string) {}, want: failed.after("timed out")},
		"leader and host restart": {want: two, interfere: func(w *cluster, host string) {
			w.current.process.Crash()
			w.hosts.Crash(host)
			wait(5 * time.Second)
			w.restartIfCrashed()
			wait(5 * time.Second)
			w.hosts.Connect(host)
		}},
		"the serving revision is repaired and scaled meanwhile": {want: allTrafficTo("two", 2, 2).after("ok"), interfere: func(w *cluster, _ string) {
			w.applyCommand(func(d service.Desired, _ service.Catalog, _ []service.Revision, _ []saga.Record) (service.Desired, error) {
				return d.Scale(2, service.Author{})
			})
			if wait(time.Minute); len(w.hosts.Running()) != 2 {
				w.must("scaling", "it waits for the release command")
			}
		}},
		"pause": {want: two, interfere: func(w *cluster, _ string) {
			w.editDesired(func(d *service.Desired) { d.Paused = true })
			if wait(time.Second); !slices.ContainsFunc(w.snapshot().sagas, func(r saga.Record) bool { return r.PauseReason != "" }) {
				w.must("pausing", "it is not recorded")
			}
			w.editDesired(func(d *service.Desired) { d.Paused = false })
		}},
		"a newer deploy waits": {
			interfere: func(w *cluster, _ string) { w.migrate("three", "1s") }, want: allTrafficTo("three", 1, 3).after("ok, ok"),
		},
		"a newer deploy without a release command waits": {
			interfere: func(w *cluster, _ string) { w.migrate("three", "") }, want: allTrafficTo("three", 1, 3).after("ok"),
		},
		"abort after a rollback": {want: allTrafficTo("one", 1, 2).after("stopped"), interfere: func(w *cluster, _ string) {
			rollback(w)
			wait(time.Minute)
			abort(w)
		}},
		"abort and deploy while the host is unreachable": {
			unserved: true, want: allTrafficTo("three", 1, 3).after("stopped, ok"),
			interfere: func(w *cluster, host string) {
				w.hosts.Disconnect(host)
				abort(w)
				wait(time.Minute)
				w.migrate("three", "1s")
				if wait(time.Minute); w.current.NeedsOperator(name) == "" {
					w.must("waiting for the host", "no problem is reported")
				}
				w.hosts.Connect(host)
			},
		},
		"delete and create while the host is unreachable": {
			unserved: true, want: allTrafficTo("three", 1, 1).after("stopped, ok"),
			interfere: func(w *cluster, host string) {
				w.hosts.Disconnect(host)
				remove(w)
				wait(2 * time.Minute)
				w.editDesired(func(d *service.Desired) {
					*d = service.Desired{Service: name, Instances: 1}
					d.Template.Command, d.Template.ReleaseCommand = []string{"three"}, []string{"migrate", "1s"}
				})
				wait(time.Minute)
				w.hosts.Connect(host)
			},
		},
		"reboot": {unserved: true, want: failed.after("the machine restarted"), interfere: func(w *cluster, host string) {
			w.hosts.PowerOff(host)
			wait(time.Minute)
			w.hosts.Connect(host)
		}},
		"the host loses its disk": {interfere: func(w *cluster, host string) { w.hosts.ForgetTasks(host) }, want: failed.after("lost")},
		"retired host": {unserved: true, want: failed.after("the machine restarted"), interfere: func(w *cluster, host string) {
			if _, err := w.current.AdmitHost(w.t.Context(), fleet.Host{Name: host}, w.current.Epoch()); err != nil {
				w.t.Fatal(err)
			}
			w.hosts.PowerOff(host)
			wait(time.Minute)
			if err := w.current.RetireHost(w.t.Context(), host); err != nil {
				w.t.Fatal(err)
			}
		}},
		"retry after a failure": {command: "1s error", want: failedKeeping("one", 3).after("error, error"), interfere: func(w *cluster, _ string) {
			if wait(time.Minute); len(w.hosts.TaskRuns()) != 1 { // a command that repeats forever would slow every later check
				w.t.Fatalf("the release command ran %d times", len(w.hosts.TaskRuns()))
			}
			err := w.tryCommand(func(d service.Desired, c service.Catalog, revs []service.Revision, _ []saga.Record) (service.Desired, error) {
				_, err := service.ChooseRollback(d, c, revs, "hello-00002")
				return d, err
			})
			if err == nil {
				w.t.Error("a rollback can start a revision whose release command failed")
			}
			retryDeploy(w)
		}},
		"retry after a success": {release: "unready", command: "1s", want: failedKeeping("one", 3).after("ok"), interfere: func(w *cluster, _ string) {
			wait(3 * time.Minute)
			retryDeploy(w)
			wait(3 * time.Minute)
		}},
		"rollback and restart": {command: "1s", want: allTrafficTo("two", 1, 3).after("ok"), interfere: func(w *cluster, _ string) {
			wait(time.Minute)
			w.migrate("three", "")
			wait(time.Minute)
			rollback(w)
			wait(time.Minute)
			restart(w)
		}},
	} {
		t.Run(title, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				o := operation{name: title, unserved: tc.unserved}
				w := newCluster(t, inMemory(t), crashpoints.New(nil), o)
				defer w.close()
				deployOne(w)
				w.watch(o)
				w.migrate(cmp.Or(tc.release, "two"), cmp.Or(tc.command, "5m"))
				w.awaitReleaseCommands(1)
				tc.interfere(w, w.hosts.TaskRuns()[0].Host)
				w.wantStable(testCase{op: o}, "at the end", tc.want)
			})
		})
	}
}

// The superseded deploy's cleanup waits for a stalled host, and the result arrives meanwhile.
func TestReleaseCommand_ResultSurvivesASlowCleanup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCluster(t, inMemory(t), crashpoints.New(nil), operation{})
		defer w.close()
		w.deployFirst(func(d *service.Desired) { d.Instances = 2 })
		w.migrate("two", "3s")
		w.awaitReleaseCommands(1)
		rev := w.snapshot().revisions["hello-00002"]
		other := slices.IndexFunc(rev.Slots, func(s service.Slot) bool { return s.Host != rev.Release.Slot.Host })
		w.hosts.Stall(rev.Slots[other].Host)
		w.migrate("three", "1s")
		time.Sleep(time.Minute)
		w.hosts.Connect(rev.Slots[other].Host)
		time.Sleep(time.Minute)
		if got := w.snapshot().revisions[rev.Name].Release.State; got != service.ReleaseSucceeded {
			t.Errorf("the release command's state is %q", got)
		}
	})
}

// Hosts report a release command among their tasks, but no run has its slot.
func TestReleaseCommand_IsNotStoppedAsAStrayTask(t *testing.T) {
	runJobScenario(t, jobScenario{"release command", job.Spec{}, func(c *jobCluster) {
		rev := service.Revision{Service: name, Name: "hello-00001", UID: "uid"}
		rev.Release = new(service.Snapshot).NewReleaseRun(rev, service.Slot{Host: "h1"})
		slot, stopped := rev.Release.Slot.ID, func() { c.t.Error("the job controller stopped it") }
		c.locked(func() {
			c.workers[slot] = &jobWorker{host: "h1", assignment: rev.ReleaseAssignment(), busy: true, stop: stopped}
		})
		time.Sleep(time.Minute)
		c.locked(func() { delete(c.workers, slot) })
	}}, nil)
}
