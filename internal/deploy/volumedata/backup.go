package volumedata

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// importMessageBytes limits the data in a message to a host, so that the message fits a 32 KiB buffer.
const importMessageBytes = 31 << 10

// backupPlan says what a backup does with each volume.
type backupPlan struct {
	byHost  map[string][]string
	omitted []*pb.OmittedVolume
	// unavailable lists the volumes that have data which cannot be read, and problems the reasons.
	unavailable, problems []string
	// main has the revisions that may supply a backup command.
	main []service.Revision
}

func (m *Manager) plan(ctx context.Context, include func(name string) bool) (backupPlan, error) {
	s, err := m.Load(ctx)
	if err != nil {
		return backupPlan{}, err
	}
	names, err := m.names(ctx, s)
	if err != nil {
		return backupPlan{}, err
	}
	catalogs, err := records.ListStrict(ctx, m.Store, service.KindCatalog)
	if err != nil {
		return backupPlan{}, err
	}
	previews, err := records.List(ctx, m.Store, preview.Kind, "")
	if err != nil {
		return backupPlan{}, err
	}
	for _, r := range previews { // a restore deletes them
		names = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(r.Volumes, name) })
	}
	p := backupPlan{byHost: map[string][]string{}, main: volume.MainRevisions(catalogs, s.revisions)}
	omit := func(name string, reason pb.OmittedVolume_Reason) {
		p.omitted = append(p.omitted, &pb.OmittedVolume{Volume: name, Reason: reason})
	}
	for _, name := range names {
		switch stored := s.Volume(name); {
		case s.Hosts[stored.Host].Kubernetes:
			omit(name, pb.OmittedVolume_REASON_KUBERNETES_CLAIM)
		case !stored.Managed && (stored.Declared || s.declared[name]):
			omit(name, pb.OmittedVolume_REASON_DECLARED)
		case !s.HasData(name):
		case !include(name):
			omit(name, pb.OmittedVolume_REASON_EXCLUDED)
		case volume.Problem(s.ClusterState, name) != "":
			p.unavailable = append(p.unavailable, name)
			p.problems = append(p.problems, s.checkAvailable(name).Error())
		default:
			p.byHost[stored.Host] = append(p.byHost[stored.Host], name)
		}
	}
	return p, nil
}

// Names returns the sorted names of the volumes that exist, or that workloads mount.
func (m *Manager) Names(ctx context.Context) ([]string, error) {
	s, err := m.Load(ctx)
	if err != nil {
		return nil, err
	}
	return m.names(ctx, s)
}

func (m *Manager) names(ctx context.Context, s *State) ([]string, error) {
	stored, _, err := m.Store.List(ctx, store.Query{Kind: service.KindVolume.Name})
	names := slices.AppendSeq(slices.Collect(maps.Keys(s.declared)), maps.Keys(s.users))
	for _, d := range stored {
		names = append(names, d.Name)
	}
	slices.Sort(names)
	return slices.Compact(names), err
}

// WithData returns the sorted names of the volumes that a backup must include.
func (m *Manager) WithData(ctx context.Context) ([]string, error) {
	p, err := m.plan(ctx, func(string) bool { return true })
	names := slices.Concat(append(slices.Collect(maps.Values(p.byHost)), p.unavailable)...)
	slices.Sort(names)
	return names, err
}

// Copy passes a consistent archive of each included volume to send, and names the others. If one of the former is not
// available, it fails before it sends anything.
func (m *Manager) Copy(ctx context.Context, include func(name string) bool, send func(*pb.CopyVolumesResponse) error) error {
	p, err := m.plan(ctx, include)
	if err != nil {
		return err
	}
	if len(p.unavailable) > 0 {
		hint := "see `fairlead volume list`; to back up everything else, exclude " + strings.Join(p.unavailable, " and ")
		return errcode.New(errcode.Conflict, hint, "the backup would be incomplete: %s", strings.Join(p.problems, "; ")).WithReason("VolumeUnavailable")
	}
	for _, omitted := range p.omitted {
		if err := send(&pb.CopyVolumesResponse{Omitted: omitted}); err != nil {
			return err
		}
	}
	for _, host := range slices.Sorted(maps.Keys(p.byHost)) {
		if err := m.copyFromHost(ctx, host, p.byHost[host], p.main, send); err != nil {
			return err
		}
	}
	return nil
}

// CopyFiles is like Copy for one volume, but passes on its files as they are, even if it has a backup command.
func (m *Manager) CopyFiles(ctx context.Context, name string, send func(*pb.CopyVolumesResponse) error) error {
	s, err := m.Load(ctx)
	if err != nil {
		return err
	}
	if err := s.checkAvailable(name); err != nil {
		return err
	}
	return m.copyFromHost(ctx, volume.HostOf(s.ClusterState, name), []string{name}, nil, send)
}

// copyFromHost requires the host to send exactly the named volumes, so that it cannot supply another host's. It runs
// no backup commands but those of main.
func (m *Manager) copyFromHost(ctx context.Context, host string, names []string, main []service.Revision, send func(*pb.CopyVolumesResponse) error) error {
	command := &pb.VolumeCommand{Action: workload.VolumeBackUp, Volumes: names}
	disputes := map[string]string{} // by volume
	for _, name := range names {
		sources, err := volume.BackupCommandSources(name, main)
		if err != nil {
			disputes[name] = err.Error()
		}
		for _, r := range sources {
			command.BackupCommands = append(command.BackupCommands, &pb.BackupCommandSource{Volume: name, RevisionUid: r.UID})
		}
	}
	due, current := slices.Clone(names), ""
	var sendErr error
	err := m.perform(ctx, host, command, nil, func(out *pb.SessionOutput) error {
		next := out.GetNextVolume()
		switch i := slices.Index(due, next.GetVolume()); {
		case i >= 0:
			due, current = slices.Delete(due, i, i+1), next.GetVolume()
			next.Host, next.Snapshot = host, ""
			next.CommandFailure = cmp.Or(disputes[current], next.GetCommandFailure())
			sendErr = send(&pb.CopyVolumesResponse{NextVolume: next})
		case next != nil || current == "":
			return errors.New("it sent data that was not requested")
		case out.GetDiscardVolume():
			due, current = append(due, current), ""
			sendErr = send(&pb.CopyVolumesResponse{DiscardVolume: true})
		default:
			sendErr = send(&pb.CopyVolumesResponse{Data: out.GetData()})
		}
		return sendErr
	})
	if err == nil && len(due) > 0 {
		err = fmt.Errorf("it did not send volume %s", due[0])
	}
	if err == nil || sendErr != nil {
		return sendErr
	}
	return fmt.Errorf("host %s, which has %s: %w", host, strings.Join(names, " and "), err)
}

// Restore makes an archive the data of a volume, and returns its host. With replace, the volume may have data, and
// the instances that mount it are restarted.
func (m *Manager) Restore(ctx context.Context, name string, archive io.Reader, replace bool) (host string, _ error) {
	s, err := m.Load(ctx)
	if err != nil {
		return "", err
	}
	lostWithHost := volume.Problem(s.ClusterState, name) == volume.HostRetired
	return m.importVolume(ctx, &pb.ImportVolumeRequest{Volume: name, Force: replace || lostWithHost, Restart: replace}, inputOf(archive))
}

// Swap is like Restore with replace, for a volume whose host has its data. It then passes the data that it has replaced to send,
// as Copy does. Once it has called send, the archive is the volume's data, even if it fails.
func (m *Manager) Swap(ctx context.Context, name string, archive io.Reader, send func(*pb.CopyVolumesResponse) error) (host string, _ error) {
	s, err := m.Load(ctx)
	if err != nil {
		return "", err
	}
	host = volume.HostOf(s.ClusterState, name)
	if err := cmp.Or(s.checkAvailable(name), s.checkImport(name, host, true)); err != nil {
		return "", err
	}
	limit, err := m.limitOf(ctx, name)
	if err != nil {
		return "", err
	}
	begin := sync.OnceValue(func() error {
		return send(&pb.CopyVolumesResponse{NextVolume: &pb.VolumeCopy{Volume: name, Host: host, Method: pb.VolumeCopy_METHOD_IDLE}})
	})
	command := &pb.VolumeCommand{Volume: name, Action: workload.VolumeSwap, LimitBytes: limit}
	return host, m.perform(ctx, host, command, inputOf(archive), func(out *pb.SessionOutput) error {
		if err := begin(); err != nil {
			return err
		}
		return send(&pb.CopyVolumesResponse{Data: out.GetData()})
	})
}

// Rehearse makes a host unpack an archive as if to import it, and then delete it.
func (m *Manager) Rehearse(ctx context.Context, host, name string, archive io.Reader) error {
	return m.perform(ctx, host, &pb.VolumeCommand{Volume: name, Action: workload.VolumeRehearseImport}, inputOf(archive), nil)
}

// inputOf returns the messages that carry r to a host. Only the real end of r ends the input.
func inputOf(r io.Reader) func() (*pb.SessionInput, error) {
	return func() (*pb.SessionInput, error) {
		in := &pb.SessionInput{Data: make([]byte, importMessageBytes)}
		n, err := r.Read(in.Data)
		in.Data = in.Data[:n]
		if err == io.EOF {
			in.End = true
			return in, nil
		}
		return in, err
	}
}
