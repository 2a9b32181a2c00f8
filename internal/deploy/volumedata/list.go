package volumedata

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// List returns the visible volumes, with the sizes that hosts report within the timeout.
func (m *Manager) List(ctx context.Context, timeout time.Duration, isVisible func(name string) (bool, error)) (out []*pb.VolumeStatus, _ error) {
	s, err := m.Load(ctx)
	if err != nil {
		return nil, err
	}
	stored, _, err := m.Store.List(ctx, store.Query{Kind: service.KindVolume.Name})
	if err != nil {
		return nil, err
	}
	names := slices.AppendSeq(slices.Collect(maps.Keys(s.users)), maps.Keys(s.declared))
	for _, d := range stored {
		if v := s.Volume(d.Name); v.Host != "" || v.Declared {
			names = append(names, d.Name)
		}
	}
	copies := map[string][]string{} // hosts by volume
	for _, host := range slices.Sorted(maps.Keys(s.Hosts)) {
		for _, name := range s.Hosts[host].ManagedVolumes {
			if s.Hosts[host].Connected {
				names, copies[name] = append(names, name), append(copies[name], host)
			}
		}
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if visible, err := isVisible(name); err != nil {
			return nil, err
		} else if !visible { // measure only what the caller will see
			continue
		}
		v := s.Volume(name)
		status := &pb.VolumeStatus{
			Name: name, Host: v.Host, Managed: v.Managed || volume.IsNew(s.ClusterState, name),
			Workloads: s.users[name], Problem: volume.Problem(s.ClusterState, name),
		}
		if !v.Created.IsZero() {
			status.CreatedAt = timestamppb.New(v.Created)
		}
		if status.LimitBytes, err = m.limitOf(ctx, name); err != nil {
			return nil, err
		}
		out = append(out, status)
		for _, host := range copies[name] {
			problem := volume.UnusedCopy
			if v.Rival != "" && (status.Problem == volume.CopyConflict || status.Problem == volume.HostUnreachable) {
				problem = volume.CopyConflict
			}
			if host != v.Host {
				out = append(out, &pb.VolumeStatus{Name: name, Host: host, Managed: true, Problem: problem})
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m.measure(ctx, s, out)
	return out, nil
}

// hostToMeasure returns a host that has the volume's files, or "". Network storage is not measured, because listing it can cost money.
func (s *State) hostToMeasure(v *pb.VolumeStatus) string {
	if (workload.VolumeMount{Name: v.Name}).OnNetwork() {
		return ""
	}
	if v.Host != "" || v.Managed {
		return v.Host
	}
	for _, name := range slices.Sorted(maps.Keys(s.Hosts)) {
		if h := s.Hosts[name]; h.Connected && slices.Contains(h.Volumes, v.Name) {
			return name
		}
	}
	return ""
}

// measure sets the sizes that hosts report before ctx is done.
func (m *Manager) measure(ctx context.Context, s *State, volumes []*pb.VolumeStatus) {
	var group errgroup.Group
	group.SetLimit(8)
	for _, v := range volumes {
		host := s.hostToMeasure(v)
		if host == "" || v.Problem != "" && v.Problem != volume.UnusedCopy && v.Problem != volume.CopyConflict {
			continue
		}
		group.Go(func() error {
			return m.perform(ctx, host, &pb.VolumeCommand{Volume: v.Name, Action: workload.VolumeMeasure}, nil, func(out *pb.SessionOutput) error {
				if size, err := strconv.ParseInt(string(out.GetData()), 10, 64); err == nil {
					v.SizeBytes = &size
				}
				return nil
			})
		})
	}
	_ = group.Wait() // sizes are optional
}
