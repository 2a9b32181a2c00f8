package api

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/override"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/server/overrides"
)

// overrideAPI serves the RPCs that take instances out of rotation.
type overrideAPI struct{ overrides *overrides.Manager }

func (a *overrideAPI) AddOverride(ctx context.Context, req *connect.Request[fairleadv1.AddOverrideRequest]) (*connect.Response[fairleadv1.AddOverrideResponse], error) {
	m := req.Msg
	r, err := a.overrides.Add(ctx, overrides.Request{
		Service: m.GetService(), Instance: m.GetInstance(), Duration: m.GetDuration().AsDuration(),
		Reason: m.GetReason(), Actor: authenticatedName(ctx), ExceedBudget: m.GetExceedBudget(),
	})
	return respond(&fairleadv1.AddOverrideResponse{Override: overrideProto(m.GetService(), r.Override), Budget: disruptionProto(r.Budget)}, err)
}

func (a *overrideAPI) ApproveOverride(ctx context.Context, req *connect.Request[fairleadv1.ApproveOverrideRequest]) (*connect.Response[fairleadv1.ApproveOverrideResponse], error) {
	m := req.Msg
	r, err := a.overrides.Approve(ctx, m.GetService(), m.GetOverride(), authenticatedName(ctx))
	return respond(&fairleadv1.ApproveOverrideResponse{Override: overrideProto(m.GetService(), r.Override), Budget: disruptionProto(r.Budget)}, err)
}

func (a *overrideAPI) RemoveOverride(ctx context.Context, req *connect.Request[fairleadv1.RemoveOverrideRequest]) (*connect.Response[fairleadv1.RemoveOverrideResponse], error) {
	m := req.Msg
	removed, err := a.overrides.Remove(ctx, m.GetService(), m.GetOverride(), authenticatedName(ctx))
	out := &fairleadv1.RemoveOverrideResponse{}
	for _, o := range removed {
		out.Removed = append(out.Removed, overrideProto(m.GetService(), o))
	}
	return respond(out, err)
}

// ListOverrides returns overrides and pending requests, sorted by service and then by age.
func (a *overrideAPI) ListOverrides(ctx context.Context, req *connect.Request[fairleadv1.ListOverridesRequest]) (*connect.Response[fairleadv1.ListOverridesResponse], error) {
	all, err := a.overrides.List(ctx, req.Msg.GetService())
	out := &fairleadv1.ListOverridesResponse{}
	for _, r := range all {
		for _, o := range r.Overrides {
			out.Overrides = append(out.Overrides, overrideProto(r.Service, o))
		}
	}
	return respond(out, err)
}

func overrideProto(service string, o override.Override) *fairleadv1.Override {
	return &fairleadv1.Override{
		Service: service, Id: o.ID, Instance: o.Instance, Target: o.Target, Reason: o.Reason,
		RequestedBy: o.RequestedBy, ApprovedBy: o.ApprovedBy, Pending: o.Pending, Duration: durationpb.New(o.Duration),
		RequestedAt: timestampProto(o.RequestedAt), ExpiresAt: timestampProto(o.ExpiresAt),
	}
}

func disruptionProto(a override.Assessment) *fairleadv1.DisruptionStatus {
	return &fairleadv1.DisruptionStatus{Instances: wire.ClampInt32(a.Instances), Unavailable: wire.ClampInt32(a.After), MaxUnavailable: wire.ClampInt32(a.Limit)}
}
