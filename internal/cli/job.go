package cli

import (
	"cmp"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type jobCmd struct {
	Deploy  jobDeployCmd  `cmd:"" help:"Create or update a job. Existing runs are not affected."`
	Run     jobRunCmd     `cmd:"" help:"Run a job; exit 1 unless the run succeeds."`
	Runs    jobRunsCmd    `cmd:"" help:"List a job's runs, newest first."`
	Cancel  jobCancelCmd  `cmd:"" help:"Cancel a run, or all unfinished runs of a job."`
	Suspend jobSuspendCmd `cmd:"" help:"Stop a job's schedule from creating runs."`
	Resume  jobResumeCmd  `cmd:"" help:"Resume a suspended schedule, and the runs that a restore suspended."`
}

type jobName struct {
	Name string `arg:"" noun:"job" help:"Name of the job."`
}

type jobSuspendCmd struct{ jobName }

func (cmd *jobSuspendCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.SuspendJobRequest{Job: cmd.Name, Suspend: true}
	return callAndPrint(c, cl.jobs.SuspendJob, req, func(*fairleadv1.SuspendJobResponse) {
		c.out.line("schedule of %s suspended; unfinished runs continue. To resume: fairlead job resume %s", cmd.Name, cmd.Name)
	})
}

type jobResumeCmd struct{ jobName }

func (cmd *jobResumeCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.jobs.SuspendJob, &fairleadv1.SuspendJobRequest{Job: cmd.Name}, func(m *fairleadv1.SuspendJobResponse) {
		if m.GetJob().GetSpec().GetSchedule().GetCron() == "" {
			c.out.line("runs of %s resumed", cmd.Name)
			return
		}
		c.out.line("schedule of %s resumed; next run: %s", cmd.Name, nextRunText(m.GetJob()))
	})
}

type jobCancelCmd struct {
	Name   string   `arg:"" name:"job|run" noun:"job" help:"Name of a run, or of a job to cancel all of its unfinished runs."`
	Wait   waitFlag `xor:"wait" help:"Wait for the tasks to stop, as by default. A duration after the flag limits the wait."`
	NoWait bool     `xor:"wait" help:"Return without waiting for the tasks to stop."`
}

func (cmd *jobCancelCmd) Run(c *invocation, cl *client) error {
	resp, err := cl.jobs.CancelRun(c.ctx, &fairleadv1.CancelRunRequest{Run: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	var lines []string
	for _, name := range resp.GetRuns() {
		if cmd.NoWait {
			lines = append(lines, name+" is being cancelled")
			continue
		}
		run, err := c.awaitRun(cl, name, cmd.Wait.limit, func(*fairleadv1.Run) {})
		if err != nil {
			return err
		}
		lines = append(lines, runSummary(run))
	}
	return printMessage(c.out, resp, func(*fairleadv1.CancelRunResponse) {
		c.out.line("%s", strings.Join(lines, "\n"))
	})
}

// deleteJob cancels a job's runs, and deletes the job with its history.
func (cmd *deleteCmd) deleteJob(c *invocation, cl *client) error {
	current, _ := c.findJob(cl, cmd.Name) // only for the note
	resp, err := cl.jobs.DeleteJob(c.ctx, &fairleadv1.DeleteJobRequest{Job: cmd.Name})
	if err != nil {
		return apiError(err)
	}
	defer noteKeptVolumes(c, current.GetSpec().GetTemplate())
	outcome := "is being deleted"
	if !cmd.NoWait {
		outcome = "deleted"
		err = c.awaitDeletion(cmd.Wait, cmd.Name, c.workloadGone(cl, cmd.Name))
	}
	if err != nil {
		return err
	}
	return printMessage(c.out, resp, func(*fairleadv1.DeleteJobResponse) { c.out.line("%s %s", cmd.Name, outcome) })
}

// findJob returns the named job, or nil if there is none.
func (inv *invocation) findJob(cl *client, name string) (*fairleadv1.Job, error) {
	resp, err := cl.jobs.GetJob(inv.ctx, &fairleadv1.GetJobRequest{Job: name})
	return resp.GetJob(), ignoreNotFound(err)
}

// nextRunText returns the job's next scheduled time, or why it has none.
func nextRunText(job *fairleadv1.Job) string {
	if job.GetSpec().GetSchedule().GetSuspended() {
		return "suspended"
	}
	return orDash(cmp.Or(nextRunTimes(job)...))
}

// nextRunTimes formats the job's next scheduled times in the schedule's time zone.
func nextRunTimes(job *fairleadv1.Job) (times []string) {
	for _, t := range job.GetNextRunTimes() {
		times = append(times, scheduledTimeText(t.AsTime(), job.GetSpec().GetSchedule()))
	}
	return times
}

func scheduledTimeText(t time.Time, schedule *fairleadv1.JobSchedule) string {
	if zone, err := time.LoadLocation(schedule.GetTimeZone()); err == nil { // otherwise t stays in UTC
		t = t.In(zone)
	}
	return t.Format("2006-01-02 15:04:05 MST")
}
