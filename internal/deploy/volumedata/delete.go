package volumedata

import (
	"context"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// DeleteVolume deletes a volume's data, and then its record.
func (m *Manager) DeleteVolume(ctx context.Context, req *pb.DeleteVolumeRequest) (*pb.DeleteVolumeResponse, error) {
	name := req.GetVolume()
	s, err := m.Load(ctx)
	if err != nil {
		return nil, err
	}
	v, problem := s.Volume(name), volume.Problem(s.ClusterState, name)
	// Without data, there is nothing to take from the workloads, which then start afresh.
	lost := v.Managed && (problem == volume.HostRetired || problem == volume.DataMissing || problem == "" && !s.HasData(name))
	switch err := s.CheckManaged(name); {
	case err != nil:
		return nil, err
	case v.Host == "" && !v.Declared:
		return nil, errNoVolume(name)
	case problem == volume.CopyConflict:
		return nil, s.checkAvailable(name)
	case len(s.users[name]) > 0 && (!lost || !req.GetForce()):
		hint := "delete them, or deploy them without the volume; to replace its data instead, stop them and run `fairlead volume import " +
			name + " FILE --force`"
		if lost && len(volume.Copies(s.ClusterState, name, v.Host)) > 0 {
			hint = volume.LostDataHint(s.ClusterState, name)
		} else if lost {
			hint = "it has no data; to let them start with a new one, add --force"
		}
		refusal := errcode.New(errcode.Conflict, hint, "cannot delete volume %s: these workloads mount it: %s", name, strings.Join(s.users[name], ", "))
		return nil, s.markUsers(name, refusal.WithReason(desired.ReasonVolumeInUse))
	case !req.GetForce() && (!v.Managed || problem == volume.HostUnreachable):
		return nil, errcode.New(errcode.Conflict, "to forget the volume and leave its files where they are, add --force",
			"cannot delete the data of volume %s: its host is not connected, or no longer declares it", name).WithReason(volume.HostUnreachable)
	case s.Hosts[v.Host].Connected:
		if err := m.deleteData(ctx, v.Host, name); err != nil {
			return nil, s.markUsers(name, err)
		}
	}
	return &pb.DeleteVolumeResponse{}, m.Forget(context.WithoutCancel(ctx), name)
}

// Forget deletes the records of a volume.
func (m *Manager) Forget(ctx context.Context, name string) error {
	var tx records.Tx
	tx.Add(records.Removal(service.KindVolume, name))
	tx.Add(records.Removal(desired.KindVolumeOwner, name))
	tx.Add(records.Removal(service.KindVolumeLimit, name))
	return tx.Commit(ctx, m.Store)
}

// deleteData deletes a host's copy of a volume. It then waits until the host's reports no longer list it, since
// the leader records the volumes that they reveal.
func (m *Manager) deleteData(ctx context.Context, host, name string) error {
	listed := func() bool {
		cs := m.ClusterState()
		return cs != nil && slices.Contains(cs.Hosts[host].ManagedVolumes, name)
	}
	wasListed := listed()
	if err := m.perform(ctx, host, &pb.VolumeCommand{Volume: name, Action: workload.VolumeDelete}, nil, nil); err != nil {
		return err
	}
	for start := time.Now(); time.Since(start) < 5*volumeReportDelay; retry.Sleep(context.WithoutCancel(ctx), 50*time.Millisecond) {
		if listed() {
			wasListed = true
		} else if wasListed || time.Since(start) > volumeReportDelay {
			break
		}
	}
	return nil
}
