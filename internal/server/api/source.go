package api

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
)

// sourceAPI serves the RPCs that manage Kubernetes and AWS sources.
type sourceAPI struct{ sources *orchestrator.Manager }

func (a *sourceAPI) SetSource(ctx context.Context, req *fairleadv1.SetSourceRequest) (*fairleadv1.SetSourceResponse, error) {
	result, err := a.sources.SetSource(ctx, req.GetName(), req.GetSpec(), orchestrator.WriteOptions{By: authenticatedName(ctx), DryRun: req.GetDryRun(), Force: req.GetForce()})
	return &fairleadv1.SetSourceResponse{Result: string(result)}, err
}

func (a *sourceAPI) DeleteSource(ctx context.Context, req *fairleadv1.DeleteSourceRequest) (*fairleadv1.DeleteSourceResponse, error) {
	return &fairleadv1.DeleteSourceResponse{}, a.sources.DeleteSource(ctx, req.GetName(), req.GetForce())
}

func (a *sourceAPI) SetServiceSources(ctx context.Context, req *fairleadv1.SetServiceSourcesRequest) (*fairleadv1.SetServiceSourcesResponse, error) {
	result, err := a.sources.SetServiceSources(ctx, req.GetService(), req.GetSources(), orchestrator.WriteOptions{DryRun: req.GetDryRun()})
	return &fairleadv1.SetServiceSourcesResponse{Result: string(result)}, err
}

func (a *sourceAPI) ListSources(ctx context.Context, _ *fairleadv1.ListSourcesRequest) (*fairleadv1.ListSourcesResponse, error) {
	sources, declarations, err := a.sources.List(ctx)
	out := &fairleadv1.ListSourcesResponse{Sources: convertAll(sources, sourceProto)}
	for _, service := range slices.Sorted(maps.Keys(declarations)) {
		out.Declarations = append(out.Declarations, &fairleadv1.ServiceSources{Service: service, Sources: declarations[service]})
	}
	return out, err
}

func sourceProto(s orchestrator.Status) *fairleadv1.Source {
	out := &fairleadv1.Source{
		Name: s.Name, Spec: s.Spec, Synced: s.Synced, Services: s.Services,
		Instances: wire.ClampInt32(s.Instances), UpdatedBy: s.UpdatedBy,
	}
	if s.Listed {
		out.Lag = durationpb.New(s.Lag)
	}
	for _, p := range s.Problems {
		m := &fairleadv1.IntegrationProblem{Reason: string(p.Reason), Subject: p.Subject, Message: p.Message, Remedy: p.Remedy}
		if !p.Since.IsZero() {
			m.Since = timestamppb.New(p.Since)
		}
		out.Problems = append(out.Problems, m)
	}
	return out
}
