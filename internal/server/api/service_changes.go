package api

import (
	"context"
	"time"

	"connectrpc.com/connect"
	"github.com/oklog/ulid/v2"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/progress"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// Deploy stores a service's new desired state. It fails if the stored state has changed since the
// caller read it.
func (a *serviceAPI) Deploy(ctx context.Context, req *connect.Request[fairleadv1.DeployRequest]) (*connect.Response[fairleadv1.DeployResponse], error) {
	m := req.Msg
	d := desired.Deployment{
		DeployEdit: service.DeployEdit{
			Template: servicepb.TemplateFromProto(m.GetTemplate()), Instances: int(m.GetInstances()),
			HostNames: m.GetHostNames(), NoTraffic: m.GetNoTraffic(), Tag: m.GetTag(),
			Labels: m.GetLabels(), Annotations: m.GetAnnotations(), ClusterLocal: m.GetClusterLocal(),
			Autoscaling: servicepb.AutoscalingFromProto(m.GetAutoscaling()), ZeroInstances: m.GetZeroInstances(),
			Strategy: servicepb.StrategyFromProto(m.GetStrategy()), StrategyOverride: servicepb.StrategyFromProto(m.GetStrategyOverride()),
		},
		SetTraffic: m.GetSetTraffic(), Traffic: convertAll(m.GetTraffic(), targetFromProto),
	}
	if m.GetForce() {
		d.Force = ulid.Make().String()
	}
	r, err := a.writer.Deploy(ctx, desiredStateRequest(ctx, m), d)
	url, access := a.access.lookup(ctx, m.GetService())
	return respond(&fairleadv1.DeployResponse{
		Generation: r.Generation, Unchanged: r.Unchanged, InProgress: r.InProgress, Message: r.Message,
		Url: url, Access: access,
	}, err)
}

// desiredStateRequest extracts from an RPC what every change to a service needs: the service's name,
// the authenticated author and, optionally, the generation that the service must still be at.
func desiredStateRequest(ctx context.Context, m interface{ GetService() string }) desired.Request {
	r := desired.Request{Service: m.GetService(), Author: service.Author{By: authenticatedName(ctx), At: time.Now()}}
	if m, ok := m.(interface{ GetExpectedGeneration() int32 }); ok {
		r.ExpectedGeneration = m.GetExpectedGeneration()
	}
	return r
}

// WatchDeployment streams the progress and result of rolling out one generation of a service.
func (a *serviceAPI) WatchDeployment(ctx context.Context, req *connect.Request[fairleadv1.WatchDeploymentRequest], stream *connect.ServerStream[fairleadv1.WatchDeploymentResponse]) error {
	m := req.Msg
	target := progress.Target{Service: m.GetService(), Generation: m.GetGeneration(), Kind: m.GetKind()}
	return progress.Watch(ctx, a.store, a.leader, target, func(p progress.Progress) error {
		out := &fairleadv1.WatchDeploymentResponse{}
		for _, s := range p.Steps {
			out.Steps = append(out.Steps, &fairleadv1.StepProgress{
				Step: s.Name, State: s.State, Text: s.Text, Duration: wire.DurationProto(s.Took),
				StartedAt: timestampProto(s.Started), Attempt: p.Attempt, Revision: p.Revision,
			})
		}
		if e := p.Result; e != nil {
			out.Result = &fairleadv1.DeploymentResult{
				Outcome: e.Outcome, Revision: e.Revision, Reason: e.Reason, ReasonCode: e.ReasonCode,
				Hint: e.Hint, Serving: e.Serving, Traffic: convertAll(e.Traffic, trafficShareProto), Step: e.Step, LastLines: e.LastLines,
				RetryAt: timestampProto(e.RetryAt),
			}
			if (e.Outcome != "done" || m.GetKind() == "abort") && len(e.Traffic) > 0 && !e.Pool {
				out.Result.Serving = a.observedTraffic(ctx, m.GetService(), e.Traffic)
			}
			if !e.Deleted {
				out.Result.Url, out.Result.Access = a.access.lookup(ctx, m.GetService())
				var err error
				if out.Result.Rollout, err = a.readRollout(ctx, m.GetService()); err != nil {
					return err
				}
			}
		}
		return stream.Send(out)
	})
}

func (a *serviceAPI) ScaleService(ctx context.Context, req *connect.Request[fairleadv1.ScaleServiceRequest]) (*connect.Response[fairleadv1.ScaleServiceResponse], error) {
	generation, err := a.writer.Scale(ctx, desiredStateRequest(ctx, req.Msg), int(req.Msg.GetInstances()),
		servicepb.AutoscalingFromProto(req.Msg.GetAutoscaling()))
	return respond(&fairleadv1.ScaleServiceResponse{Generation: generation}, err)
}

func (a *serviceAPI) RestartService(ctx context.Context, req *connect.Request[fairleadv1.RestartServiceRequest]) (*connect.Response[fairleadv1.RestartServiceResponse], error) {
	generation, err := a.writer.Restart(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.RestartServiceResponse{Generation: generation}, err)
}

func (a *serviceAPI) SetTraffic(ctx context.Context, req *connect.Request[fairleadv1.SetTrafficRequest]) (*connect.Response[fairleadv1.SetTrafficResponse], error) {
	generation, err := a.writer.SetTraffic(ctx, desiredStateRequest(ctx, req.Msg),
		convertAll(req.Msg.GetTraffic(), targetFromProto), req.Msg.GetTags())
	return respond(&fairleadv1.SetTrafficResponse{Generation: generation}, err)
}

func (a *serviceAPI) RollbackService(ctx context.Context, req *connect.Request[fairleadv1.RollbackServiceRequest]) (*connect.Response[fairleadv1.RollbackServiceResponse], error) {
	m := req.Msg
	generation, choice, err := a.writer.Rollback(ctx, desiredStateRequest(ctx, m), desired.RollbackOptions{
		To: m.GetTo(), ExpectedRevision: m.GetExpectedRevision(), DryRun: m.GetDryRun(),
	})
	return respond(&fairleadv1.RollbackServiceResponse{
		Generation: generation, Revision: choice.Revision, Reason: choice.Reason, ReasonCode: string(choice.Code), Warm: choice.Warm,
	}, err)
}

// AbortService cancels and undoes a service's rollout, or discards a failed release.
func (a *serviceAPI) AbortService(ctx context.Context, req *connect.Request[fairleadv1.AbortServiceRequest]) (*connect.Response[fairleadv1.AbortServiceResponse], error) {
	generation, err := a.writer.Abort(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.AbortServiceResponse{Generation: generation}, err)
}

// RetryService retries a failed deploy, rollback or traffic change.
func (a *serviceAPI) RetryService(ctx context.Context, req *connect.Request[fairleadv1.RetryServiceRequest]) (*connect.Response[fairleadv1.RetryServiceResponse], error) {
	generation, err := a.writer.Retry(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.RetryServiceResponse{Generation: generation}, err)
}

func (a *serviceAPI) PauseService(ctx context.Context, req *connect.Request[fairleadv1.PauseServiceRequest]) (*connect.Response[fairleadv1.PauseServiceResponse], error) {
	generation, err := a.writer.Pause(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.PauseServiceResponse{Generation: generation}, err)
}

func (a *serviceAPI) ResumeService(ctx context.Context, req *connect.Request[fairleadv1.ResumeServiceRequest]) (*connect.Response[fairleadv1.ResumeServiceResponse], error) {
	generation, err := a.writer.Resume(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.ResumeServiceResponse{Generation: generation}, err)
}

func targetFromProto(t *fairleadv1.TrafficTarget) service.Target {
	return service.Target{Revision: t.GetRevision(), Percent: int(t.GetPercent()), Tag: t.GetTag()}
}

// DeleteService writes a service's tombstone. The service may be missing from the store, as long as a
// gateway still has routes for it.
func (a *serviceAPI) DeleteService(ctx context.Context, req *connect.Request[fairleadv1.DeleteServiceRequest]) (*connect.Response[fairleadv1.DeleteServiceResponse], error) {
	generation, err := a.writer.Delete(ctx, desiredStateRequest(ctx, req.Msg))
	return respond(&fairleadv1.DeleteServiceResponse{Generation: generation}, err)
}

// DeleteRevision deletes a revision, atomically checking that it has no instances or references.
func (a *serviceAPI) DeleteRevision(ctx context.Context, req *connect.Request[fairleadv1.DeleteRevisionRequest]) (*connect.Response[fairleadv1.DeleteRevisionResponse], error) {
	err := a.writer.DeleteRevision(ctx, desiredStateRequest(ctx, req.Msg), req.Msg.GetRevision())
	return respond(&fairleadv1.DeleteRevisionResponse{}, err)
}

// observedTraffic describes a traffic split, and which of its revisions have no live instance.
func (a *serviceAPI) observedTraffic(ctx context.Context, name string, traffic []service.TrafficShare) string {
	cluster, err := a.state.ClusterState(ctx)
	if err != nil {
		return "" // the result matters more than this note
	}
	available := map[string]bool{}
	for _, i := range cluster.InstancesOf(name) {
		if (i.State == fleet.InstanceLive || i.Sleep.Asleep()) && !cluster.Lost(i.Host) {
			available[i.Revision] = true
		}
	}
	return service.Catalog{Service: name, Traffic: traffic}.ObservedTrafficSummary(available)
}
