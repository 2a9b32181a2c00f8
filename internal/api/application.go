package api

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// applicationAPI implements ApplicationAPIService.
type applicationAPI struct{ *deps }

// RollbackApplication undoes an application's latest release in one transaction.
func (a *applicationAPI) RollbackApplication(ctx context.Context, req *pb.RollbackApplicationRequest) (*pb.RollbackApplicationResponse, error) {
	name, out := req.GetApplication(), &pb.RollbackApplicationResponse{}
	if !naming.IsDNSLabel(name) {
		return nil, naming.Invalidf("", "invalid application name %.80q", name)
	}
	return out, (&resourceAPI{deps: a.deps}).transact(ctx, req.GetDryRun(), func(b *batch) error {
		members, err := a.writer.ReadApplication(b.ctx, name)
		if err != nil {
			return err
		}
		// The other errors name workloads.
		if !slices.ContainsFunc(members, func(m *service.Member) bool { return b.user.check(b.ctx, rbac.DeployServices, m.Name) == nil }) {
			return errcode.New(errcode.NotFound, "run `fairlead get` to list services", "application %s has no workloads that you may deploy", name)
		}
		plan, err := members.PlanRollback(name)
		if err == nil && !req.GetOldSecrets() {
			if err := a.writer.RenewSecrets(b.ctx, name, plan); err != nil {
				return err
			}
		}
		out.Workloads, b.rollsBack = nil, true
		for _, u := range plan {
			result, err := b.undo(u)
			if out.Workloads = append(out.Workloads, result); err != nil {
				return err
			}
		}
		return err
	})
}

// undo stages one workload's part in a rollback, which is authorized and audited like a rollback of it alone.
func (b *batch) undo(u service.Undo) (*pb.WorkloadRollback, error) {
	kind := u.Template.Kind
	out := &pb.WorkloadRollback{Name: u.Name, Kind: string(kind), KeptReason: string(u.Outcome())}
	stage := func() (err error) {
		out.Generation, err = b.writer.Undo(b.ctx, u, authorOf(b.ctx))
		return err
	}
	procedure, request := fairleadv1connect.ServiceAPIServiceRollbackServiceProcedure, proto.Message(nil)
	switch {
	case u.KeptReason != "":
		if err := b.user.check(b.ctx, rbac.DeployServices, u.Name); err != nil {
			return out, err
		}
		if u.State == service.MemberWaiting { // its release will be withdrawn
			if err := cmp.Or(b.user.checkAccountRemoval(u.Member), b.user.checkDependents(b.ctx, u.Name)); err != nil {
				return out, err
			}
		}
		return out, stage()
	case kind == workload.JobWorkload:
		spec := &pb.JobSpec{Template: templatepb.TemplateProto(*u.History[u.Back].Template)}
		procedure, request = fairleadv1connect.JobAPIServiceDeployJobProcedure, &pb.DeployJobRequest{Job: u.Name, ExpectedGeneration: u.Generation, Spec: spec}
	default:
		out.Revision = u.History[u.Back].Revision
		request = &pb.RollbackServiceRequest{Service: u.Name, To: out.Revision}
	}
	out.RenewedSecrets = u.Renewal.Secrets
	out.Warnings = conditionsProto(service.SecretsRolledBack(*u.History[0].Template, u.Restored(), u.Name, false))
	return out, b.change(kind.Noun()+" "+u.Name, procedure, request, noDetails, stage)
}

// release makes what stage deploys a release of the application, in a transaction that has the call's audit record.
func (d *deps) release(ctx context.Context, application string, stage func(*batch) error) error {
	return (&resourceAPI{deps: d}).transact(ctx, false, func(b *batch) error {
		b.audited = append(b.audited, ctx)
		return d.writer.Release(b.ctx, []string{application}, b.mayDeploy, func() error { return stage(b) })
	})
}

func (b *batch) mayDeploy(name string) (bool, error) {
	return b.user.allows(b.ctx, rbac.DeployServices, name)
}

// applicationsIn lists the application of each workload in a request.
func applicationsIn(req *pb.ApplyResourcesRequest) (names []string) {
	for _, d := range req.GetDeploys() {
		names = append(names, d.GetTemplate().GetApplication())
	}
	for _, j := range req.GetJobs() {
		names = append(names, j.GetSpec().GetTemplate().GetApplication())
	}
	return names
}

// retry retries a service, pool or job. If it belongs to an application, that includes the workloads that failed
// with it, as far as the caller may retry them. The result is zero for a job.
func (a *serviceAPI) retry(ctx context.Context, r desired.Request) (generation int32, _ error) {
	j, _, isJob, err := records.Get(ctx, a.Store, job.KindJob, r.Service)
	d, _, _, desiredErr := records.Get(ctx, a.Store, service.KindDesired, r.Service)
	application := cmp.Or(j.Spec.Template.Application, d.Template.Application)
	if cmp.Or(err, desiredErr) != nil || application == "" && !isJob {
		return a.writer.Retry(ctx, r)
	}
	err = (&resourceAPI{deps: a.deps}).transact(ctx, false, func(b *batch) error {
		retry := func(r desired.Request, isJob bool) (generation int32, _ error) {
			req := &pb.RetryServiceRequest{Service: r.Service}
			err := b.change(r.Service, fairleadv1connect.ServiceAPIServiceRetryServiceProcedure, req, noDetails, func() (err error) {
				if isJob {
					return a.writer.RetryJob(b.ctx, r)
				}
				generation, err = a.writer.Retry(b.ctx, r)
				return err
			})
			return generation, err
		}
		return a.writer.Release(b.ctx, []string{application}, b.mayDeploy, func() error {
			members, err := a.state.Application(b.ctx, application)
			if err == nil {
				generation, err = retry(r, isJob)
			}
			if m := members.Find(r.Service); m != nil {
				for _, other := range members.FailedWith(m) {
					if err == nil && !other.Undoing && b.user.check(b.ctx, rbac.DeployServices, other.Name) == nil {
						_, err = retry(desired.Request{Service: other.Name, Author: r.Author}, other.Template.Kind == workload.JobWorkload)
					}
				}
			}
			return err
		})
	})
	return generation, err
}
