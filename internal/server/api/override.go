package api

import (
	"context"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/override"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/server/overrides"
)

// overrideAPI serves the RPCs that take instances out of rotation.
type overrideAPI struct{ overrides *overrides.Manager }

func (a *overrideAPI) AddOverride(ctx context.Context, req *fairleadv1.AddOverrideRequest) (*fairleadv1.AddOverrideResponse, error) {
	r, err := a.overrides.Add(ctx, overrides.Request{
		Service: req.GetService(), Instance: req.GetInstance(), Duration: req.GetDuration().AsDuration(),
		Reason: req.GetReason(), Actor: authenticatedName(ctx), ExceedBudget: req.GetExceedBudget(),
	})
	return &fairleadv1.AddOverrideResponse{Override: overrideProto(req.GetService(), r.Override), Budget: disruptionProto(r.Budget)}, err
}

func (a *overrideAPI) ApproveOverride(ctx context.Context, req *fairleadv1.ApproveOverrideRequest) (*fairleadv1.ApproveOverrideResponse, error) {
	r, err := a.overrides.Approve(ctx, req.GetService(), req.GetOverride(), authenticatedName(ctx))
	return &fairleadv1.ApproveOverrideResponse{Override: overrideProto(req.GetService(), r.Override), Budget: disruptionProto(r.Budget)}, err
}

func (a *overrideAPI) RemoveOverride(ctx context.Context, req *fairleadv1.RemoveOverrideRequest) (*fairleadv1.RemoveOverrideResponse, error) {
	removed, err := a.overrides.Remove(ctx, req.GetService(), req.GetOverride(), authenticatedName(ctx))
	out := &fairleadv1.RemoveOverrideResponse{}
	for _, o := range removed {
		out.Removed = append(out.Removed, overrideProto(req.GetService(), o))
	}
	return out, err
}

// ListOverrides returns overrides and pending requests, sorted by service and then by age.
func (a *overrideAPI) ListOverrides(ctx context.Context, req *fairleadv1.ListOverridesRequest) (*fairleadv1.ListOverridesResponse, error) {
	all, err := a.overrides.List(ctx, req.GetService())
	out := &fairleadv1.ListOverridesResponse{}
	for _, r := range all {
		for _, o := range r.Overrides {
			out.Overrides = append(out.Overrides, overrideProto(r.Service, o))
		}
	}
	return out, err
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
