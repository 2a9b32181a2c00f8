package api

import (
	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

func jobProto(j jobcontroller.JobStatus, usage map[string]*fairleadv1.ResourceUsage) *fairleadv1.Job {
	out := &fairleadv1.Job{
		Name: j.Name, Generation: j.Generation, Spec: workloadpb.JobSpecProto(j.Spec), Deleting: j.Deleted,
		UpdatedBy: j.By, UpdatedAt: wire.TimestampProto(j.At), NextRunTimes: wire.MapSlice(j.NextTimes, wire.TimestampProto),
		UnfinishedRuns: int32(j.UnfinishedRuns), Conditions: conditionsProto(j.Conditions), Usage: usage[j.Name],
	}
	if j.FailedWithRelease() {
		out.LastSuccessfulTemplate = templatepb.TemplateProto(j.EffectiveSpec().Template)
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
		Name: r.Name, Job: r.Job, State: runStatesByPhase[r.Phase], Spec: workloadpb.JobSpecProto(r.Spec), CreatedBy: r.By,
		ScheduledFor: wire.TimestampProto(r.ScheduledFor), CreatedAt: wire.TimestampProto(r.CreatedAt),
		StartedAt: wire.TimestampProto(r.StartedAt), FinishedAt: wire.TimestampProto(r.FinishedAt),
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
			LastError: t.LastError, RetryAt: wire.TimestampProto(t.RetryAt),
		})
	}
	return out
}

func runSummaryProto(r jobcontroller.RunStatus) *fairleadv1.Run {
	out := runProto(r)
	out.Spec.Template = nil
	return out
}
