package api

import (
	"context"
	"fmt"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// CompareWorkloads returns the settings that deploys would change.
func (a *resourceAPI) CompareWorkloads(ctx context.Context, req *pb.CompareWorkloadsRequest) (*pb.CompareWorkloadsResponse, error) {
	user, out := a.authorizer.permissions(ctx), &pb.CompareWorkloadsResponse{}
	add := func(name string, exists bool, differences []manifest.Difference) {
		result := &pb.ResourceResult{Kind: resource.WorkloadMember, Name: name, Action: pb.ResourceResult_ACTION_CREATED}
		if exists {
			result.Action = pb.ResourceResult_ACTION_UPDATED
		}
		for _, d := range differences {
			result.Changes = append(result.Changes, &pb.FieldChange{Field: d.Field, Old: d.Current, New: d.Desired})
		}
		if len(differences) > 0 {
			out.Results = append(out.Results, result)
		}
	}
	for _, j := range req.GetJobs() {
		before, after, err := a.compareJob(ctx, user, j)
		if err != nil {
			return nil, fmt.Errorf("job %s: %w", j.GetJob(), WithErrorCode(err))
		}
		add(j.GetJob(), before != nil, manifest.DiffJob(before, after, req.GetShowValues()))
	}
	for _, d := range req.GetDeploys() {
		before, after, err := a.compareService(ctx, user, d)
		if err != nil {
			return nil, fmt.Errorf("service %s: %w", d.GetService(), WithErrorCode(err))
		}
		add(d.GetService(), before != nil, manifest.Diff(before, after, req.GetShowValues()))
	}
	return out, nil
}

func (a *resourceAPI) compareService(ctx context.Context, user *permissions, req *pb.DeployRequest) (before, after *pb.Service, _ error) {
	mask, err := user.templateMask(ctx, req.GetService())
	if err != nil {
		return nil, nil, err
	}
	c, err := a.writer.Compare(ctx, req.GetService(), deploymentFromProto(req), mask)
	if c.Before != nil {
		before = serviceProto(*c.Before)
	}
	return before, serviceProto(c.After), err
}

func (a *resourceAPI) compareJob(ctx context.Context, user *permissions, req *pb.DeployJobRequest) (before *pb.Job, after *pb.DeployJobRequest, _ error) {
	mask, err := user.templateMask(ctx, req.GetJob())
	if err != nil {
		return nil, nil, err
	}
	c, err := a.writer.CompareJob(ctx, req.GetJob(), workloadpb.JobSpecFromProto(req.GetSpec()), mask)
	if c.Before != nil {
		before = &pb.Job{Spec: workloadpb.JobSpecProto(*c.Before)}
	}
	return before, &pb.DeployJobRequest{Job: req.GetJob(), Spec: workloadpb.JobSpecProto(c.After)}, err
}

// templateMask returns what the caller may see of a workload's templates, or an error if they may not read it.
func (p *permissions) templateMask(ctx context.Context, name string) (desired.Mask, error) {
	if err := p.check(ctx, rbac.ReadServices, name); err != nil {
		return nil, err
	}
	mayDeploy, err := p.allows(ctx, rbac.DeployServices, name)
	return func(t workload.Template) workload.Template {
		if mayDeploy {
			return t
		}
		hidden := templatepb.TemplateProto(t.Clone())
		workloadpb.HideCredentials(hidden)
		return templatepb.TemplateFromProto(hidden)
	}, err
}
