package volumedata

import (
	"context"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// minVolumeLimit keeps a size without a unit from becoming a limit.
const minVolumeLimit = 1 << 20

// SetVolumeLimit has a volume's host enforce a limit, and stores that for later imports.
func (m *Manager) SetVolumeLimit(ctx context.Context, req *pb.SetVolumeLimitRequest) (*pb.SetVolumeLimitResponse, error) {
	name, limit := req.GetVolume(), req.GetLimitBytes()
	if limit != 0 && limit < minVolumeLimit {
		return nil, errcode.New(errcode.Invalid, "use a size such as 10Gi, or none", "the limit of a volume must be at least 1Mi")
	}
	s, err := m.Load(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.CheckManaged(name); err != nil {
		return nil, err
	}
	v, problem := s.Volume(name), volume.Problem(s.ClusterState, name)
	dataIsLost := problem == volume.HostRetired || problem == volume.DataMissing
	switch {
	case v.Host == "" && len(s.users[name]) == 0:
		return nil, errNoVolume(name)
	case dataIsLost: // the limit applies to the import that replaces it
	case problem != "":
		return nil, s.checkAvailable(name)
	case !s.HasData(name):
		return nil, errcode.New(errcode.Conflict, "first start a workload that mounts it, or import it", "volume %s has not been created yet", name)
	default:
		command := &pb.VolumeCommand{Volume: name, Action: workload.VolumeLimit, LimitBytes: limit}
		if err := m.perform(ctx, v.Host, command, nil, nil); err != nil {
			return nil, err
		}
	}
	var tx records.Tx
	if limit == 0 {
		tx.Add(records.Removal(service.KindVolumeLimit, name))
	} else {
		records.Overwrite(&tx, service.KindVolumeLimit, name, limit)
	}
	return &pb.SetVolumeLimitResponse{}, tx.Commit(context.WithoutCancel(ctx), m.Store) // the host has committed
}

// limitOf returns the size limit of a volume, or zero.
func (m *Manager) limitOf(ctx context.Context, name string) (int64, error) {
	limit, _, _, err := records.Get(ctx, m.Store, service.KindVolumeLimit, name)
	return limit, records.IgnoreCorrupt(err)
}
