package condition

import "time"

// The conditions of jobs and queues.
var (
	ScheduledJobFailed = jobs.declare(declaration{
		Reason: "ScheduledJobFailed", Severity: Warning, Pages: true, Subjects: "job", Runbook: "jobs-or-workers-failing",
		Text:    "The latest run of a scheduled job failed. Cancelled and unfinished runs are ignored.",
		Details: "`job`, `run`",
		Advice:  "Run `fairlead status RUN`. A successful run clears the alert.",
	})
	JobUnreadable = jobs.declare(declaration{
		Reason: "JobUnreadable", Severity: Warning, Subjects: "job", Runbook: "store-problem",
		Text:    "A record of a job is invalid, so the job starts no runs.",
		Details: "`job`, `error`",
		Advice:  "Correct or remove the record.",
	})
	ScheduleAheadOfClock = jobs.declare(declaration{
		Reason: "ScheduleAheadOfClock", Severity: Warning, Delay: time.Minute, Subjects: "job", Runbook: "jobs-or-workers-failing",
		Text:    "A job has already run for the coming times, because the clock is behind or was ahead.",
		Details: "`job`, `until`",
		Advice:  "Check the control plane's clock. Meanwhile, use `fairlead job run`.",
	})
	TasksExhausted = jobs.declare(declaration{
		Reason: "TasksExhausted", Severity: Warning, Subjects: "queue", Runbook: "jobs-or-workers-failing",
		Text:    "A queue has tasks that are out of attempts. Not raised for the queues of jobs.",
		Details: "`queue`, `failed`",
		Advice:  "[Requeue or purge them](jobs.md#handle-failed-tasks).",
	})
	QueueCorrupt = jobs.declare(declaration{
		Reason: "QueueCorrupt", Severity: Warning, Subjects: "queue", Runbook: "store-problem",
		Text:    "A record of a queue is invalid, so the queue is unusable.",
		Details: "`queue`, `error`",
		Advice:  "[Restore a backup](backup.md), or run `fairlead delete queue/QUEUE --force`.",
	})
)
