package api

import (
	"context"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/sink"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/server/sinks"
)

// sinkAPI serves the RPCs that manage sinks.
type sinkAPI struct{ sinks *sinks.Manager }

func (a *sinkAPI) SetSink(ctx context.Context, req *fairleadv1.SetSinkRequest) (*fairleadv1.SetSinkResponse, error) {
	r, err := a.sinks.Set(ctx, req.GetName(), req.GetSpec(), sinks.SetOptions{By: authenticatedName(ctx), DryRun: req.GetDryRun()})
	return &fairleadv1.SetSinkResponse{
		Result: r.Result, Reachable: r.Reachable, Changes: convertAll(r.Changes, sinkChangeProto), Problems: convertAll(r.Problems, sinkProblemProto),
	}, err
}

func (a *sinkAPI) DeleteSink(ctx context.Context, req *fairleadv1.DeleteSinkRequest) (*fairleadv1.DeleteSinkResponse, error) {
	changes, deleted, err := a.sinks.Delete(ctx, req.GetName(), sinks.DeleteOptions{KeepEntries: req.GetKeepEntries(), Force: req.GetForce(), DryRun: req.GetDryRun()})
	return &fairleadv1.DeleteSinkResponse{Changes: convertAll(changes, sinkChangeProto), Deleted: deleted}, err
}

func (a *sinkAPI) ListSinks(context.Context, *fairleadv1.ListSinksRequest) (*fairleadv1.ListSinksResponse, error) {
	all, err := a.sinks.List()
	return &fairleadv1.ListSinksResponse{Sinks: convertAll(all, sinkProto)}, err
}

func sinkProto(s sinks.Status) *fairleadv1.Sink {
	return &fairleadv1.Sink{
		Name: s.Name, Spec: s.Spec, Type: s.Type, Destination: s.Destination, State: fairleadv1.SinkState(s.State), Lag: durationpb.New(s.Lag),
		Entries: wire.ClampInt32(s.Entries), DesiredEntries: wire.ClampInt32(s.Desired),
		Problems: convertAll(s.Problems, sinkProblemProto), UpdatedBy: s.UpdatedBy,
	}
}

func sinkProblemProto(p sink.Problem) *fairleadv1.IntegrationProblem {
	return &fairleadv1.IntegrationProblem{Reason: string(p.Reason), Message: p.Message, Remedy: p.Remedy, Since: timestampProto(p.Since)}
}

func sinkChangeProto(c sink.Change) *fairleadv1.SinkChange {
	return &fairleadv1.SinkChange{Action: string(c.Action), Address: sink.FormatAddress(c.Address), Weight: wire.ClampInt32(c.Weight)}
}

// sinkSections returns the part of `fairlead explain` about a service's sinks, if it has any.
func sinkSections(m *sinks.Manager, service string) []*fairleadv1.ExplainSection {
	if lines := m.Explain(service); len(lines) > 0 {
		return []*fairleadv1.ExplainSection{{Title: "sinks", Lines: conditionsProto(lines)}}
	}
	return nil
}
