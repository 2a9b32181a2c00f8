package api

import (
	"cmp"
	"context"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// GetRollout returns the progress of a service's latest revision.
func (a *serviceAPI) GetRollout(ctx context.Context, req *fairleadv1.GetRolloutRequest) (*fairleadv1.GetRolloutResponse, error) {
	sources, sourcesErr := a.lists.Status(ctx, req.GetService())
	if _, _, err := a.state.Desired(ctx, req.GetService()); err != nil && sources == nil {
		return nil, err
	}
	r, err := a.readRollout(ctx, req.GetService())
	return &fairleadv1.GetRolloutResponse{Rollout: r, SourceTraffic: sources}, cmp.Or(sourcesErr, err)
}

// PromoteService ends the current step of a rollout, or all of its steps.
func (a *serviceAPI) PromoteService(ctx context.Context, req *fairleadv1.PromoteServiceRequest) (*fairleadv1.PromoteServiceResponse, error) {
	moved := &fairleadv1.PromoteServiceResponse{}
	if handled, err := a.lists.Promote(ctx, req, moved); handled {
		return moved, err
	}
	generation, revision, percent, err := a.writer.Promote(ctx, desiredStateRequest(ctx, req), desired.PromoteOptions{
		Full: req.GetFull(), ExpectedRevision: req.GetExpectedRevision(), ExpectedStep: int(req.GetExpectedStep()),
	})
	return &fairleadv1.PromoteServiceResponse{Generation: generation, Revision: revision, Percent: int32(percent)}, err
}

func (a *serviceAPI) readRollout(ctx context.Context, name string) (*fairleadv1.Rollout, error) {
	catalog, _, _, err := records.Get(ctx, a.Store, service.KindCatalog, name)
	return rolloutProto(a.Leader, name, catalog), err
}

// rolloutStatus returns the rollout in c with the leader's live status. That is left out if it belongs to
// another step, because the leader's cache may be behind the store.
func rolloutStatus(leader Leader, name string, c service.Catalog) service.RolloutStatus {
	stored := c.Rollout
	live, ok := leader.Rollout(name)
	if ok && live.Revision == stored.Revision && live.Generation == stored.Generation && live.Phase == stored.Phase && live.Step == stored.Step {
		return live
	}
	return service.RolloutStatus{Rollout: stored, Serving: service.PercentOf(c.Traffic, stored.Revision)}
}

// rolloutProto returns nil if c has no rollout.
func rolloutProto(leader Leader, name string, c service.Catalog) *fairleadv1.Rollout {
	out := workloadpb.RolloutProto(rolloutStatus(leader, name, c))
	if out != nil {
		out.LastVerified = c.Verified
	}
	return out
}
