package api

import (
	"context"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
	"github.com/fairlead-platform/fairlead/internal/server/peering"
)

// peerConnectTimeout limits how long AddPeer waits for the first update. The peer is stored regardless.
const peerConnectTimeout = 2 * time.Second

// peeringAPI serves the RPCs that manage peers and exports.
type peeringAPI struct{ peering *peering.Manager }

func (a peeringAPI) CreatePeerToken(ctx context.Context, req *fairleadv1.CreatePeerTokenRequest) (*fairleadv1.CreatePeerTokenResponse, error) {
	token, expiresAt, err := a.peering.CreateToken(ctx, req.GetName(), req.GetTtl().AsDuration(), req.GetAddresses())
	return &fairleadv1.CreatePeerTokenResponse{Token: token, ExpiresAt: timestampProto(expiresAt)}, err
}

func (a peeringAPI) AddPeer(ctx context.Context, req *fairleadv1.AddPeerRequest) (*fairleadv1.AddPeerResponse, error) {
	result, err := a.peering.Add(ctx, peering.AddRequest{Region: req.GetName(), Token: req.GetToken(), Addresses: req.GetAddresses(), Advertise: req.GetAdvertise()})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, peerConnectTimeout)
	defer cancel()
	out := &fairleadv1.AddPeerResponse{Result: string(result)}
	for {
		peers, _ := a.peering.Peers() // the status is optional
		for _, p := range peers {
			if p.Region == req.GetName() {
				out.Peer = peerProto(p)
			}
		}
		if out.GetPeer().GetState() == string(peering.Connected) || !retry.Sleep(ctx, 10*time.Millisecond) {
			return out, nil
		}
	}
}

func (a peeringAPI) ListPeers(context.Context, *fairleadv1.ListPeersRequest) (*fairleadv1.ListPeersResponse, error) {
	peers, err := a.peering.Peers()
	out := &fairleadv1.ListPeersResponse{}
	for _, p := range peers {
		out.Peers = append(out.Peers, peerProto(p))
	}
	return out, err
}

func (a peeringAPI) RemovePeer(ctx context.Context, req *fairleadv1.RemovePeerRequest) (*fairleadv1.RemovePeerResponse, error) {
	unexported, err := a.peering.Remove(ctx, req.GetName())
	return &fairleadv1.RemovePeerResponse{UnexportedServices: unexported}, err
}

func (a peeringAPI) SetExport(ctx context.Context, req *fairleadv1.SetExportRequest) (*fairleadv1.SetExportResponse, error) {
	e := peering.Export{Service: req.GetService(), To: req.GetSpec().GetTo(), MaxRequests: peering.DefaultMaxRequests, UpdatedBy: authenticatedName(ctx)}
	if req.Spec != nil && req.Spec.MaxRequests != nil {
		e.MaxRequests = int(req.Spec.GetMaxRequests())
	}
	e, result, err := a.peering.SetExport(ctx, e, req.GetDryRun())
	return &fairleadv1.SetExportResponse{Export: exportProto(e), Result: string(result)}, err
}

func (a peeringAPI) DeleteExport(ctx context.Context, req *fairleadv1.DeleteExportRequest) (*fairleadv1.DeleteExportResponse, error) {
	return &fairleadv1.DeleteExportResponse{}, a.peering.DeleteExport(ctx, req.GetService())
}

func (a peeringAPI) ListExports(context.Context, *fairleadv1.ListExportsRequest) (*fairleadv1.ListExportsResponse, error) {
	exports, err := a.peering.Exports()
	out := &fairleadv1.ListExportsResponse{}
	for _, e := range exports {
		out.Exports = append(out.Exports, exportProto(e))
	}
	return out, err
}

func (a peeringAPI) ResolvePeerService(_ context.Context, req *fairleadv1.ResolvePeerServiceRequest) (*fairleadv1.ResolvePeerServiceResponse, error) {
	p, err := a.peering.Resolve(req.GetRegion(), req.GetService())
	if err != nil {
		return nil, err
	}
	v := wire.ResolvedProto(p.Services[req.GetService()].View)
	v.Source, v.Connected, v.Age = "peer", p.Connected, peerAge(p)
	return &fairleadv1.ResolvePeerServiceResponse{View: v}, nil
}

func peerAge(p peering.Status) *durationpb.Duration {
	if p.UpdatedAt.IsZero() {
		return nil
	}
	return durationpb.New(max(time.Since(p.UpdatedAt), 0))
}

func peerProto(p peering.Status) *fairleadv1.PeerInfo {
	return &fairleadv1.PeerInfo{
		Name: p.Region, TrustDomain: p.TrustDomain, State: string(p.State), Age: peerAge(p), LastError: p.LastError,
		Addresses: p.Addresses, Gateways: p.Gateways, ImportedServices: p.Imported, ExportedServices: p.Exported,
		AdmitPercent: wire.ClampInt32(p.AdmitPercent),
	}
}

func exportProto(e peering.Export) *fairleadv1.ExportInfo {
	return &fairleadv1.ExportInfo{Service: e.Service, To: e.To, MaxRequests: wire.ClampInt32(e.MaxRequests), UpdatedBy: e.UpdatedBy}
}
