// Package volumedata lists, exports, imports, limits and deletes the data of volumes, for the API and for backups. It sends
// the commands to their hosts, so it works only on the leader.
package volumedata

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const (
	// volumeReportDelay is how long the leader may take to learn that a host has created or deleted a volume.
	volumeReportDelay = 2 * time.Second

	// ReasonNotManaged is that of an error about a volume which hosts declare.
	ReasonNotManaged = "VolumeNotManaged"
	// reasonHostCannotRun refuses to move a volume to a host that cannot run one of its workloads.
	reasonHostCannotRun = "HostCannotRun"
)

// Sessions performs actions on hosts; see [hostrpc.Server].
type Sessions interface {
	OpenSession(ctx context.Context, host string, start *pb.SessionStart) (*hostrpc.Session, error)
	OneOffWithVolume(host, volume string) (workload string)
}

// Manager implements VolumeAPIService, except for the listing, which depends on the caller's permissions.
type Manager struct {
	Store    store.Store
	Sessions Sessions
	// Cluster returns nil unless this replica leads.
	Cluster func() *service.ClusterState
	// Prepare makes a host download a revision, and check that it can run it.
	Prepare func(ctx context.Context, host string, r service.Revision) error
}

// ClusterState returns nil unless this replica leads.
func (m *Manager) ClusterState() *service.ClusterState { return m.Cluster() }

// State is what the leader knows about all volumes at one time.
type State struct {
	*service.ClusterState
	declared  map[string]bool     // by a host that is not retired
	users     map[string][]string // the sorted workloads that mount each volume, or may return to doing so
	templates []workload.Template
	revisions []service.Revision
	sessions  Sessions // may be nil
}

// Load returns the present state of all volumes.
func (m *Manager) Load(ctx context.Context) (*State, error) {
	s := &State{ClusterState: m.ClusterState(), declared: map[string]bool{}, users: map[string][]string{}}
	if s.ClusterState == nil {
		return nil, errcode.New(errcode.Unavailable, "retry in a few seconds", "the control plane has no leader yet")
	}
	hosts, err := records.List(ctx, m.Store, service.KindHost, "")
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
	definitions, revisions, err := state.References(ctx, m.Store)
	s.templates, s.revisions, s.sessions = state.Templates(definitions), revisions, m.Sessions
	for _, d := range state.InUse(definitions, revisions) {
		for _, name := range d.Template.VolumeNames() {
			if i, found := slices.BinarySearch(s.users[name], d.Name); !found {
				s.users[name] = slices.Insert(s.users[name], i, d.Name)
			}
		}
	}
	return s, err
}

// HasData reports whether the volume is managed, and has been created.
func (s *State) HasData(name string) bool {
	v := s.Volume(name)
	return v.Managed && (!v.Created.IsZero() || slices.Contains(s.Hosts[v.Host].ManagedVolumes, name))
}

// IsMounted reports whether a workload mounts the volume, or may return to doing so.
func (s *State) IsMounted(name string) bool { return len(s.users[name]) > 0 }

// CheckManaged returns an error unless Fairlead may have, or create, the data of the named volume.
func (s *State) CheckManaged(name string) error {
	if err := workload.CheckVolumeName(name); err != nil {
		return err
	}
	if !workload.CanManageVolume(name) || s.declared[name] && !s.Volume(name).Managed {
		return errcode.New(errcode.Invalid, "use the tools of its storage, on a host that declares it",
			"volume %s is not managed: hosts declare it with --volume", name).WithReason(ReasonNotManaged)
	}
	return nil
}

// markUsers lets the API hide the volume's workloads in a refusal that may name one of them, such as a host's.
// It returns other errors as they are.
func (s *State) markUsers(name string, err error) error {
	if reason := errcode.ReasonOf(err); reason != desired.ReasonVolumeInUse && reason != reasonHostCannotRun {
		return err
	}
	return &state.InUseError{Refusal: err, Object: "volume " + name, Workloads: s.users[name]}
}

func errNoVolume(name string) error {
	return errcode.New(errcode.NotFound, "to list volumes, run: fairlead volume list", "volume %q not found", name)
}

// perform runs a command on a host. input returns its next message, and output receives the host's. Each may be nil.
func (m *Manager) perform(ctx context.Context, host string, cmd *pb.VolumeCommand,
	input func() (*pb.SessionInput, error), output func(*pb.SessionOutput) error,
) error {
	session, err := m.Sessions.OpenSession(ctx, host, &pb.SessionStart{Action: &pb.SessionStart_Volume{Volume: cmd}})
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
func (m *Manager) ExportVolume(ctx context.Context, req *pb.ExportVolumeRequest, stream *connect.ServerStream[pb.ExportVolumeResponse]) error {
	name := req.GetVolume()
	s, err := m.Load(ctx)
	if err != nil {
		return err
	}
	if err := cmp.Or(s.CheckManaged(name), s.checkAvailable(name)); err != nil {
		return err
	}
	cmd := &pb.VolumeCommand{Volume: name, Action: workload.VolumeExport, Force: req.GetForce()}
	err = m.perform(ctx, volume.HostOf(s.ClusterState, name), cmd, nil, func(out *pb.SessionOutput) error {
		return stream.Send(&pb.ExportVolumeResponse{Data: out.GetData(), Notice: out.GetNotice()})
	})
	return s.markUsers(name, err)
}

// checkAvailable returns an error unless the volume is managed, and its host can be asked for the data.
func (s *State) checkAvailable(name string) error {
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
