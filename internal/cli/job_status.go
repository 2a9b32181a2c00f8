package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
)

func listJobs(c *invocation, cl *client) error { return listJobsOf(c, cl, "") }

// listJobsOf lists the jobs of an application, or all if it is empty.
func listJobsOf(c *invocation, cl *client, application string) error {
	resp, err := cl.jobs.ListJobs(c.ctx, &fairleadv1.ListJobsRequest{})
	if err != nil {
		return apiError(err)
	}
	resp.Jobs = slices.DeleteFunc(resp.Jobs, func(j *fairleadv1.Job) bool {
		return application != "" && j.GetSpec().GetTemplate().GetApplication() != application
	})
	for _, job := range resp.GetJobs() {
		redactJob(job)
	}
	return printMessage(c.out, resp, func(m *fairleadv1.ListJobsResponse) {
		ifEmpty := "No jobs found. Create one with `fairlead job deploy NAME -- COMMAND`."
		printList(c.out, "JOB TASKS SCHEDULE NEXT LATEST STATE", ifEmpty, m.GetJobs(), func(job *fairleadv1.Job) []string {
			state := runStateText(job.GetLatestRun())
			if job.GetDeleting() {
				state = "deleting"
			}
			return []string{
				job.GetName(), fmt.Sprint(max(job.GetSpec().GetTasks(), 1)), orDash(job.GetSpec().GetSchedule().GetCron()),
				nextRunText(job), orDash(job.GetLatestRun().GetName()), state,
			}
		})
	})
}

type jobRunsCmd struct{ jobName }

func (cmd *jobRunsCmd) Run(c *invocation, cl *client) error {
	return callAndPrint(c, cl.jobs.ListRuns, &fairleadv1.ListRunsRequest{Job: cmd.Name}, func(m *fairleadv1.ListRunsResponse) {
		ifEmpty := "No runs found. Start one with `fairlead job run " + cmd.Name + "`."
		printList(c.out, "RUN STATE SUCCEEDED FAILED CREATED DURATION BY", ifEmpty, m.GetRuns(), func(run *fairleadv1.Run) []string {
			return []string{
				run.GetName(), runStateText(run), fmt.Sprintf("%d/%d", run.GetCounts().GetSucceeded(), totalTasks(run)),
				fmt.Sprint(run.GetCounts().GetFailed()), formatTime(run.GetCreatedAt()), orDash(runDurationText(run)),
				cmp.Or(run.GetCreatedBy(), "schedule"),
			}
		})
	})
}

// showJobOrRun prints the status of the named job or run.
func showJobOrRun(c *invocation, cl *client, name string) error {
	// The run comes first because its name may be too long for a job.
	resp, err := cl.jobs.GetRun(c.ctx, &fairleadv1.GetRunRequest{Run: name})
	if err = apiError(err); err == nil && resp.GetRun().GetName() == name {
		redactEnv(resp.GetRun().GetSpec().GetTemplate())
		return printMessage(c.out, resp.GetRun(), withPrinter(c.out, printRun))
	}
	job, jobErr := c.findJob(cl, name)
	if job == nil {
		return cmp.Or[error](err, jobErr, errcode.New(errcode.NotFound, "run `fairlead get jobs`", "job %s does not exist", name))
	}
	return showJob(c, cl, job)
}

// showJob prints a job's status, including the tasks of its latest run.
func showJob(inv *invocation, cl *client, job *fairleadv1.Job) error {
	if latest := job.GetLatestRun(); latest != nil {
		resp, err := cl.jobs.GetRun(inv.ctx, &fairleadv1.GetRunRequest{Run: latest.GetName()})
		if err = apiError(err); err == nil {
			job.LatestRun = resp.GetRun()
		} else if !errors.Is(err, errcode.NotFound) { // it may just have left the history
			return err
		}
	}
	redactJob(job)
	redactEnv(job.GetLatestRun().GetSpec().GetTemplate())
	return printMessage(inv.out, job, withPrinter(inv.out, printJob))
}

func printJob(p *printer, job *fairleadv1.Job) {
	p.field("job", job.GetName())
	p.field("generation", generationText(job))
	if job.GetDeleting() {
		p.field("deleting", "in progress")
	}
	if s := workloadpb.JobSpecFromProto(job.GetSpec()).WithDefaults().Schedule; s.Cron != "" {
		p.field("schedule", fmt.Sprintf("%s in %s; overlap: %s, catch-up: %s", s.Cron, s.TimeZone, s.Overlap, s.CatchUp))
		label := "next runs"
		for _, t := range nextRunTimes(job) {
			p.field(label, t)
			label = ""
		}
	}
	if n := job.GetUnfinishedRuns(); n > 1 {
		p.field("unfinished", fmt.Sprintf("%d runs; see `fairlead job runs %s`", n, job.GetName()))
	}
	printUsage(p, job.GetUsage())
	for _, c := range job.GetConditions() {
		p.field("note", c.GetMessage())
	}
	if job.GetLatestRun() == nil {
		p.field("run", "none yet; to start one: fairlead job run "+job.GetName())
		return
	}
	p.line("")
	printRun(p, job.GetLatestRun())
}

func generationText(job *fairleadv1.Job) string {
	return fmt.Sprintf("%d, by %s at %s", job.GetGeneration(), orDash(job.GetUpdatedBy()), formatTime(job.GetUpdatedAt()))
}

func printRun(p *printer, run *fairleadv1.Run) {
	spec, origin := run.GetSpec(), "by "+run.GetCreatedBy()
	if at := run.GetScheduledFor(); at != nil {
		origin = "scheduled for " + scheduledTimeText(at.AsTime(), spec.GetSchedule())
	}
	p.field("run", run.GetName())
	p.field("state", runStateText(run))
	p.field("created", formatTime(run.GetCreatedAt())+", "+origin)
	p.field("duration", runDurationText(run))
	p.field("tasks", taskCountsText(run))
	p.field("settings", fmt.Sprintf("parallelism %d, max retries %d, timeout %s, %s queue",
		spec.GetParallelism(), spec.GetMaxRetries(), shortDuration(spec.GetTaskTimeout().AsDuration()), spec.GetQueueMode()))
	for _, c := range run.GetConditions() {
		p.field("note", c.GetMessage())
	}
	printTasks(p, run)
}

// printTasks lists the run's failed, running and retrying tasks, and how to read their logs.
func printTasks(p *printer, run *fairleadv1.Run) {
	const maxRows = 20
	tasks := run.GetTasks()
	if len(tasks) == 0 {
		return
	}
	var rows [][]string
	for _, t := range tasks[:min(len(tasks), maxRows)] {
		state := t.GetState()
		if wait := time.Until(t.GetRetryAt().AsTime()).Round(time.Second); wait > 0 {
			state += " in " + shortDuration(wait)
		}
		rows = append(rows, []string{
			fmt.Sprint(t.GetIndex()), state, fmt.Sprint(t.GetAttempts()), orDash(t.GetHost()),
			orDash(strings.Join(strings.Fields(t.GetLastError()), " ")),
		})
	}
	p.line("")
	p.printTable("TASK STATE ATTEMPTS HOST ERROR", rows)
	c := run.GetCounts()
	printIfSet(p, "and %d more", int(c.GetFailed()+c.GetRunning()+c.GetRetrying())-len(rows))
	p.line("To see a task's output: fairlead logs %s --task %d", run.GetName(), tasks[0].GetIndex())
}

// redactJob applies redactEnv to a job's own templates.
func redactJob(job *fairleadv1.Job) {
	redactEnv(job.GetSpec().GetTemplate())
	redactEnv(job.GetLastSuccessfulTemplate())
}

// printJobSpec prints a job's definition. In YAML, that is its manifest.
func printJobSpec(inv *invocation, job *fairleadv1.Job, showEnv bool) error {
	redactEnv(job.GetLatestRun().GetSpec().GetTemplate())
	if !showEnv {
		redactJob(job)
	}
	if inv.out.format == "yaml" {
		return manifest.ExportJob(inv.out, job)
	}
	return printMessage(inv.out, job, func(job *fairleadv1.Job) {
		inv.out.field("job", job.GetName())
		inv.out.field("generation", generationText(job))
		for _, f := range manifest.JobFields(job.GetSpec()) {
			inv.out.field(f[0], f[1])
		}
	})
}

func runStateText(run *fairleadv1.Run) string {
	if run == nil {
		return "-"
	}
	return strings.ToLower(strings.TrimPrefix(run.GetState().String(), "RUN_STATE_"))
}

// runDurationText returns how long the run has taken, or "" if it has not started.
func runDurationText(run *fairleadv1.Run) string {
	if run.GetStartedAt() == nil {
		return ""
	}
	end := time.Now()
	if run.GetFinishedAt() != nil {
		end = run.GetFinishedAt().AsTime()
	}
	return formatDuration(max(end.Sub(run.GetStartedAt().AsTime()), 0))
}

// runSummary describes a finished run in one line.
func runSummary(run *fairleadv1.Run) string {
	text := run.GetName() + " " + runStateText(run) + formatIfSet(" after %s", runDurationText(run))
	return text + ": " + taskCountsText(run)
}

func totalTasks(run *fairleadv1.Run) int32 {
	c := run.GetCounts()
	return c.GetPending() + c.GetRunning() + c.GetRetrying() + c.GetSucceeded() + c.GetFailed()
}

func taskCountsText(run *fairleadv1.Run) string {
	c := run.GetCounts()
	text := fmt.Sprintf("%d/%d tasks succeeded", c.GetSucceeded(), totalTasks(run))
	text += formatIfSet(", %d failed", c.GetFailed())
	text += formatIfSet(", %d running", c.GetRunning())
	text += formatIfSet(", %d retrying", c.GetRetrying())
	if isFinished(run) {
		text += formatIfSet(", %d cancelled", c.GetPending())
	}
	return text
}
