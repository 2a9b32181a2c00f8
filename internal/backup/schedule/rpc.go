package schedule

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/time/rate"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	progressInterval = 250 * time.Millisecond
	// recentBackup is for how long a backup protects a volume, whoever made it.
	recentBackup = 26 * time.Hour
)

// Routes implements [leader.RPCServer].
func (m *Manager) Routes(opts ...connect.HandlerOption) (string, http.Handler) {
	return fairleadv1connect.NewBackupScheduleAPIServiceHandler(m, opts...)
}

// ListBackups implements BackupScheduleAPIService.
func (m *Manager) ListBackups(ctx context.Context, _ *pb.ListBackupsRequest) (*pb.ListBackupsResponse, error) {
	history, err := m.Source.History(ctx)
	if err != nil {
		return nil, err
	}
	volumes, err := m.Volumes.WithData(ctx)
	if err != nil {
		return nil, err
	}
	return &pb.ListBackupsResponse{
		Backups: history, UnprotectedVolumes: unprotected(volumes, history, schedulesIn(m.Store.Snapshot()), time.Now()),
	}, nil
}

func unprotected(volumes []string, history []*pb.BackupRecord, schedules []schedule, now time.Time) []string {
	for _, r := range history {
		current := slices.ContainsFunc(schedules, func(s schedule) bool { return s.Latest == r.GetId() && !s.missed(now) })
		if r.GetUndo() || !current && now.Sub(r.GetTime().AsTime()) > recentBackup {
			continue
		}
		volumes = slices.DeleteFunc(volumes, func(name string) bool {
			excluded := slices.ContainsFunc(r.GetOmitted(), func(o *pb.OmittedVolume) bool { return o.GetVolume() == name })
			return backupset.Volume(r, name) != nil || current && excluded
		})
	}
	return volumes
}

// RunBackup implements BackupScheduleAPIService.
func (m *Manager) RunBackup(ctx context.Context, req *pb.RunBackupRequest, stream *connect.ServerStream[pb.RunBackupResponse]) error {
	r := &request{RunBackupRequest: req, made: time.Now(), done: make(chan struct{})}
	w, err := m.worker.Get()
	if err != nil {
		return err
	}
	if _, err := m.find(ctx, req.GetSchedule()); err != nil {
		return err
	}
	for queue, tick := w.requests, time.Tick(progressInterval); ; {
		select {
		case queue <- r:
			queue = nil
		case <-tick:
			if err := stream.Send(&pb.RunBackupResponse{Progress: m.progressOf(req.GetSchedule())}); err != nil {
				return err
			}
		case <-r.done:
			if r.err != nil {
				return r.err
			}
			return stream.Send(&pb.RunBackupResponse{Backup: r.record})
		case <-w.term.Done():
			return leader.ErrNotLeading
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// RestoreVolume implements BackupScheduleAPIService.
func (m *Manager) RestoreVolume(ctx context.Context, req *pb.RestoreVolumeRequest, stream *connect.ServerStream[pb.RestoreVolumeResponse]) error {
	name := req.GetVolume()
	if err := workload.CheckVolumeName(name); err != nil {
		return err
	}
	selection := backupset.Selection{ID: req.GetId(), Volume: name}
	if req.GetAt() != nil {
		selection.At = req.GetAt().AsTime()
	}
	s, err := m.find(ctx, req.GetSchedule())
	if err != nil {
		return err
	}
	pace := rate.Sometimes{Interval: progressInterval}
	progress := backupset.Progress(func(p *pb.BackupProgress) {
		pace.Do(func() { _ = stream.Send(&pb.RestoreVolumeResponse{Progress: p}) }) // ctx ends if the caller has left
	})
	progress.Step(pb.BackupProgress_STEP_OPENING)
	repository, err := m.open(ctx, s, false)
	if err != nil {
		return err
	}
	b, err := repository.Find(ctx, selection)
	if err != nil {
		return err
	}
	result := &pb.RestoreVolumeResponse{Backup: b.Record, Schedule: s.name}
	if req.GetDryRun() {
		return stream.Send(result)
	}
	if !req.GetNoUndo() {
		if result.UndoId, err = m.saveUndo(ctx, repository, s, name, progress); err != nil {
			return errcode.New(errcode.CodeOf(err), "to give up that data, add --no-undo",
				"cannot save the present data of volume %s, so nothing was changed: %w", name, err)
		}
	}
	_, err = b.Volumes(ctx, progress, func(volume string, archive io.Reader) (err error) {
		switch {
		case volume != name:
		case result.GetUndoId() == "":
			result.Host, err = m.Volumes.Restore(ctx, name, archive, true)
		default:
			err = m.restoreWithUndo(ctx, repository, name, archive, result)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot restore volume %s: %w", name, err)
	}
	return stream.Send(result)
}

// LatestBackup returns the latest backup of any schedule that has a volume, or an [errcode.NotFound] error.
func (m *Manager) LatestBackup(ctx context.Context, volume string) (*backupset.StoredBackup, error) {
	history, err := m.Source.History(ctx)
	if err != nil {
		return nil, err
	}
	schedules := schedulesIn(m.Store.Snapshot())
	for _, r := range history {
		i := slices.IndexFunc(schedules, func(s schedule) bool { return s.name == r.GetSchedule() })
		if i < 0 || r.GetUndo() || backupset.Volume(r, volume) == nil {
			continue
		}
		repository, err := m.open(ctx, schedules[i], false)
		if err != nil {
			return nil, err
		}
		return repository.Find(ctx, backupset.Selection{Volume: volume})
	}
	return nil, errcode.New(errcode.NotFound, "", "no scheduled backup has volume %s", volume)
}

// restoreWithUndo replaces a volume's data. Its writers have run on since the backup that result.UndoId names, so that
// gives way to one of the data that they leave behind.
func (m *Manager) restoreWithUndo(ctx context.Context, repository *backupset.Repository, name string, archive io.Reader, result *pb.RestoreVolumeResponse) error {
	replaced := false
	record, err := repository.SaveUndo(ctx, backupset.Job{
		Schedule: result.GetSchedule(), Progress: func(*pb.BackupProgress) {},
		Volumes: func(ctx context.Context, receive func(*pb.CopyVolumesResponse) error) (err error) {
			result.Host, err = m.Volumes.Swap(ctx, name, archive, func(r *pb.CopyVolumesResponse) error {
				replaced = true
				return receive(r)
			})
			return err
		},
	})
	if err != nil && replaced {
		return errcode.New(errcode.NeedsOperator, "backup "+result.GetUndoId()+" has the data from when this command began",
			"its data was replaced, but the last writes to the old data could not be saved: %w", err)
	}
	if err != nil {
		return err
	}
	earlier := result.GetUndoId()
	result.UndoId = record.GetId()
	return m.Source.AddToHistory(ctx, record, []string{earlier})
}

// saveUndo adds a volume's data to the repository, and returns the ID of that backup, or "" if there is no data.
func (m *Manager) saveUndo(ctx context.Context, repository *backupset.Repository, s schedule, name string, p backupset.Progress) (string, error) {
	cs := m.Volumes.ClusterState()
	if cs == nil {
		return "", leader.ErrNotLeading
	}
	if host := cs.Hosts[volume.HostOf(cs, name)]; !host.Connected || host.Kubernetes || !slices.Contains(host.ManagedVolumes, name) {
		return "", nil
	}
	record, err := repository.SaveUndo(ctx, backupset.Job{
		Volumes: func(ctx context.Context, receive func(*pb.CopyVolumesResponse) error) error {
			return m.Volumes.CopyFiles(ctx, name, receive)
		},
		Schedule: s.name, Progress: p,
	})
	if err != nil {
		return "", err
	}
	return record.GetId(), m.Source.AddToHistory(ctx, record, nil)
}
