package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	// measureTimeout limits how long a listing waits for the sizes of volumes.
	measureTimeout = 2 * time.Second
	// volumeReportDelay is how long the leader may take to learn that a host has created or deleted a volume.
	volumeReportDelay = 2 * time.Second

	reasonVolumeNotManaged = "VolumeNotManaged"
)

// volumeAPI implements VolumeAPIService.
type volumeAPI struct{ *deps }

// volumeState is what the leader knows about all volumes at one time.
type volumeState struct {
	*service.ClusterState
	declared  map[string]bool     // by a host that is not retired
	users     map[string][]string // the sorted workloads that mount each volume, or may return to doing so
	templates []workload.Template
	revisions []service.Revision
	sessions  Sessions // may be nil
}

func (a volumeAPI) load(ctx context.Context) (*volumeState, error) {
	s := &volumeState{ClusterState: a.Leader.ClusterState(), declared: map[string]bool{}, users: map[string][]string{}}
	if s.ClusterState == nil {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "the control plane has no leader yet")
	}
	hosts, err := records.List(ctx, a.Store, service.KindHost, "")
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		names := strings.Fields(h.DeclaredVolumes)
		if live := s.Hosts[h.Name]; live.Connected {
			names = live.Volumes
		}
		for _, name := range names {
			if !h.Retired {
				s.declared[name] = true
			}
		}
	}
	definitions, revisions, err := state.References(ctx, a.Store)
	s.templates, s.revisions, s.sessions = state.Templates(definitions), revisions, a.Sessions
	for _, d := range state.InUse(definitions, revisions) {
		for _, name := range d.Template.VolumeNames() {
			if i, found := slices.BinarySearch(s.users[name], d.Name); !found {
				s.users[name] = slices.Insert(s.users[name], i, d.Name)
			}
		}
	}
	return s, err
}

// hasData reports whether the volume is managed, and has been created.
func (s *volumeState) hasData(name string) bool {
	v := s.Volume(name)
	return v.Managed && (!v.Created.IsZero() || slices.Contains(s.Hosts[v.Host].ManagedVolumes, name))
}

// checkManaged returns an error unless Fairlead may have, or create, the data of the named volume.
func (s *volumeState) checkManaged(name string) error {
	if err := workload.CheckVolumeName(name); err != nil {
		return err
	}
	if !workload.CanManageVolume(name) || s.declared[name] && !s.Volume(name).Managed {
		return errcode.New(errcode.Invalid, "use the tools of its storage, on a host that declares it",
			"volume %s is not managed: hosts declare it with --volume", name).WithReason(reasonVolumeNotManaged)
	}
	return nil
}

func errNoVolume(name string) error {
	return errcode.New(errcode.NotFound, "to list volumes, run: fairlead volume list", "volume %q not found", name)
}

// ListVolumes describes the volumes that exist or that workloads mount.
func (a volumeAPI) ListVolumes(ctx context.Context, _ *pb.ListVolumesRequest) (*pb.ListVolumesResponse, error) {
	user := a.authorizer.permissions(ctx)
	volumes, err := a.list(ctx, measureTimeout, func(name string) (bool, error) { return user.allows(ctx, rbac.ReadServices, name) })
	if err != nil {
		return nil, err
	}
	return &pb.ListVolumesResponse{Volumes: volumes}, nil
}

// list returns the visible volumes, with the sizes that hosts report within the timeout.
func (a volumeAPI) list(ctx context.Context, timeout time.Duration, isVisible func(name string) (bool, error)) (out []*pb.VolumeStatus, _ error) {
	s, err := a.load(ctx)
	if err != nil {
		return nil, err
	}
	stored, _, err := a.Store.List(ctx, store.Query{Kind: service.KindVolume.Name})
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
		if status.LimitBytes, err = a.limitOf(ctx, name); err != nil {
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
	a.measure(ctx, s, out)
	return out, nil
}

// hostToMeasure returns a host that has the volume's files, or "". Network storage is not measured, because listing it can cost money.
func (s *volumeState) hostToMeasure(v *pb.VolumeStatus) string {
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
func (a volumeAPI) measure(ctx context.Context, s *volumeState, volumes []*pb.VolumeStatus) {
	var group errgroup.Group
	group.SetLimit(8)
	for _, v := range volumes {
		host := s.hostToMeasure(v)
		if host == "" || v.Problem != "" && v.Problem != volume.UnusedCopy && v.Problem != volume.CopyConflict {
			continue
		}
		group.Go(func() error {
			return a.perform(ctx, host, &pb.VolumeCommand{Volume: v.Name, Action: workload.VolumeMeasure}, nil, func(out *pb.SessionOutput) error {
				if size, err := strconv.ParseInt(string(out.GetData()), 10, 64); err == nil {
					v.SizeBytes = &size
				}
				return nil
			})
		})
	}
	_ = group.Wait() // sizes are optional
}

// perform runs a command on a host. input returns its next message, and output receives the host's. Each may be nil.
func (a volumeAPI) perform(ctx context.Context, host string, cmd *pb.VolumeCommand,
	input func() (*pb.SessionInput, error), output func(*pb.SessionOutput) error,
) error {
	session, err := a.Sessions.OpenSession(ctx, host, &pb.SessionStart{Action: &pb.SessionStart_Volume{Volume: cmd}})
	if err != nil {
		return err
	}
	defer session.Close()
	result := make(chan error, 1)
	go func() {
		defer session.Close() // ends a Send that the host no longer reads
		out, err := session.Recv()
		for err == nil && out.ExitCode == nil {
			if output != nil {
				err = output(out)
			}
			if err == nil {
				out, err = session.Recv()
			}
		}
		result <- err
	}()
	for ended := input == nil; !ended; {
		in, err := input()
		if err != nil {
			session.Close()
			<-result
			return err
		}
		ended = session.Send(in) != nil || in.GetEnd() // the result has the cause of a failure
	}
	return <-result
}

// ExportVolume streams a managed volume from its host.
func (a volumeAPI) ExportVolume(ctx context.Context, req *pb.ExportVolumeRequest, stream *connect.ServerStream[pb.ExportVolumeResponse]) error {
	name := req.GetVolume()
	s, err := a.load(ctx)
	if err != nil {
		return err
	}
	if err := cmp.Or(s.checkManaged(name), s.checkAvailable(name)); err != nil {
		return err
	}
	cmd := &pb.VolumeCommand{Volume: name, Action: workload.VolumeExport, Force: req.GetForce()}
	return a.perform(ctx, volume.HostOf(s.ClusterState, name), cmd, nil, func(out *pb.SessionOutput) error {
		return stream.Send(&pb.ExportVolumeResponse{Data: out.GetData(), Notice: out.GetNotice()})
	})
}

// checkAvailable returns an error unless the volume is managed, and its host can be asked for the data.
func (s *volumeState) checkAvailable(name string) error {
	switch v, problem := s.Volume(name), volume.Problem(s.ClusterState, name); {
	case !v.Managed:
		return errNoVolume(name)
	case problem == volume.HostUnreachable:
		return errcode.New(errcode.Conflict, "reconnect the host; if it is gone for good, run `fairlead cluster hosts retire "+v.Host+"`",
			"volume %s is on host %s, which is not connected", name, v.Host).WithReason(problem)
	case problem == volume.CopyConflict:
		return errcode.New(errcode.Conflict, volume.LostDataHint(s.ClusterState, name), "the data of volume %s on host %s may be outdated", name, v.Host).WithReason(problem)
	case problem != "":
		return errcode.New(errcode.Conflict, volume.LostDataHint(s.ClusterState, name), "the data of volume %s was on host %s, and is gone", name, v.Host).WithReason(problem)
	}
	return nil
}

// DeleteVolume deletes a volume's data, and then its record.
func (a volumeAPI) DeleteVolume(ctx context.Context, req *pb.DeleteVolumeRequest) (*pb.DeleteVolumeResponse, error) {
	name := req.GetVolume()
	s, err := a.load(ctx)
	if err != nil {
		return nil, err
	}
	v, problem := s.Volume(name), volume.Problem(s.ClusterState, name)
	// Without data, there is nothing to take from the workloads, which then start afresh.
	lost := v.Managed && (problem == volume.HostRetired || problem == volume.DataMissing || problem == "" && !s.hasData(name))
	switch err := s.checkManaged(name); {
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
		return nil, errcode.New(errcode.Conflict, hint, "cannot delete volume %s: these workloads mount it: %s", name, strings.Join(s.users[name], ", ")).
			WithReason(desired.ReasonVolumeInUse)
	case !req.GetForce() && (!v.Managed || problem == volume.HostUnreachable):
		return nil, errcode.New(errcode.Conflict, "to forget the volume and leave its files where they are, add --force",
			"cannot delete the data of volume %s: its host is not connected, or no longer declares it", name).WithReason(volume.HostUnreachable)
	case s.Hosts[v.Host].Connected:
		if err := a.deleteData(ctx, v.Host, name); err != nil {
			return nil, err
		}
	}
	return &pb.DeleteVolumeResponse{}, a.forget(context.WithoutCancel(ctx), name)
}

// forget deletes the records of a volume.
func (a volumeAPI) forget(ctx context.Context, name string) error {
	var tx records.Tx
	tx.Add(records.Removal(service.KindVolume, name))
	tx.Add(records.Removal(desired.KindVolumeOwner, name))
	tx.Add(records.Removal(service.KindVolumeLimit, name))
	return tx.Commit(ctx, a.Store)
}

// deleteData deletes a host's copy of a volume. It then waits until the host's reports no longer list it, since
// the leader records the volumes that they reveal.
func (a volumeAPI) deleteData(ctx context.Context, host, name string) error {
	listed := func() bool {
		cs := a.Leader.ClusterState()
		return cs != nil && slices.Contains(cs.Hosts[host].ManagedVolumes, name)
	}
	wasListed := listed()
	if err := a.perform(ctx, host, &pb.VolumeCommand{Volume: name, Action: workload.VolumeDelete}, nil, nil); err != nil {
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

// ImportVolume sends an archive to a host, and then records that the volume is there.
func (a volumeAPI) ImportVolume(ctx context.Context, stream *connect.ClientStream[pb.ImportVolumeRequest]) (*pb.ImportVolumeResponse, error) {
	errIncomplete := errcode.New(errcode.Invalid, "", "the archive is incomplete; nothing was changed")
	if !stream.Receive() {
		return nil, cmp.Or[error](stream.Err(), errIncomplete)
	}
	next := stream.Msg()
	host, err := a.importVolume(ctx, next, func() (*pb.SessionInput, error) {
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
func (a volumeAPI) importVolume(ctx context.Context, req *pb.ImportVolumeRequest, input func() (*pb.SessionInput, error)) (string, error) {
	name, force := req.GetVolume(), req.GetForce()
	s, err := a.load(ctx)
	if err != nil {
		return "", err
	}
	old, host := s.Volume(name), cmp.Or(req.GetHost(), s.hostForImport(name))
	if err := s.checkImport(name, host, force); err != nil {
		return "", err
	}
	if volume.Problem(s.ClusterState, name) != "" && req.GetHost() == "" && len(volume.Copies(s.ClusterState, name, old.Host)) > 0 {
		return "", errcode.New(errcode.Conflict, volume.LostDataHint(s.ClusterState, name),
			"cannot import volume %s without --host: another host may have newer data", name).WithReason(volume.UnusedCopy)
	}
	limit, err := a.limitOf(ctx, name)
	if err != nil {
		return "", err
	}
	command := &pb.VolumeCommand{Volume: name, Action: workload.VolumeImport, Force: force, Restart: req.GetRestart(), LimitBytes: limit}
	err = a.perform(ctx, host, command, input, nil)
	if errcode.CodeOf(err) == errcode.Exhausted {
		return "", fmt.Errorf("host %s: %w", host, err)
	} else if err != nil {
		return "", err
	}
	ctx = context.WithoutCancel(ctx) // the host has committed
	if err := a.recordImport(ctx, name, host, old.Host, force); err != nil {
		return "", fmt.Errorf("host %s has an unused copy of the archive, but the volume is unchanged: %w", host, err)
	}
	a.awaitImport(ctx, name, host)
	if old.Managed && old.Host != host && !s.IsRetired(old.Host) {
		if err := a.deleteData(ctx, old.Host, name); err != nil {
			return "", fmt.Errorf("volume %s is now on host %s, but its old data remains on host %s: %w", name, host, old.Host, err)
		}
	}
	return host, nil
}

// awaitImport waits until the leader knows that host has the volume's data. Until the host's next report, the leader would
// tell the user's next command that the data is gone, and suggest deleting the volume.
func (a volumeAPI) awaitImport(ctx context.Context, name, host string) {
	for start := time.Now(); time.Since(start) < 5*volumeReportDelay; retry.Sleep(ctx, 50*time.Millisecond) {
		cs := a.Leader.ClusterState()
		if cs == nil || !cs.Hosts[host].Connected || volume.HostOf(cs, name) == host && slices.Contains(cs.Hosts[host].ManagedVolumes, name) {
			return
		}
	}
}

// hostForImport returns the host of the volume or of those that are mounted with it, or else the one with the most
// free space. It returns "" if no host is available.
func (s *volumeState) hostForImport(name string) string {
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
func (s *volumeState) checkImport(name, host string, force bool) error {
	v := s.Volume(name)
	switch err := s.checkManaged(name); {
	case err != nil:
		return err
	case volume.Problem(s.ClusterState, name) == volume.HostUnreachable && v.Managed:
		return s.checkAvailable(name)
	case !s.Hosts[host].Connected:
		return errcode.New(errcode.Conflict, "select one with --host; see `fairlead get hosts`",
			"cannot import volume %s: host %q is not connected", name, host)
	case v.Host == "" && s.CheckReconciled() != nil:
		return errcode.New(errcode.Conflict, "", "cannot import volume %s yet: %w", name, s.CheckReconciled())
	case !force && (v.Declared || v.Host != host && s.hasData(name)):
		return errcode.New(errcode.Conflict, "to replace it, add --force",
			"volume %s already has data, on another host or in a directory that was declared", name).
			WithReason("VolumeNotEmpty")
	}
	return s.checkNoSlotsElsewhere(name, host)
}

// checkNoSlotsElsewhere returns an error if another host than the given one may run an instance with the volume.
func (s *volumeState) checkNoSlotsElsewhere(name, host string) error {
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
func (a volumeAPI) recordImport(ctx context.Context, name, host, oldHost string, force bool) error {
	for {
		v, version, _, err := records.Get(ctx, a.Store, service.KindVolume, name)
		switch {
		case err != nil || v.Managed && v.Host == host && v.Rival == "":
			return err
		case v.Host != "" && v.Host != oldHost:
			return errcode.New(errcode.Conflict, "try again", "volume %s was created on host %s meanwhile", name, v.Host)
		}
		s, err := a.load(ctx)
		if err == nil {
			err = s.checkNoSlotsElsewhere(name, host)
		}
		if err == nil && !force && v.Host != host && s.hasData(name) {
			err = errcode.New(errcode.Conflict, "to replace it, add --force", "volume %s was written on host %s meanwhile", name, v.Host).
				WithReason("VolumeNotEmpty")
		}
		if err == nil {
			err = records.Save(ctx, a.Store, service.KindVolume, name, version, service.Volume{Host: host, Managed: true})
		}
		if store.AsConflict(err) == nil {
			return err
		}
	}
}
