package carotation

import (
	"context"
	"net/http"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

const maxListedDependents = 1000

// Routes implements [leader.RPCServer]. The RPCs need only the store, so any replica serves them.
func (m *Manager) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewCAAPIServiceHandler(m, opts...)
}

// GetCAStatus returns the roots, and what depends on the old one.
func (m *Manager) GetCAStatus(ctx context.Context, _ *pb.GetCAStatusRequest) (*pb.GetCAStatusResponse, error) {
	status, err := m.statusProto(ctx)
	return &pb.GetCAStatusResponse{Status: status}, err
}

// RotateCA calls [Manager.Rotate].
func (m *Manager) RotateCA(ctx context.Context, req *pb.RotateCARequest) (*pb.RotateCAResponse, error) {
	if err := m.Rotate(ctx, req.GetRoot()); err != nil {
		return nil, err
	}
	status, err := m.statusProto(ctx)
	return &pb.RotateCAResponse{Status: status}, err
}

// RetireCA calls [Manager.Retire].
func (m *Manager) RetireCA(ctx context.Context, req *pb.RetireCARequest) (*pb.RetireCAResponse, error) {
	if err := m.Retire(ctx, req.GetForce()); err != nil {
		return nil, err
	}
	status, err := m.statusProto(ctx)
	return &pb.RetireCAResponse{Status: status}, err
}

// GetTrustBundle returns the roots that this replica trusts.
func (m *Manager) GetTrustBundle(context.Context, *pb.GetTrustBundleRequest) (*pb.GetTrustBundleResponse, error) {
	roots := m.CA.Roots()
	return &pb.GetTrustBundleResponse{BundlePem: roots.Bundle(), Version: roots.Version}, nil
}

func (m *Manager) statusProto(ctx context.Context) (*pb.CAStatus, error) {
	roots, dependents, err := m.Status(ctx)
	if err != nil {
		return nil, err
	}
	out := &pb.CAStatus{Phase: string(roots.Phase()), Version: roots.Version, Since: wire.TimestampProto(roots.Since), DependentCount: uint32(len(dependents))}
	for _, root := range roots.Trusted {
		out.Roots = append(out.Roots, &pb.CARoot{Fingerprint: credential.Fingerprint(root), Expires: timestamppb.New(root.NotAfter)})
	}
	for _, d := range dependents[:min(len(dependents), maxListedDependents)] {
		out.Dependents = append(out.Dependents, &pb.CADependent{
			Role: string(d.Role), Name: d.Name, Reason: string(d.Reason), Error: d.Error, Until: wire.TimestampProto(d.Until),
		})
	}
	return out, nil
}
