package api

import (
	"context"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ListRevisions returns a service's revisions, ordered by name, and its last changes.
func (a *serviceAPI) ListRevisions(ctx context.Context, req *fairleadv1.ListRevisionsRequest) (*fairleadv1.ListRevisionsResponse, error) {
	d, catalog, revisions, err := a.readService(ctx, req.GetService())
	if err != nil {
		return nil, err
	}
	sagas, err := a.state.Sagas(ctx, req.GetService())
	if err := records.IgnoreCorrupt(err); err != nil {
		return nil, err
	}
	out := &fairleadv1.ListRevisionsResponse{Revisions: revisionsProto(revisions, catalog)}
	log := service.ChangeLog{Desired: &d, Catalog: &catalog, Sagas: sagas}
	for _, c := range d.Changes {
		outcome, _ := log.Outcome(c)
		change := changeProto(c, outcome)
		if outcome.Findings != nil {
			change.LastLines = outcome.Findings.LastLines
		}
		out.Changes = append(out.Changes, change)
	}
	return out, nil
}

func changeProto(c service.Change, o service.Outcome) *fairleadv1.ServiceChange {
	return &fairleadv1.ServiceChange{
		Generation: c.Generation, Kind: string(c.Kind), By: c.By, At: wire.TimestampProto(c.At), Summary: c.Summary,
		State: string(o.State), Revision: o.Revision, ReasonCode: string(o.Code), Reason: o.Reason,
		FailedRequest: failedRequestProto(o.Findings),
		Diff: wire.MapSlice(c.Diff, func(f service.FieldChange) *fairleadv1.SettingChange {
			return &fairleadv1.SettingChange{Field: f.Field, Before: f.Before, After: f.After}
		}),
	}
}

func failedRequestProto(f *service.Findings) *fairleadv1.FailedRequest {
	if f == nil || f.Conviction.Revision == "" {
		return nil
	}
	c := f.Conviction
	out := &fairleadv1.FailedRequest{
		Status: c.Status, Baseline: c.Baseline, BaselineStatus: c.BaselineStatus, Adverse: c.Adverse, Comparisons: c.Comparisons,
		Rescued: c.Rescued, Unrescued: c.Unrescued, Rehearsed: c.Rehearsed,
	}
	if method, path, ok := strings.Cut(c.Request, " /"); ok {
		out.Method, out.Path = method, "/"+path
	}
	return out
}

// settingsDiff returns the settings that differ, as a viewer may see them.
func settingsDiff(before, after service.Desired) []service.FieldChange {
	return manifest.Changes(serviceProto(before), serviceProto(after))
}
