package volumedata

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// ImportVolume sends an archive to a host, and then records that the volume is there.
func (m *Manager) ImportVolume(ctx context.Context, stream *connect.ClientStream[pb.ImportVolumeRequest]) (*pb.ImportVolumeResponse, error) {
	errIncomplete := errcode.New(errcode.Invalid, "", "the archive is incomplete; nothing was changed")
	if !stream.Receive() {
		return nil, cmp.Or[error](stream.Err(), errIncomplete)
	}
	next := stream.Msg()
	host, err := m.importVolume(ctx, next, func() (*pb.SessionInput, error) {
		if next == nil {
			if !stream.Receive() {
				return nil, cmp.Or[error](stream.Err(), errIncomplete)
			}
			next = stream.Msg()
		}
		n := min(len(next.GetData()), 32<<10)
		in := &pb.SessionInput{Data: next.GetData()[:n]}
		if next.Data = next.GetData()[n:]; len(next.Data) == 0 {
			in.End, next = next.GetEnd(), nil
		}
		return in, nil
	})
	if err != nil {
		return nil, err
	}
	return &pb.ImportVolumeResponse{Host: host}, nil
}

// importVolume returns the volume's host. input returns the archive's next message, and the data in req is ignored.
func (m *Manager) importVolume(ctx context.Context, req *pb.ImportVolumeRequest, input func() (*pb.SessionInput, error)) (string, error) {
	s, err := m.Load(ctx)
	if err != nil {
		return "", err
	}
	host, err := m.replaceData(ctx, s, req, input)
	return host, s.markUsers(req.GetVolume(), err)
}

// replaceData is importVolume for a state that has been loaded.
func (m *Manager) replaceData(ctx context.Context, s *State, req *pb.ImportVolumeRequest, input func() (*pb.SessionInput, error)) (string, error) {
	name, force := req.GetVolume(), req.GetForce()
	old, host := s.Volume(name), cmp.Or(req.GetHost(), s.hostForImport(name))
	if err := s.checkImport(name, host, force); err != nil {
		return "", err
	}
	if volume.Problem(s.ClusterState, name) != "" && req.GetHost() == "" && len(volume.Copies(s.ClusterState, name, old.Host)) > 0 {
		return "", errcode.New(errcode.Conflict, volume.LostDataHint(s.ClusterState, name),
			"cannot import volume %s without --host: another host may have newer data", name).WithReason(volume.UnusedCopy)
	}
	if req.GetHost() != "" && s.movesTo(name, host) {
		if err := m.prepareUsers(ctx, s, name, host); err != nil {
			return "", err
		}
	}
	limit, err := m.limitOf(ctx, name)
	if err != nil {
		return "", err
	}
	command := &pb.VolumeCommand{Volume: name, Action: workload.VolumeImport, Force: force, Restart: req.GetRestart(), LimitBytes: limit}
	err = m.perform(ctx, host, command, input, nil)
	if errcode.CodeOf(err) == errcode.Exhausted {
		return "", fmt.Errorf("host %s: %w", host, err)
	} else if err != nil {
		return "", err
	}
	ctx = context.WithoutCancel(ctx) // the host has committed
	if err := m.recordImport(ctx, name, host, old.Host, force); err != nil {
		return "", fmt.Errorf("host %s has an unused copy of the archive, but the volume is unchanged: %w", host, err)
	}
	m.awaitImport(ctx, name, host)
	if old.Managed && old.Host != host && !s.IsRetired(old.Host) {
		if err := m.deleteData(ctx, old.Host, name); err != nil {
			return "", fmt.Errorf("volume %s is now on host %s, but its old data remains on host %s: %w", name, host, old.Host, err)
		}
	}
	return host, nil
}

// movesTo reports whether an import on host would take the volume from another that still has it.
func (s *State) movesTo(name, host string) bool {
	from := s.Volume(name).Host
	return s.HasData(name) && from != host && !s.IsRetired(from)
}

// prepareUsers returns an error unless host can run the workloads that have to follow the volume there.
func (m *Manager) prepareUsers(ctx context.Context, s *State, name, host string) error {
	for _, r := range s.revisions {
		if r.State != service.RevisionServing || !slices.Contains(r.Template.VolumeNames(), name) {
			continue
		}
		if err := m.Prepare(ctx, host, r); err != nil {
			return errcode.New(errcode.Conflict, "correct that, or select another host; nothing was changed",
				"cannot move volume %s: host %s cannot run %s: %v", name, host, r.Name, err).WithReason(reasonHostCannotRun)
		}
	}
	return nil
}

// awaitImport waits until the leader knows that host has the volume's data. Until the host's next report, the leader would
// tell the user's next command that the data is gone, and suggest deleting the volume.
func (m *Manager) awaitImport(ctx context.Context, name, host string) {
	for start := time.Now(); time.Since(start) < 5*volumeReportDelay; retry.Sleep(ctx, 50*time.Millisecond) {
		cs := m.ClusterState()
		if cs == nil || !cs.Hosts[host].Connected || volume.HostOf(cs, name) == host && slices.Contains(cs.Hosts[host].ManagedVolumes, name) {
			return
		}
	}
}

// hostForImport returns the host of the volume or of those that are mounted with it, or else the one with the most
// free space. It returns "" if no host is available.
func (s *State) hostForImport(name string) string {
	_, best := volume.Group(s.ClusterState, []string{name}, s.templates)
	if best != "" {
		return best
	}
	for _, host := range slices.Sorted(maps.Keys(s.Hosts)) {
		if h := s.Hosts[host]; h.Reachable() && !h.Kubernetes && s.UnschedulableReason(host) == "" && (best == "" || h.FreeBytes > s.Hosts[best].FreeBytes) {
			best = host
		}
	}
	return best
}

// checkImport returns an error unless the volume's data may be replaced by a copy on host. That host checks its own.
func (s *State) checkImport(name, host string, force bool) error {
	v := s.Volume(name)
	switch err := s.CheckManaged(name); {
	case err != nil:
		return err
	case volume.Problem(s.ClusterState, name) == volume.HostUnreachable && v.Managed:
		return s.checkAvailable(name)
	case !s.Hosts[host].Connected:
		return errcode.New(errcode.Conflict, "select one with --host; see `fairlead get hosts`",
			"cannot import volume %s: host %q is not connected", name, host)
	case v.Host == "" && s.CheckReconciled() != nil:
		return errcode.New(errcode.Conflict, "", "cannot import volume %s yet: %w", name, s.CheckReconciled())
	case !force && (v.Declared || v.Host != host && s.HasData(name)):
		return errcode.New(errcode.Conflict, "to replace it, add --force",
			"volume %s already has data, on another host or in a directory that was declared", name).
			WithReason("VolumeNotEmpty")
	}
	return s.checkNoSlotsElsewhere(name, host)
}

// checkNoSlotsElsewhere returns an error if another host than the given one may run an instance with the volume.
func (s *State) checkNoSlotsElsewhere(name, host string) error {
	for other := range s.Hosts {
		if other == host || s.sessions == nil {
			continue
		}
		if workload := s.sessions.OneOffWithVolume(other, name); workload != "" {
			return errcode.New(errcode.Conflict, "end that command", "cannot move volume %s: `fairlead run %s` uses it on host %s", name, workload, other).
				WithReason(desired.ReasonVolumeInUse)
		}
	}
	for _, r := range s.revisions {
		slots := slices.Concat(r.Slots, r.Leaving)
		if r.Release.Holds(r.Release.Slot.Host) {
			slots = append(slots, r.Release.Slot)
		}
		for _, slot := range slots {
			if slot.Host != host && !s.IsRetired(slot.Host) && slices.Contains(r.Template.VolumeNames(), name) {
				return errcode.New(errcode.Conflict, r.Template.StopHint(r.Service),
					"cannot move volume %s: %s uses it on host %s", name, r.Service, slot.Host).WithReason(desired.ReasonVolumeInUse)
			}
		}
	}
	return nil
}

// recordImport makes host the volume's, unless a workload has begun to use it elsewhere since it was on oldHost.
func (m *Manager) recordImport(ctx context.Context, name, host, oldHost string, force bool) error {
	for {
		v, version, _, err := records.Get(ctx, m.Store, service.KindVolume, name)
		switch {
		case err != nil || v.Managed && v.Host == host && v.Rival == "":
			return err
		case v.Host != "" && v.Host != oldHost:
			return errcode.New(errcode.Conflict, "try again", "volume %s was created on host %s meanwhile", name, v.Host)
		}
		s, err := m.Load(ctx)
		if err == nil {
			err = s.checkNoSlotsElsewhere(name, host)
		}
		if err == nil && !force && v.Host != host && s.HasData(name) {
			err = errcode.New(errcode.Conflict, "to replace it, add --force", "volume %s was written on host %s meanwhile", name, v.Host).
				WithReason("VolumeNotEmpty")
		}
		if err == nil {
			err = records.Save(ctx, m.Store, service.KindVolume, name, version, service.Volume{Host: host, Managed: true})
		}
		if store.AsConflict(err) == nil {
			return err
		}
	}
}

// Import is ImportVolume for an archive that the control plane reads itself. The data in req is ignored.
func (m *Manager) Import(ctx context.Context, req *pb.ImportVolumeRequest, archive io.Reader) (host string, _ error) {
	return m.importVolume(ctx, req, inputOf(archive))
}
