package api

import (
	"context"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/volumedata"
)

// measureTimeout limits how long a listing waits for the sizes of volumes.
const measureTimeout = 2 * time.Second

// volumeAPI implements VolumeAPIService.
type volumeAPI struct {
	*volumedata.Manager
	authorizer authorizer
}

// ListVolumes describes the volumes that exist or that workloads mount.
func (a volumeAPI) ListVolumes(ctx context.Context, _ *pb.ListVolumesRequest) (*pb.ListVolumesResponse, error) {
	user := a.authorizer.permissions(ctx)
	volumes, err := a.List(ctx, measureTimeout, func(name string) (bool, error) { return user.allows(ctx, rbac.ReadServices, name) })
	if err != nil {
		return nil, err
	}
	return &pb.ListVolumesResponse{Volumes: volumes}, nil
}

// Volumes lets backups read and replace the data of volumes. It works only on the leader.
type Volumes struct {
	*volumedata.Manager
	admin *adminAPI
}

// Volumes returns the access to volumes that backups need.
func (a *API) Volumes() Volumes { return Volumes{a.deps.volumes, &adminAPI{a.deps}} }

// RetireHost retires a host, and revokes its identity.
func (v Volumes) RetireHost(ctx context.Context, name string) error {
	_, err := v.admin.RetireHost(ctx, &pb.RetireHostRequest{Name: name})
	return err
}
