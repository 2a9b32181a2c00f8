package api

import (
	"context"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/jobcontroller"
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// jobAPI implements JobAPIService.
type jobAPI struct{ *deps }

func authorOf(ctx context.Context) service.Author {
	a := service.Author{By: authenticatedName(ctx), At: time.Now(), Unprivileged: isUnprivileged(ctx)}
	if !identity.PeerFromContext(ctx).Grants().Allow(rbac.DeployServices, rbac.Object{}) {
		a.Tenant = a.By
	}
	return a
}

// isUnprivileged reports whether the caller is a user who may not run code under a host's own account.
func isUnprivileged(ctx context.Context) bool {
	peer := identity.PeerFromContext(ctx)
	return peer.User != nil && !peer.Grants().AllowAny(rbac.RunAsRoot)
}

func (a *jobAPI) describe(ctx context.Context, name string) (*fairleadv1.Job, error) {
	j, err := a.Jobs.GetJob(ctx, name)
	if err != nil {
		return nil, err
	}
	j.Conditions = append(j.Conditions, a.Secrets.Alerts(ctx, service.Desired{Service: name, Template: j.Spec.Template})...)
	return jobProto(j, a.Usage.WorkloadUsage(name)), nil
}

// DeployJob creates or replaces a job.
func (a *jobAPI) DeployJob(ctx context.Context, req *fairleadv1.DeployJobRequest) (*fairleadv1.DeployJobResponse, error) {
	r := desired.Request{Service: req.GetJob(), Author: authorOf(ctx), ExpectedGeneration: req.GetExpectedGeneration()}
	if err := a.Jobs.Sync(ctx, 0); err != nil { // a standby must change nothing
		return nil, err
	}
	spec := workloadpb.JobSpecFromProto(req.GetSpec())
	if err := a.checkJobSecrets(ctx, req.GetJob(), spec.Template); err != nil {
		return nil, err
	}
	version, changed, err := a.storeJob(ctx, r, spec)
	if err != nil {
		return nil, err
	}
	var j *fairleadv1.Job
	if err = a.Jobs.Sync(ctx, version); err == nil {
		j, err = a.describe(ctx, req.GetJob())
	}
	err = errcode.Wrap(errcode.Unknown, "the job was stored; check `fairlead status "+req.GetJob()+"`", err)
	return &fairleadv1.DeployJobResponse{Job: j, Unchanged: !changed}, err
}

// storeJob is like [desired.Writer.DeployJob], and makes the change a release of the job's application, if any.
func (a *jobAPI) storeJob(ctx context.Context, r desired.Request, spec job.Spec) (version uint64, changed bool, err error) {
	if spec.Template.Application == "" {
		return a.writer.DeployJob(ctx, r, spec)
	}
	r.Batch = true
	err = a.release(ctx, spec.Template.Application, func(b *batch) (err error) {
		b.templates = append(b.templates, spec.Template)
		_, changed, err = a.writer.DeployJob(b.ctx, r, spec)
		return err
	})
	if err == nil {
		_, version, _, err = records.Get(ctx, a.Store, job.KindJob, r.Service)
	}
	return version, changed, err
}

// GetJob describes a job.
func (a *jobAPI) GetJob(ctx context.Context, req *fairleadv1.GetJobRequest) (*fairleadv1.GetJobResponse, error) {
	j, err := a.describe(ctx, req.GetJob())
	return &fairleadv1.GetJobResponse{Job: j}, err
}

// ListJobs describes all jobs.
func (a *jobAPI) ListJobs(ctx context.Context, _ *fairleadv1.ListJobsRequest) (*fairleadv1.ListJobsResponse, error) {
	jobs, err := a.Jobs.ListJobs(ctx)
	out := &fairleadv1.ListJobsResponse{}
	if len(jobs) > 0 {
		usage := a.Usage.WorkloadUsage("")
		out.Jobs = wire.MapSlice(jobs, func(j jobcontroller.JobStatus) *fairleadv1.Job { return jobProto(j, usage) })
	}
	return out, err
}

// SuspendJob suspends or resumes a job's schedule.
func (a *jobAPI) SuspendJob(ctx context.Context, req *fairleadv1.SuspendJobRequest) (*fairleadv1.SuspendJobResponse, error) {
	if err := a.Jobs.Suspend(ctx, req.GetJob(), req.GetSuspend(), authorOf(ctx)); err != nil {
		return nil, err
	}
	j, err := a.describe(ctx, req.GetJob())
	return &fairleadv1.SuspendJobResponse{Job: j}, err
}

// DeleteJob marks a job for deletion.
func (a *jobAPI) DeleteJob(ctx context.Context, req *fairleadv1.DeleteJobRequest) (*fairleadv1.DeleteJobResponse, error) {
	return &fairleadv1.DeleteJobResponse{}, a.Jobs.Delete(ctx, req.GetJob(), authorOf(ctx))
}

// RunJob creates a run.
func (a *jobAPI) RunJob(ctx context.Context, req *fairleadv1.RunJobRequest) (*fairleadv1.RunJobResponse, error) {
	if err := a.checkRunOverrides(ctx, req); err != nil {
		return nil, err
	}
	r, err := a.Jobs.Run(ctx, req.GetJob(), jobcontroller.RunRequest{ID: req.GetRequestId(), Author: authorOf(ctx), Overrides: job.Overrides{
		Tasks: int(req.GetTasks()), Parallelism: int(req.GetParallelism()), TaskTimeout: req.GetTaskTimeout().AsDuration(), Env: req.GetEnv(),
	}})
	return &fairleadv1.RunJobResponse{Run: runProto(r)}, err
}

// GetRun describes a run and its unsuccessful tasks.
func (a *jobAPI) GetRun(ctx context.Context, req *fairleadv1.GetRunRequest) (*fairleadv1.GetRunResponse, error) {
	r, err := a.Jobs.GetRun(ctx, req.GetRun())
	return &fairleadv1.GetRunResponse{Run: runProto(r)}, err
}

// ListRuns summarizes a job's runs.
func (a *jobAPI) ListRuns(ctx context.Context, req *fairleadv1.ListRunsRequest) (*fairleadv1.ListRunsResponse, error) {
	runs, err := a.Jobs.ListRuns(ctx, req.GetJob())
	return &fairleadv1.ListRunsResponse{Runs: wire.MapSlice(runs, runSummaryProto)}, err
}

// CancelRun cancels one or all runs of a job.
func (a *jobAPI) CancelRun(ctx context.Context, req *fairleadv1.CancelRunRequest) (*fairleadv1.CancelRunResponse, error) {
	runs, err := a.Jobs.Cancel(ctx, req.GetRun(), authorOf(ctx))
	return &fairleadv1.CancelRunResponse{Runs: runs}, err
}

// checkRunOverrides refuses variables that would let the caller choose the code of a run which no host could isolate.
func (a *jobAPI) checkRunOverrides(ctx context.Context, req *fairleadv1.RunJobRequest) error {
	if len(req.GetEnv()) == 0 || !isUnprivileged(ctx) {
		return nil
	}
	j, _, found, err := records.Get(ctx, a.Store, job.KindJob, req.GetJob())
	if err != nil || !found {
		return err
	}
	cs, err := a.state.ClusterState(ctx)
	if err != nil {
		return err
	}
	return placement.CheckIsolation(cs, j.EffectiveSpec().Template)
}
