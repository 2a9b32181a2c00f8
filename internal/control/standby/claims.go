package standby

import (
	"context"
	"net/http"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
)

// SendClaim passes c to the [ClaimServer] of the replica at address, and returns its answer.
func (px *Proxy) SendClaim(ctx context.Context, address string, c leader.Claim) (promised bool, _ error) {
	client := fairleadv1connect.NewReplicaServiceClient(&http.Client{Transport: px.transport}, "https://"+address)
	resp, err := client.ClaimLeadership(ctx, &pb.ClaimLeadershipRequest{Epoch: c.Epoch, Standby: c.Standby, Starved: c.Starved, Backlog: c.Backlog})
	return resp.GetPromised(), err
}

// ClaimServer passes other replicas' claims to an Elector.
type ClaimServer struct{ Elector *leader.Elector }

// Routes implements [leader.RPCServer].
func (s ClaimServer) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewReplicaServiceHandler(s, opts...)
}

// ClaimLeadership implements ReplicaService.
func (s ClaimServer) ClaimLeadership(_ context.Context, req *pb.ClaimLeadershipRequest) (*pb.ClaimLeadershipResponse, error) {
	claim := leader.Claim{Epoch: req.GetEpoch(), Standby: req.GetStandby(), Starved: req.GetStarved(), Backlog: req.GetBacklog()}
	return &pb.ClaimLeadershipResponse{Promised: s.Elector.Answer(claim)}, nil
}
