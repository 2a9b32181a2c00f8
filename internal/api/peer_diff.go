package api

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/region/evacuation"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// RegionEditor returns an editor that changes resources as the caller, with the checks of the resource API.
func (a *API) RegionEditor(evacuations *evacuation.Manager) peering.Editor {
	return regionEditor{evacuations, a.resources}
}

// regionEditor implements [peering.Editor].
type regionEditor struct {
	evacuations *evacuation.Manager
	resources   *resourceAPI
}

func (e regionEditor) Export(ctx context.Context, service, region string) error {
	return e.resources.edit(ctx, "Export", service, func(m proto.Message) error {
		spec := m.(*fairleadv1.ExportSpec)
		spec.To = append(spec.To, region)
		return nil
	})
}

func (e regionEditor) EditPolicy(ctx context.Context, service string, edit func(*policy.Policy) error) error {
	return e.resources.edit(ctx, "Service", service, func(m proto.Message) error {
		spec, p := m.(*fairleadv1.ServiceSettings), policy.DefaultPolicy()
		err := cmp.Or(protoToStruct(spec.GetPolicy(), &p), edit(&p))
		spec.Policy = withoutDefaults(policyProto(p), policyProto(policy.DefaultPolicy()))
		return err
	})
}

func (e regionEditor) Evacuate(ctx context.Context, region, reason string) error {
	_, err := e.evacuations.StartFailover(ctx, &fairleadv1.StartFailoverRequest{Region: region, Reason: reason})
	return err
}

func (e regionEditor) Restore(ctx context.Context, region string) error {
	_, err := e.evacuations.RestoreFailover(ctx, &fairleadv1.RestoreFailoverRequest{Region: region})
	return err
}
