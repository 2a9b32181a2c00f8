package api

import (
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
)

func jobSpecFromProto(m *fairleadv1.JobSpec) job.Spec {
	schedule := m.GetSchedule()
	s := job.Spec{
		Template: servicepb.TemplateFromProto(m.GetTemplate()), Tasks: int(m.GetTasks()), Parallelism: int(m.GetParallelism()),
		MaxRetries: job.DefaultMaxRetries, TaskTimeout: m.GetTaskTimeout().AsDuration(), QueueMode: job.QueueMode(m.GetQueueMode()),
		HistoryLimit: int(m.GetHistoryLimit()), Labels: m.GetLabels(), Annotations: m.GetAnnotations(),
		Schedule: job.Schedule{
			Cron: schedule.GetCron(), TimeZone: schedule.GetTimeZone(), Suspended: schedule.GetSuspended(),
			Overlap: job.OverlapPolicy(schedule.GetOverlap()), CatchUp: job.CatchUpPolicy(schedule.GetCatchUp()),
		},
	}
	if m != nil && m.MaxRetries != nil {
		s.MaxRetries = int(m.GetMaxRetries())
	}
	return s
}

func jobSpecProto(s job.Spec) *fairleadv1.JobSpec {
	out := &fairleadv1.JobSpec{
		Template: servicepb.TemplateProto(s.Template), Tasks: int32(s.Tasks), Parallelism: int32(s.Parallelism),
		MaxRetries: new(int32(s.MaxRetries)), QueueMode: string(s.QueueMode), HistoryLimit: int32(s.HistoryLimit),
		Labels: s.Labels, Annotations: s.Annotations,
	}
	if s.TaskTimeout != 0 {
		out.TaskTimeout = durationpb.New(s.TaskTimeout)
	}
	if c := s.Schedule; c.Cron != "" {
		out.Schedule = &fairleadv1.JobSchedule{
			Cron: c.Cron, TimeZone: c.TimeZone, Overlap: string(c.Overlap), CatchUp: string(c.CatchUp), Suspended: c.Suspended,
		}
	}
	return out
}

func jobProto(j jobcontroller.JobStatus) *fairleadv1.Job {
	out := &fairleadv1.Job{
		Name: j.Name, Generation: j.Generation, Spec: jobSpecProto(j.Spec), Deleting: j.Deleted,
		UpdatedBy: j.By, UpdatedAt: timestampProto(j.At), NextRunTimes: convertAll(j.NextTimes, timestampProto),
		UnfinishedRuns: int32(j.UnfinishedRuns), Conditions: conditionsProto(j.Conditions),
	}
	if j.LatestRun != nil {
		out.LatestRun = runSummaryProto(*j.LatestRun)
	}
	return out
}

var (
	runStatesByPhase = map[job.Phase]fairleadv1.RunState{
		job.Pending: fairleadv1.RunState_RUN_STATE_PENDING, job.Running: fairleadv1.RunState_RUN_STATE_RUNNING,
		job.Stopping: fairleadv1.RunState_RUN_STATE_STOPPING, job.Settling: fairleadv1.RunState_RUN_STATE_STOPPING,
	}
	runStatesByResult = map[job.Result]fairleadv1.RunState{
		job.Succeeded: fairleadv1.RunState_RUN_STATE_SUCCEEDED, job.Failed: fairleadv1.RunState_RUN_STATE_FAILED,
		job.Cancelled: fairleadv1.RunState_RUN_STATE_CANCELLED,
	}
)

func runProto(r jobcontroller.RunStatus) *fairleadv1.Run {
	p := r.Progress
	out := &fairleadv1.Run{
		Name: r.Name, Job: r.Job, State: runStatesByPhase[r.Phase], Spec: jobSpecProto(r.Spec), CreatedBy: r.By,
		ScheduledFor: timestampProto(r.ScheduledFor), CreatedAt: timestampProto(r.CreatedAt),
		StartedAt: timestampProto(r.StartedAt), FinishedAt: timestampProto(r.FinishedAt),
		Counts: &fairleadv1.TaskCounts{
			Pending: int32(r.Spec.Tasks - p.Running - p.Retrying - p.Succeeded - p.Failed),
			Running: int32(p.Running), Retrying: int32(p.Retrying), Succeeded: int32(p.Succeeded), Failed: int32(p.Failed),
		},
		Conditions: conditionsProto(r.Conditions),
	}
	if r.Phase == job.Finished {
		out.State = runStatesByResult[r.Result]
	}
	for _, t := range p.Tasks {
		out.Tasks = append(out.Tasks, &fairleadv1.RunTask{
			Index: int32(t.Index), State: string(t.State), Attempts: int32(t.Attempts), Host: t.Host,
			LastError: t.LastError, RetryAt: timestampProto(t.RetryAt),
		})
	}
	return out
}

func runSummaryProto(r jobcontroller.RunStatus) *fairleadv1.Run {
	out := runProto(r)
	out.Spec.Template = nil
	return out
}
