package api

import (
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/restore"
)

// ConfirmRestore ends the region's hold, and waits until the connected gateways have the change.
func (a backupAPI) ConfirmRestore(ctx context.Context, req *pb.ConfirmRestoreRequest) (*pb.ConfirmRestoreResponse, error) {
	opened, sequence, err := restore.Confirm(ctx, a.deps.Store, req.GetNames())
	if err != nil {
		return nil, err
	}
	out := &pb.ConfirmRestoreResponse{Opened: &pb.AccessHold{Tokens: opened.Tokens, Services: opened.Services, Exclusive: opened.Exclusive}}
	if len(opened.Services) == 0 {
		return out, nil
	}
	pending, err := a.deps.state.AwaitGateways(ctx, sequence, routeAckTimeout)
	for _, g := range a.deps.Gateways.States() { // the backup also lists gateways that are gone
		if g.Connected && slices.Contains(pending, g.Name) {
			out.PendingGateways = append(out.PendingGateways, g.Name)
		}
	}
	return out, err
}
