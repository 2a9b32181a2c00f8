package crashpoints_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

const jobParallelism = 2

// jobScenario exercises a job named "j", and checks the outcome.
type jobScenario struct {
	name string
	spec job.Spec
	run  func(c *jobCluster)
}

func jobOperations() (ops []operation) {
	for _, s := range jobScenarios() {
		ops = append(ops, operation{name: "job " + s.name, job: &s})
	}
	return ops
}

func jobScenarios() []jobScenario {
	scenarios := []jobScenario{
		{"retries", job.Spec{Tasks: 3, MaxRetries: 1}, func(c *jobCluster) {
			c.task = func(_ workload.Assignment, a workload.TaskAttempt) (time.Duration, string) {
				if a.Index > a.Attempt {
					return taskTime(a), "exit status 1"
				}
				return taskTime(a), ""
			}
			r := c.await(c.start("a", 0), job.Failed, "0/0 1/0 1/1 2/0 2/1")
			if p := r.Progress; p.Succeeded != 2 || p.Failed != 1 || len(p.Tasks) != 1 || p.Tasks[0].Index != 2 {
				c.t.Errorf("progress = %+v, want task 2 to have failed", p)
			}
		}},
		{"overlap", job.Spec{Tasks: 2, QueueMode: job.PerRunQueue}, func(c *jobCluster) {
			first, second := c.start("a", 1), c.start("b", 3)
			c.await(first, job.Succeeded, "0/0")
			c.await(second, job.Succeeded, "0/0 1/0 2/0")
		}},
		{"missing program", job.Spec{Template: workload.Template{Command: []string{"missing"}}}, func(c *jobCluster) {
			if r := c.await(c.start("a", 0), job.Failed, ""); r.Cause.Reason != "CannotStart" {
				c.t.Errorf("cause = %v", r.Cause)
			}
		}},
		{"volume taken", job.Spec{MaxRetries: 1, Template: workload.Template{
			Command: []string{"run"}, Container: workload.Container{Image: "job"}, Volumes: []workload.VolumeMount{{Name: "alias", Path: "/data", Shared: true}},
		}}, func(c *jobCluster) {
			c.task = func(workload.Assignment, workload.TaskAttempt) (time.Duration, string) { return time.Hour, "" }
			c.locked(func() { c.refusal = fleet.ExitVolumeTaken })
			if r := c.await(c.start("a", 0), job.Failed, "any"); r.Cause.Reason != "VolumeInUse" {
				c.t.Errorf("cause = %v", r.Cause)
			}
		}},
		{"lost host", job.Spec{Tasks: 2, MaxRetries: 1}, func(c *jobCluster) {
			run := c.startBoth()
			c.loseHost("h2")
			c.awaitOneRestart(run, 1) // the attempt counts
			if r := c.await(run, job.Succeeded, "any"); len(r.Conditions) != 1 || r.Conditions[0].Reason != "HostLost" {
				c.t.Errorf("conditions = %v, want HostLost", r.Conditions)
			}
		}},
		{"drained host", job.Spec{Tasks: 2}, func(c *jobCluster) {
			run := c.startBoth()
			c.locked(func() { c.draining["h2"] = true })
			c.awaitOneRestart(run, 0) // the attempt is refunded
		}},
		{"schedule", job.Spec{HistoryLimit: 1, Schedule: job.Schedule{Cron: "*/3 * * * *", Overlap: job.OverlapWait, CatchUp: job.CatchUpAll}}, func(c *jobCluster) {
			time.Sleep(9*time.Minute + 2*crashpoints.InjectedDelay + 30*time.Second) // the fourth run is not due yet
			c.locked(func() {
				for _, minute := range []int{3, 6, 9} {
					if run := fmt.Sprintf("j-20000101t00%02d00", minute); len(c.started[run]) != 1 || len(c.started) != 3 {
						c.t.Errorf("started %v, want one task in %s and two other runs", c.started, run)
					}
				}
			})
			c.until("history", func(jobs *jobcontroller.Controller) error {
				if runs, err := jobs.ListRuns(c.ctx, "j"); len(runs) != 1 {
					return fmt.Errorf("%d runs, %v", len(runs), err)
				}
				return nil
			})
		}},
		{"delete", job.Spec{Tasks: 2}, func(c *jobCluster) {
			c.startBoth()
			c.start("b", 0) // the final check deletes the job
		}},
	}
	for _, mode := range []job.QueueMode{job.SharedQueue, job.PerRunQueue} {
		// A run is cancelled before it could retry a publish that seemed to fail. None of its tasks may
		// reach the next run.
		scenarios = append(scenarios, jobScenario{"settlement " + string(mode), job.Spec{Tasks: 5, QueueMode: mode}, func(c *jobCluster) {
			c.task = func(a workload.Assignment, attempt workload.TaskAttempt) (time.Duration, string) {
				if a.Tasks.Count == 5 {
					return time.Hour, ""
				}
				return taskTime(attempt), ""
			}
			first := c.start("a", 0)
			time.Sleep(500 * time.Millisecond)
			c.until("cancel", func(jobs *jobcontroller.Controller) error {
				_, err := jobs.Cancel(c.ctx, first, service.Author{})
				return err
			})
			c.await(c.start("b", 2), job.Succeeded, "0/0 1/0")
			c.await(first, job.Cancelled, "any")
		}})
	}
	return scenarios
}

// taskTime differs between tasks, so that their results are committed in a predictable order.
func taskTime(a workload.TaskAttempt) time.Duration {
	return 2*time.Second + time.Duration(a.Index)*330*time.Millisecond
}

// start creates a run. A positive tasks overrides the job's count.
func (c *jobCluster) start(requestID string, tasks int) (name string) {
	c.until("run", func(jobs *jobcontroller.Controller) error {
		r, err := jobs.Run(c.ctx, "j", jobcontroller.RunRequest{ID: requestID, Overrides: job.Overrides{Tasks: tasks}})
		name = r.Name
		return err
	})
	return name
}

// startBoth creates a run of two long tasks, and waits until each host runs one.
func (c *jobCluster) startBoth() string {
	c.task = func(workload.Assignment, workload.TaskAttempt) (time.Duration, string) { return 4 * time.Minute, "" }
	run := c.start("a", 0)
	c.until("both tasks", func(*jobcontroller.Controller) (err error) {
		if states := c.hostStates(); len(states[0].Tasks)+len(states[1].Tasks) < 2 {
			err = errors.New("they have not started")
		}
		return err
	})
	return run
}

// awaitOneRestart waits for a run of two tasks to succeed after one of them started again as attempt.
func (c *jobCluster) awaitOneRestart(run string, attempt int) {
	c.await(run, job.Succeeded, "any")
	c.locked(func() {
		got := strings.Join(c.started[run], " ")
		if got != fmt.Sprintf("0/0 0/%d 1/0", attempt) && got != fmt.Sprintf("0/0 1/0 1/%d", attempt) {
			c.t.Errorf("started %s, want one task to run again as attempt %d", got, attempt)
		}
	})
}

// await waits for a run to finish, and checks its result and, unless it is "any", the attempts that started.
func (c *jobCluster) await(name string, result job.Result, started string) (r jobcontroller.RunStatus) {
	c.t.Helper()
	c.until("finish "+name, func(jobs *jobcontroller.Controller) (err error) {
		time.Sleep(time.Second)
		if r, err = jobs.GetRun(c.ctx, name); err == nil && r.Phase != job.Finished {
			err = fmt.Errorf("it is %s: %+v %v", r.Phase, r.Progress, r.Conditions)
		}
		return err
	})
	c.locked(func() {
		if got := strings.Join(c.started[name], " "); r.Result != result || got != started && started != "any" {
			c.t.Errorf("%s %s after starting %q, want %s after %q", name, r.Result, got, result, started)
		}
		if accepted := slices.Sorted(slices.Values(c.accepted[name])); len(slices.Compact(accepted)) != len(c.accepted[name]) || len(accepted) > r.Progress.Succeeded {
			c.t.Errorf("%s counts %d successes, but these were acknowledged: %v", name, r.Progress.Succeeded, c.accepted[name])
		}
	})
	return r
}

// requireOnly fails if the store has a record that is not of these kinds.
func (c *jobCluster) requireOnly(kinds ...string) {
	c.t.Helper()
	docs, _, _ := c.store.List(c.ctx, store.Query{})
	for _, d := range docs {
		if d.Kind != leader.Kind.Name && !slices.Contains(kinds, d.Kind) || d.Kind == taskqueue.Kind && d.Name != job.SharedQueueName("j") {
			c.t.Errorf("%s is left over", d.Key)
		}
	}
}

// runJobScenario runs a scenario with the planned faults, deletes the job, and checks that nothing is
// left.
func runJobScenario(t *testing.T, s jobScenario, plan crashpoints.Plan) (res result) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		c := &jobCluster{
			t: t, ctx: ctx, store: inMemory(t), lost: map[string]bool{}, draining: map[string]bool{},
			workers: map[string]*jobWorker{}, started: map[string][]string{}, accepted: map[string][]int{},
			task: func(_ workload.Assignment, a workload.TaskAttempt) (time.Duration, string) { return taskTime(a), "" },
		}
		injector := crashpoints.New(plan)
		defer c.goroutines.Wait()
		defer injector.Close()
		defer cancel()
		s.spec.Parallelism, s.spec.Template.Kind = jobParallelism, workload.JobWorkload
		s.spec.Template.Command = append(slices.Clip(s.spec.Template.Command), "task")
		var tx records.Tx
		records.Put(&tx, job.KindJob, "j", 0, job.Job{Name: "j"}.WithSpec(s.spec, service.Author{At: time.Now()}))
		if err := tx.Commit(ctx, c.store); err != nil {
			t.Fatal(err)
		}
		c.goroutines.Go(func() { c.runControl(injector) })
		synctest.Wait()
		injector.Start()

		s.run(c)
		if s.name != "delete" {
			c.requireOnly(job.KindJob.Name, job.KindStatus.Name, job.KindRun.Name, taskqueue.Kind)
		}
		c.until("delete", func(jobs *jobcontroller.Controller) error {
			err := jobs.Delete(ctx, "j", service.Author{})
			if errors.Is(err, errcode.NotFound) {
				return nil
			}
			return errors.Join(err, errors.New("the job still exists"))
		})
		time.Sleep(2 * crashpoints.InjectedDelay)
		c.requireOnly()
		c.locked(func() {
			for slot := range c.workers {
				t.Errorf("worker %s is left over", slot)
			}
		})
		res = result{seen: injector.RecordedCalls(), hit: len(injector.InjectedFaults())}
	})
	return res
}

func TestJobs_WithoutFaults(t *testing.T) {
	for _, s := range jobScenarios() {
		t.Run(s.name, func(t *testing.T) { runJobScenario(t, s, nil) })
	}
}

// A run whose task ended during an outage must be neither replaced nor a reason to skip the next.
func TestJobs_RunThatEndedDuringAnOutageDoesNotOverlap(t *testing.T) {
	for _, overlap := range []job.OverlapPolicy{job.OverlapSkip, job.OverlapReplace} {
		runJobScenario(t, jobScenario{spec: job.Spec{Schedule: job.Schedule{Cron: "@hourly", Overlap: overlap}}, run: func(c *jobCluster) {
			time.Sleep(time.Hour + time.Second)
			c.locked(func() {
				c.downtime = 70 * time.Minute
				c.crash()
			})
			time.Sleep(71 * time.Minute)
			c.await("j-20000101t010000", job.Succeeded, "0/0")
			c.await("j-20000101t020000", job.Succeeded, "0/0")
		}}, nil)
	}
}

// The job was deployed, and ran once, while the clock was 11 days ahead.
func TestJobs_ScheduleContinuesAfterClockIsCorrected(t *testing.T) {
	spec := job.Spec{Schedule: job.Schedule{Cron: "@hourly"}}
	runJobScenario(t, jobScenario{spec: spec, run: func(c *jobCluster) {
		ahead := time.Now().Add(11 * 24 * time.Hour)
		j, version, _, err := records.Get(c.ctx, c.store, job.KindJob, "j")
		j.ScheduleSince = ahead.Add(-time.Minute)
		var tx records.Tx
		records.Put(&tx, job.KindJob, "j", version, j)
		records.Put(&tx, job.KindStatus, "j", 0, job.Status{Handled: []job.Period{{From: ahead, To: ahead}}})
		if err := errors.Join(err, tx.Commit(c.ctx, c.store)); err != nil {
			c.t.Fatal(err)
		}
		time.Sleep(2*time.Hour + time.Minute)
		c.await("j-20000101t010000", job.Succeeded, "0/0")
		c.await("j-20000101t020000", job.Succeeded, "0/0")
	}}, nil)
}
