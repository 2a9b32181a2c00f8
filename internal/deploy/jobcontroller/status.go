package jobcontroller

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// JobStatus describes a job.
type JobStatus struct {
	job.Job
	NextTimes      []time.Time
	LatestRun      *RunStatus // nil if there is none; it lists no tasks
	UnfinishedRuns int
	Conditions     alert.List
}

// RunStatus describes a run. Its Progress is current.
type RunStatus struct {
	job.Run
	Conditions alert.List
}

func (t *term) findJob(name string) (*snapshot, error) {
	s := t.index.get(name)
	if err := s.check(); err != nil {
		return nil, err
	}
	if !s.job.Exists() {
		return nil, errcode.New(errcode.NotFound, "to list jobs, run: fairlead get jobs", "job %q not found", name)
	}
	return s, nil
}

// findRuns returns the run with the given name or, if a job has that name, all of its runs.
func (t *term) findRuns(name string) (*snapshot, []runDoc, error) {
	if !job.IsRunName(name) {
		s, err := t.findJob(name)
		if err != nil {
			return nil, nil, err
		}
		return s, s.runs, nil
	}
	s, hint := t.index.get(job.JobOf(name)), "to list jobs, run: fairlead get jobs"
	if r := s.run(name); r.Exists() {
		return s, []runDoc{r}, nil
	} else if s.job.Exists() {
		hint = "to list the runs that are still in the history, run: fairlead job runs " + s.name
	}
	return nil, nil, errcode.New(errcode.NotFound, hint, "no job or run is named %q", name)
}

// GetJob returns a job, or an errcode.NotFound error.
func (c *Controller) GetJob(ctx context.Context, name string) (JobStatus, error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return JobStatus{}, err
	}
	s, err := t.findJob(name)
	if err != nil {
		return JobStatus{}, err
	}
	status := t.jobStatus(ctx, s)
	err = t.Placer.Place(ctx, func(cs *service.ClusterState) error {
		status.Conditions = slices.Concat(status.Conditions, cs.Failures.Alerts(name).Notes())
		return nil
	})
	return status, err
}

// ListJobs returns all jobs, sorted by name.
func (c *Controller) ListJobs(ctx context.Context) (jobs []JobStatus, err error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return nil, err
	}
	for _, s := range t.index.all() {
		jobs = append(jobs, t.jobStatus(ctx, s))
	}
	return jobs, nil
}

// GetRun returns the run with the given name or, if a job has that name, its newest run.
func (c *Controller) GetRun(ctx context.Context, name string) (RunStatus, error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return RunStatus{}, err
	}
	s, runs, err := t.findRuns(name)
	if err != nil {
		return RunStatus{}, err
	}
	if len(runs) == 0 {
		return RunStatus{}, errcode.New(errcode.NotFound, "to start it, run: fairlead job run "+name, "job %s has not run yet", name)
	}
	return t.runStatus(ctx, s, runs[len(runs)-1].Value, maxListedTasks), nil
}

// ListRuns returns a job's runs without their tasks, newest first.
func (c *Controller) ListRuns(ctx context.Context, name string) (runs []RunStatus, err error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return nil, err
	}
	s, err := t.findJob(name)
	if err != nil {
		return nil, err
	}
	for _, r := range slices.Backward(s.runs) {
		runs = append(runs, t.runStatus(ctx, s, r.Value, 0))
	}
	return runs, nil
}

func (t *term) jobStatus(ctx context.Context, s *snapshot) JobStatus {
	out := JobStatus{Job: s.job.Value, UnfinishedRuns: len(s.unfinished()), Conditions: slices.Clone(t.conditionsOf(s.name))}
	out.Name = s.name                                                    // even if the record is unreadable
	_, out.NextTimes, _ = out.ScheduledTimes(s.status.Value, time.Now()) // an error is among the conditions
	if len(s.runs) > 0 {
		out.LatestRun = new(t.runStatus(ctx, s, s.runs[len(s.runs)-1].Value, 0))
	}
	if out.Deployment.Stage != job.InEffect {
		out.Conditions = append(out.Conditions, out.Condition())
	}
	switch schedule := out.Spec.Schedule; {
	case out.SuspendedByRestore:
		out.Conditions = append(out.Conditions, scheduleRestoredAlert(s.name).Note())
	case schedule.Suspended:
		out.Conditions.Add("ScheduleSuspended", "The schedule is suspended. To resume it, run `fairlead job resume {job}`.", s.name)
	case len(clockAlerts(s)) > 0:
		out.Conditions = append(out.Conditions, clockAlerts(s).Notes()...)
	case schedule.Cron != "" && s.status.Value.Skipped.Reason != "":
		out.Conditions = append(out.Conditions, s.status.Value.Skipped)
	}
	return out
}

func (t *term) runStatus(ctx context.Context, s *snapshot, r job.Run, maxTasks int) RunStatus {
	var conditions alert.List
	if r.Phase == job.Running || r.Phase == job.Stopping {
		progress, _, err := t.scan(ctx, r, maxTasks)
		// If the run has been settled meanwhile, only its record has the counts.
		if current := t.index.get(r.Job).run(r.Name).Value; current.Phase == job.Settling || current.Phase == job.Finished {
			r = current
		} else if r.Progress = progress; err != nil {
			conditions.Add("QueueUnreadable", "The task counts are unknown: {error}", err)
		}
	}
	r.Progress.Tasks = r.Progress.Tasks[:min(len(r.Progress.Tasks), maxTasks)]
	if r.Cause.Reason != "" {
		conditions = append(conditions, r.Cause)
	}
	if r.Suspended {
		conditions = append(conditions, runSuspendedAlert(r).Note())
	}
	if lost := r.Workers.LostHosts; len(lost) > 0 {
		conditions.Add("HostLost", "Hosts were lost during the run: {hosts}. Their tasks may keep running until they reconnect.", lost)
	}
	if earlier := slices.DeleteFunc(s.unfinished(), func(o job.Run) bool { return !r.WaitsFor(o) }); r.Phase == job.Pending && len(earlier) > 0 {
		conditions = append(conditions, alert.New("WaitingForEarlierRun", "Waiting for run {run} to finish.", earlier[0].Name).
			AppendIf(r.ScheduledFor.IsZero(), " To let runs overlap, deploy the job with --queue per-run."))
	}
	if r.Phase != job.Finished {
		conditions = append(conditions, t.conditionsOf(r.UID)...)
	}
	return RunStatus{Run: r, Conditions: conditions}
}

func scheduleRestoredAlert(name string) condition.Alert {
	return condition.ScheduleRestored.Raise("The schedule of job {job} was suspended by a restore from a backup. To resume it without "+
		"repeating past times, run `fairlead job resume {job}`. To leave it suspended, run `fairlead job suspend {job}`.", name)
}

func runSuspendedAlert(r job.Run) condition.Alert {
	return condition.RunSuspended.Raise("Run {run} was suspended by a restore, because its tasks may have run since the backup. "+
		"If they have, run `fairlead job cancel {run}`. Otherwise run `fairlead job resume {job}`.", r.Name, r.Job)
}

// clockAlerts reports a schedule that skips its times because it has handled them already.
func clockAlerts(s *snapshot) (alerts condition.Alerts) {
	now, schedule := time.Now(), s.job.Value.Spec.Schedule
	if until := s.status.Value.HandledUntil(now); schedule.Cron != "" && !schedule.Suspended && until.Sub(now) > job.LateAfter {
		alerts.Raise(condition.ScheduleAheadOfClock, "Job {job} has already run for its scheduled times until {until}, so the control plane's clock "+
			"is behind or was ahead. Check it. Until then, start runs with `fairlead job run {job}`.", s.name, until)
	}
	return alerts
}

// orphanAlerts reports the runs that the restored store lacks.
func (t *term) orphanAlerts() (alerts condition.Alerts) {
	for _, value := range t.orphans.Range {
		if r := value.(orphanedRun); time.Since(r.lastSeen) < orphanAlertPeriod {
			alerts.Raise(condition.OrphanedRun, "Run {run} of job {job} was created after the restored backup, so it is not in the store. Its running "+
				"tasks may finish, but no others start. If needed, deploy and run the job again.", r.name, r.job)
		}
	}
	slices.SortFunc(alerts, func(a, b condition.Alert) int { return cmp.Compare(a.Message, b.Message) })
	return alerts
}

// Alerts reports the jobs that cannot be reconciled, the scheduled jobs whose latest run failed, and
// the work that a restore or a wrong clock holds back.
func (c *Controller) Alerts() (alerts condition.Alerts) {
	if t := c.term.Load(); t != nil {
		alerts = t.orphanAlerts()
	}
	for _, s := range c.snapshots() {
		if alerts = append(alerts, clockAlerts(s)...); s.job.Value.SuspendedByRestore {
			alerts = append(alerts, scheduleRestoredAlert(s.name))
		}
		for _, r := range s.runs {
			if r.Value.Suspended {
				alerts = append(alerts, runSuspendedAlert(r.Value))
			}
		}
		if err := s.check(); err != nil {
			alerts.Raise(condition.JobUnreadable, "Job {job} starts no runs until its record is repaired: {error}", s.name, err)
		}
		if r := s.latestWith(job.Succeeded, job.Failed); r.Result == job.Failed && s.job.Value.Spec.Schedule.Cron != "" {
			failed := condition.ScheduledJobFailed.Raise("The latest run of job {job} failed. For details, run `fairlead status {run}`.", s.name, r.Name)
			failed.Since = r.FinishedAt
			alerts = append(alerts, failed)
		}
	}
	return alerts
}
