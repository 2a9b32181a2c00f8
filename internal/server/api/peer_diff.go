package api

import (
	"context"
	"slices"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/policy"
	"github.com/fairlead-platform/fairlead/internal/model/shiftback"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/server/evacuation"
	"github.com/fairlead-platform/fairlead/internal/server/peerdiff"
	"github.com/fairlead-platform/fairlead/internal/server/peering"
)

// peerDiffAPI serves the RPCs that compare and reconcile regions.
type peerDiffAPI struct {
	reconciler *peerdiff.Reconciler
	editor     regionEditor
}

func (a *peerDiffAPI) DiffPeer(ctx context.Context, req *fairleadv1.DiffPeerRequest) (*fairleadv1.DiffPeerResponse, error) {
	if _, err := a.editor.peering.Peers(); err != nil { // no region, or not the leader
		return nil, err
	}
	all, connected, err := a.reconciler.Diff(ctx, req.GetName())
	out := &fairleadv1.DiffPeerResponse{Region: a.reconciler.Region, Connected: connected}
	for _, s := range all {
		out.Differences = append(out.Differences, peerDifferenceProto(s))
	}
	return out, err
}

func (a *peerDiffAPI) ReconcilePeer(ctx context.Context, req *fairleadv1.ReconcilePeerRequest) (*fairleadv1.ReconcilePeerResponse, error) {
	if req.GetKeep() != "local" && req.GetKeep() != "peer" {
		return nil, errcode.New(errcode.Invalid, "use local or peer", "cannot keep %q", req.GetKeep())
	}
	if _, err := a.editor.peering.Peers(); err != nil {
		return nil, err
	}
	s, err := a.reconciler.Reconcile(ctx, peerdiff.Choice{
		Peer: req.GetName(), ID: req.GetId(), KeepLocal: req.GetKeep() == "local", Actor: authenticatedName(ctx), Reason: req.GetReason(),
	}, a.editor)
	return &fairleadv1.ReconcilePeerResponse{Difference: peerDifferenceProto(s)}, err
}

func peerDifferenceProto(s peerdiff.Status) *fairleadv1.PeerDifference {
	return &fairleadv1.PeerDifference{Id: s.ID(), Item: s.Item(), Local: s.Local, Peer: s.Peer, Action: string(s.Action()), KeptBy: s.KeptBy}
}

// regionEditor implements [peerdiff.Editor].
type regionEditor struct {
	peering     *peering.Manager
	evacuations *evacuation.Manager
	discovery   *discoveryAPI
}

func (e regionEditor) Export(ctx context.Context, service, region string) error {
	all, err := e.peering.Exports()
	if err != nil {
		return err
	}
	export := peering.Export{Service: service, MaxRequests: peering.DefaultMaxRequests}
	if i := slices.IndexFunc(all, func(x peering.Export) bool { return x.Service == service }); i >= 0 {
		export = all[i]
	}
	export.To, export.UpdatedBy = append(slices.Clip(export.To), region), authenticatedName(ctx)
	_, _, err = e.peering.SetExport(ctx, export, false)
	return err
}

func (e regionEditor) EditPolicy(ctx context.Context, service string, edit func(*policy.Policy) error) error {
	r, err := e.discovery.newChangeRequest(ctx, service)
	if err != nil {
		return err
	}
	return e.discovery.settings.EditPolicy(ctx, r, edit)
}

func (e regionEditor) Evacuate(ctx context.Context, region, reason string) error {
	req := shiftback.StartRequest{Target: shiftback.Target{Region: region}, Reason: reason, Actor: authenticatedName(ctx)}
	_, _, err := e.evacuations.Start(ctx, req, false)
	return err
}

func (e regionEditor) Restore(ctx context.Context, region string) error {
	_, err := e.evacuations.Restore(ctx, shiftback.Target{Region: region}, shiftback.Schedule{}, authenticatedName(ctx))
	return err
}
