package api

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Deploy stores a service's new desired state. It fails if the stored state has changed since the
// caller read it.
func (a *serviceAPI) Deploy(ctx context.Context, req *fairleadv1.DeployRequest) (*fairleadv1.DeployResponse, error) {
	if err := a.checkUnforcedDeploy(ctx, req); err != nil {
		return nil, err
	}
	return a.deploy(ctx, desiredStateRequest(ctx, req), req)
}

// deploy also gives a new service the protection that routes declare for its name, in the same transaction.
func (a *serviceAPI) deploy(ctx context.Context, request desired.Request, req *fairleadv1.DeployRequest) (resp *fairleadv1.DeployResponse, err error) {
	name, template := req.GetService(), templatepb.TemplateFromProto(req.GetTemplate())
	var routes []declaredRoute
	if naming.CheckServiceName(name) == nil && template.Kind != workload.PoolWorkload {
		exists, owner, err := (&serviceSettings{a.deps}).exists(ctx, name)
		if err == nil && (owner == "" || owner == ownership.Host && !exists) {
			routes, err = a.routesProtecting(ctx, name)
		}
		if err = records.IgnoreCorrupt(err); err != nil {
			return nil, err
		}
	}
	if (len(routes) > 0 || template.Application != "" || len(req.GetHostNames()) > 0) && !request.Batch {
		request.Batch = true
		err = a.release(ctx, template.Application, func(b *batch) (err error) {
			b.templates = append(b.templates, template)
			if err = b.user.checkHostNames(b.ctx, name, req.GetHostNames()); err == nil {
				resp, err = a.deploy(b.ctx, request, req)
			}
			return err
		})
		return resp, err
	}
	if resp, err = a.storeDeployment(ctx, request, req); err != nil || len(routes) == 0 {
		return resp, err
	}
	notes, err := a.restoreProtection(ctx, name, routes)
	for _, n := range notes {
		resp.Message = strings.TrimSpace(resp.Message + "\n" + n.Message)
	}
	return resp, err
}

func deploymentFromProto(req *fairleadv1.DeployRequest) desired.Deployment {
	d := desired.Deployment{
		DeployEdit: service.DeployEdit{
			Template: templatepb.TemplateFromProto(req.GetTemplate()), Instances: int(req.GetInstances()),
			HostNames: req.GetHostNames(), NoTraffic: req.GetNoTraffic(), Tag: req.GetTag(), DependsOn: req.GetDependsOn(),
			Labels: req.GetLabels(), Annotations: req.GetAnnotations(), Visibility: service.StatedVisibility(req.GetClusterLocal(), req.GetPublic()),
			Autoscaling: workloadpb.AutoscalingFromProto(req.GetAutoscaling()), ZeroInstances: req.GetZeroInstances(),
			Strategy: workloadpb.StrategyFromProto(req.GetStrategy()), StrategyOverride: workloadpb.StrategyFromProto(req.GetStrategyOverride()),
			RunRelease: req.GetRunRelease(), SetSmokeTest: req.GetSetSmokeTest(),
		},
		SetTraffic: req.GetSetTraffic(), Traffic: wire.MapSlice(req.GetTraffic(), targetFromProto),
	}
	if req.GetForce() {
		d.Force = ulid.Make().String()
	}
	return d
}

func (a *serviceAPI) storeDeployment(ctx context.Context, request desired.Request, req *fairleadv1.DeployRequest) (*fairleadv1.DeployResponse, error) {
	r, err := a.writer.Deploy(ctx, request, deploymentFromProto(req))
	url, access := a.access.lookup(ctx, req.GetService())
	return &fairleadv1.DeployResponse{
		Generation: r.Generation, Unchanged: r.Unchanged, InProgress: r.InProgress, Message: r.Message,
		Url: url, Access: access, Operations: conditionsProto(r.Operations),
	}, err
}

// desiredStateRequest extracts from an RPC what every change to a service needs: the service's name,
// the authenticated author and, optionally, the generation that the service must still be at.
func desiredStateRequest(ctx context.Context, m interface{ GetService() string }) desired.Request {
	r := desired.Request{Service: m.GetService(), Author: authorOf(ctx)}
	if m, ok := m.(interface{ GetExpectedGeneration() int32 }); ok {
		r.ExpectedGeneration = m.GetExpectedGeneration()
	}
	return r
}

// failIfStopUnconfirmed makes the result of stopping a workload a failure, if problem says that it may still run.
func failIfStopUnconfirmed(result *fairleadv1.DeploymentResult, problem string) {
	if problem != "" {
		result.Outcome, result.Reason, result.ReasonCode = "failed", problem, string(service.FailureHostUnreachable)
		result.Hint = "It stops once they reconnect. If one is shut down permanently, run `fairlead cluster hosts retire HOST`."
	}
}

// WatchDeployment streams the progress and result of rolling out one generation of a service.
func (a *serviceAPI) WatchDeployment(
	ctx context.Context, req *fairleadv1.WatchDeploymentRequest, stream *connect.ServerStream[fairleadv1.WatchDeploymentResponse],
) error {
	target := state.Target{Service: req.GetService(), Generation: req.GetGeneration(), Kind: req.GetKind()}
	var sending sync.Mutex
	send := func(m *fairleadv1.WatchDeploymentResponse) error {
		sending.Lock()
		defer sending.Unlock()
		return stream.Send(m)
	}
	output := releaseOutput{api: a, service: target.Service, send: func(lines []string) error {
		return send(&fairleadv1.WatchDeploymentResponse{Output: lines})
	}}
	defer output.stop()
	return state.Watch(ctx, a.Store, a.Leader, target, func(p state.Progress) error {
		if slices.Contains([]string{"", service.WorkDeploy, service.WorkTraffic, "resume"}, target.Kind) {
			output.update(ctx, p)
		}
		out := &fairleadv1.WatchDeploymentResponse{}
		for _, s := range p.Steps {
			if (s.Name == "finalize" || s.Name == "record") && s.State == "done" { // their text is the summary of the traffic
				s.Text = a.withinSource(ctx, req.GetService(), s.Text)
			}
			out.Steps = append(out.Steps, &fairleadv1.StepProgress{
				Step: s.Name, State: s.State, Text: s.Text, Duration: wire.DurationProto(s.Took),
				StartedAt: wire.TimestampProto(s.Started), Attempt: p.Attempt, Revision: p.Revision,
				Noteworthy: s.Details[service.DetailLostPages] != "",
			})
		}
		if e := p.Result; e != nil {
			out.Result = &fairleadv1.DeploymentResult{
				Outcome: e.Outcome, Revision: e.Revision, Reason: e.Reason, ReasonCode: e.ReasonCode,
				Hint: e.Hint, Serving: e.Serving, Traffic: wire.MapSlice(e.Traffic, trafficShareProto), Step: e.Step, LastLines: e.LastLines,
				RetryAt: wire.TimestampProto(e.RetryAt),
			}
			if (e.Outcome != "done" || req.GetKind() == "abort") && len(e.Traffic) > 0 && !e.Pool {
				out.Result.Serving = a.observedTraffic(ctx, req.GetService(), e.Traffic)
			}
			if e.Stopped && e.Hint == "" && a.Leader.Leading() {
				if s, cluster, err := a.state.Snapshot(ctx, req.GetService()); err == nil {
					failIfStopUnconfirmed(out.Result, s.UnconfirmedStop(cluster))
				}
			}
			if !e.Deleted {
				out.Result.Serving = a.withinSource(ctx, req.GetService(), out.Result.Serving)
				out.Result.Url, out.Result.Access = a.access.lookup(ctx, req.GetService())
				var err error
				if out.Result.Rollout, err = a.readRollout(ctx, req.GetService()); err != nil {
					return err
				}
			}
		}
		return send(out)
	})
}

func (a *serviceAPI) ScaleService(ctx context.Context, req *fairleadv1.ScaleServiceRequest) (*fairleadv1.ScaleServiceResponse, error) {
	generation, err := a.writer.Scale(ctx, desiredStateRequest(ctx, req), int(req.GetInstances()),
		workloadpb.AutoscalingFromProto(req.GetAutoscaling()))
	return &fairleadv1.ScaleServiceResponse{Generation: generation}, err
}

func (a *serviceAPI) RestartService(ctx context.Context, req *fairleadv1.RestartServiceRequest) (*fairleadv1.RestartServiceResponse, error) {
	generation, err := a.writer.Restart(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.RestartServiceResponse{Generation: generation}, err
}

func (a *serviceAPI) SetTraffic(ctx context.Context, req *fairleadv1.SetTrafficRequest) (*fairleadv1.SetTrafficResponse, error) {
	if handled, err := a.lists.SetTraffic(ctx, req); handled {
		return &fairleadv1.SetTrafficResponse{}, err
	}
	if proto.Size(req.GetStrategy()) > 0 {
		return nil, errcode.New(errcode.Invalid, "for a canary of a new revision, run: fairlead deploy "+req.GetService()+" --canary STEPS",
			"canary and rollback settings apply only to a move between sources")
	}
	if !req.GetForce() {
		if err := a.checkMTLSTraffic(ctx, req.GetService(), req.GetTraffic()); err != nil {
			return nil, err
		}
	}
	generation, err := a.writer.SetTraffic(ctx, desiredStateRequest(ctx, req),
		wire.MapSlice(req.GetTraffic(), targetFromProto), req.GetTags())
	return &fairleadv1.SetTrafficResponse{Generation: generation}, err
}

func (a *serviceAPI) RollbackService(ctx context.Context, req *fairleadv1.RollbackServiceRequest) (*fairleadv1.RollbackServiceResponse, error) {
	moved := &fairleadv1.RollbackServiceResponse{}
	if handled, err := a.lists.RollBack(ctx, req, moved); handled {
		return moved, err
	}
	generation, choice, err := a.writer.Rollback(ctx, desiredStateRequest(ctx, req), desired.RollbackOptions{
		To: req.GetTo(), ExpectedRevision: req.GetExpectedRevision(), DryRun: req.GetDryRun(), OldSecrets: req.GetOldSecrets(),
		Check: func(revision string) error {
			err := a.checkMTLSTraffic(ctx, req.GetService(), []*fairleadv1.TrafficTarget{{Revision: revision, Percent: 100}})
			if e, ok := errors.AsType[*errcode.Error](err); ok {
				e.Hint = "to do it anyway, run: fairlead traffic " + req.GetService() + " " + revision + "=100 --force"
			}
			return err
		},
	})
	return &fairleadv1.RollbackServiceResponse{
		Generation: generation, Revision: choice.Revision, Reason: choice.Reason, ReasonCode: string(choice.Code),
		Warm:     choice.Warm && !a.lacksProcesses(ctx, req.GetService(), choice.Revision),
		Warnings: conditionsProto(choice.Warnings), RenewedSecrets: choice.RenewedSecrets,
	}, err
}

// lacksProcesses reports whether it is known that some slot of a revision has no live process.
func (a *serviceAPI) lacksProcesses(ctx context.Context, name, revision string) bool {
	s, cluster, err := a.state.Snapshot(ctx, name)
	return err == nil && a.Leader.Leading() && !s.Revision(revision).Value.In(cluster).AllLive()
}

// AbortService cancels and undoes a service's rollout, or discards a failed release.
func (a *serviceAPI) AbortService(ctx context.Context, req *fairleadv1.AbortServiceRequest) (*fairleadv1.AbortServiceResponse, error) {
	if handled, err := a.lists.Abort(ctx, req.GetService()); handled {
		return &fairleadv1.AbortServiceResponse{}, err
	}
	generation, err := a.writer.Abort(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.AbortServiceResponse{Generation: generation}, err
}

// RetryService retries a failed deploy, rollback or traffic change.
func (a *serviceAPI) RetryService(ctx context.Context, req *fairleadv1.RetryServiceRequest) (*fairleadv1.RetryServiceResponse, error) {
	if handled, err := a.lists.Retry(ctx, req.GetService()); handled {
		return &fairleadv1.RetryServiceResponse{}, err
	}
	generation, err := a.retry(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.RetryServiceResponse{Generation: generation}, err
}

func (a *serviceAPI) PauseService(ctx context.Context, req *fairleadv1.PauseServiceRequest) (*fairleadv1.PauseServiceResponse, error) {
	if handled, err := a.lists.Pause(ctx, req.GetService(), true); handled {
		return &fairleadv1.PauseServiceResponse{}, err
	}
	generation, err := a.writer.Pause(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.PauseServiceResponse{Generation: generation}, err
}

func (a *serviceAPI) ResumeService(ctx context.Context, req *fairleadv1.ResumeServiceRequest) (*fairleadv1.ResumeServiceResponse, error) {
	if handled, err := a.lists.Pause(ctx, req.GetService(), false); handled {
		return &fairleadv1.ResumeServiceResponse{}, err
	}
	generation, err := a.writer.Resume(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.ResumeServiceResponse{Generation: generation}, err
}

func targetFromProto(t *fairleadv1.TrafficTarget) service.Target {
	return service.Target{Revision: t.GetRevision(), Percent: int(t.GetPercent()), Tag: t.GetTag()}
}

// DeleteService writes a service's tombstone. The service may be missing from the store, as long as a
// gateway still has routes for it.
func (a *serviceAPI) DeleteService(ctx context.Context, req *fairleadv1.DeleteServiceRequest) (*fairleadv1.DeleteServiceResponse, error) {
	if name := req.GetService(); !req.GetForce() && naming.CheckServiceName(name) == nil && !ownership.Outlives(ctx, a.Store, name) {
		if err := a.checkNotRouted(ctx, name); err != nil {
			return nil, err
		}
	}
	generation, err := a.writer.Delete(ctx, desiredStateRequest(ctx, req))
	return &fairleadv1.DeleteServiceResponse{Generation: generation}, err
}

// DeleteRevision deletes a revision, atomically checking that it has no instances or references.
func (a *serviceAPI) DeleteRevision(ctx context.Context, req *fairleadv1.DeleteRevisionRequest) (*fairleadv1.DeleteRevisionResponse, error) {
	err := a.writer.DeleteRevision(ctx, desiredStateRequest(ctx, req), req.GetRevision())
	return &fairleadv1.DeleteRevisionResponse{}, err
}

// observedTraffic describes a traffic split, and which of its revisions have no ready instance.
func (a *serviceAPI) observedTraffic(ctx context.Context, name string, traffic []service.TrafficShare) string {
	s, cluster, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return "" // the result matters more than this note
	}
	if !a.Leader.Leading() { // hosts report only to the leader
		return service.Catalog{Service: name, Traffic: traffic}.TrafficSummary()
	}
	obstacles := map[string]string{}
	for _, share := range traffic {
		obstacles[share.Revision] = s.Revision(share.Revision).Value.In(cluster).ServingObstacle()
	}
	return service.Catalog{Service: name, Traffic: traffic}.ObservedTrafficSummary(obstacles)
}

// withinSource qualifies the summary of a deployment's traffic if the service has other sources.
func (a *serviceAPI) withinSource(ctx context.Context, name, summary string) string {
	sources, _, _ := a.lists.Get(ctx, name) // the result matters more than this note
	if x, listed := sources.Deployed(); listed && sources.External() {
		return service.WithinSource(summary, x.Name, sources.Weighted, x.Percent)
	}
	return summary
}
