package workloadpb

import (
	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// This file converts job definitions to and from protobuf messages.

// JobSpecFromProto converts m, which may be nil. It does not validate it.
func JobSpecFromProto(m *fairleadv1.JobSpec) job.Spec {
	schedule := m.GetSchedule()
	s := job.Spec{
		Template: templatepb.TemplateFromProto(m.GetTemplate()), Tasks: int(m.GetTasks()), Parallelism: int(m.GetParallelism()),
		MaxRetries: job.DefaultMaxRetries, TaskTimeout: m.GetTaskTimeout().AsDuration(), QueueMode: job.QueueMode(m.GetQueueMode()),
		HistoryLimit: int(m.GetHistoryLimit()), Labels: m.GetLabels(), Annotations: m.GetAnnotations(),
		RunOnDeploy: m.GetRunOnDeploy(), DependsOn: m.GetDependsOn(),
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

// JobSpecProto is the inverse of [JobSpecFromProto].
func JobSpecProto(s job.Spec) *fairleadv1.JobSpec {
	out := &fairleadv1.JobSpec{
		Template: templatepb.TemplateProto(s.Template), Tasks: int32(s.Tasks), Parallelism: int32(s.Parallelism),
		MaxRetries: new(int32(s.MaxRetries)), QueueMode: string(s.QueueMode), HistoryLimit: int32(s.HistoryLimit),
		Labels: s.Labels, Annotations: s.Annotations, TaskTimeout: wire.DurationProto(s.TaskTimeout),
		RunOnDeploy: s.RunOnDeploy, DependsOn: s.DependsOn,
	}
	if c := s.Schedule; c.Cron != "" {
		out.Schedule = &fairleadv1.JobSchedule{
			Cron: c.Cron, TimeZone: c.TimeZone, Overlap: string(c.Overlap), CatchUp: string(c.CatchUp), Suspended: c.Suspended,
		}
	}
	return out
}
