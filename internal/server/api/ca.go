package api

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/credential"
	"github.com/fairlead-platform/fairlead/internal/server/carotation"
)

const maxListedDependents = 1000

// caAPI serves the RPCs that show and rotate the CA. They need only the store, so any replica serves them.
type caAPI struct{ rotation *carotation.Manager }

func (a caAPI) GetCAStatus(ctx context.Context, _ *pb.GetCAStatusRequest) (*pb.GetCAStatusResponse, error) {
	status, err := a.status(ctx)
	return &pb.GetCAStatusResponse{Status: status}, err
}

func (a caAPI) RotateCA(ctx context.Context, req *pb.RotateCARequest) (*pb.RotateCAResponse, error) {
	if err := a.rotation.Rotate(ctx, req.GetRoot()); err != nil {
		return nil, err
	}
	status, err := a.status(ctx)
	return &pb.RotateCAResponse{Status: status}, err
}

func (a caAPI) RetireCA(ctx context.Context, req *pb.RetireCARequest) (*pb.RetireCAResponse, error) {
	if err := a.rotation.Retire(ctx, req.GetForce()); err != nil {
		return nil, err
	}
	status, err := a.status(ctx)
	return &pb.RetireCAResponse{Status: status}, err
}

func (a caAPI) GetTrustBundle(context.Context, *pb.GetTrustBundleRequest) (*pb.GetTrustBundleResponse, error) {
	roots := a.rotation.CA.Roots()
	return &pb.GetTrustBundleResponse{BundlePem: roots.Bundle(), Version: roots.Version}, nil
}

func (a caAPI) status(ctx context.Context) (*pb.CAStatus, error) {
	roots, dependents, err := a.rotation.Status(ctx)
	if err != nil {
		return nil, err
	}
	m := &pb.CAStatus{Phase: string(roots.Phase()), Version: roots.Version, DependentCount: uint32(len(dependents))}
	if !roots.Since.IsZero() {
		m.Since = timestamppb.New(roots.Since)
	}
	for _, root := range roots.Trusted {
		m.Roots = append(m.Roots, &pb.CARoot{Fingerprint: credential.Fingerprint(root), Expires: timestamppb.New(root.NotAfter)})
	}
	for _, d := range dependents[:min(len(dependents), maxListedDependents)] {
		x := &pb.CADependent{Role: string(d.Role), Name: d.Name, Reason: string(d.Reason), Error: d.Error}
		if !d.Until.IsZero() {
			x.Until = timestamppb.New(d.Until)
		}
		m.Dependents = append(m.Dependents, x)
	}
	return m, nil
}
