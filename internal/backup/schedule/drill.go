package schedule

import (
	"archive/tar"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/deploy/volume"
)

// drillReserve is the disk space that a drill leaves to a host's workloads.
const drillReserve = 1 << 30

// drill restores the latest backup into scratch space, and stores the outcome.
func (w *worker) drill(ctx context.Context, s schedule) (*pb.BackupRecord, error) {
	progress, end := w.begin(s)
	defer end()
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, backupset.MaxDuration)
	defer cancel()
	record, err := w.rehearse(limited, s, progress)
	if err == nil {
		s.Drill.succeed(began, time.Now())
		w.Log.Info("restored a backup in a drill", "backup", s.name, "id", record.GetId(), "took", s.Drill.Took)
	}
	return record, w.conclude(ctx, &s, &s.Drill, err)
}

func (w *worker) rehearse(ctx context.Context, s schedule, progress backupset.Progress) (*pb.BackupRecord, error) {
	repository, err := w.open(ctx, s, false)
	if err != nil {
		return nil, err
	}
	b, err := repository.Find(ctx, backupset.Selection{})
	if err != nil {
		return nil, err
	}
	if err := w.rehearseCluster(ctx, b, progress); err != nil {
		return nil, fmt.Errorf("the store: %w", err)
	}
	return b.Volumes(ctx, progress, func(name string, archive io.Reader) error {
		if err := w.rehearseVolume(ctx, backupset.Volume(b.Record, name), archive); err != nil {
			return fmt.Errorf("volume %s: %w", name, err)
		}
		return nil
	})
}

func (w *worker) rehearseCluster(ctx context.Context, b backupset.Backup, progress backupset.Progress) error {
	if err := cmp.Or(os.RemoveAll(w.ScratchDir), os.Mkdir(w.ScratchDir, 0o700)); err != nil {
		return err
	}
	defer os.RemoveAll(w.ScratchDir)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	file, err := b.Cluster(ctx, w.ScratchDir, progress)
	if err != nil {
		return err
	}
	return w.RestoreTo(ctx, file, filepath.Join(w.ScratchDir, "data"))
}

// rehearseVolume unpacks a volume on its own host, since no other may see the data. If that host is gone or has no
// room, it only reads the archive.
func (w *worker) rehearseVolume(ctx context.Context, c *pb.VolumeCopy, archive io.Reader) error {
	if cs := w.Volumes.ClusterState(); cs != nil && cs.Volume(c.GetVolume()).Managed {
		name := volume.HostOf(cs, c.GetVolume())
		if host := cs.Hosts[name]; host.Reachable() && !host.Kubernetes && host.FreeBytes > 2*c.GetSizeBytes()+drillReserve {
			return w.Volumes.Rehearse(ctx, name, c.GetVolume(), archive)
		}
	}
	for entries := tar.NewReader(archive); ; {
		if _, err := entries.Next(); err == io.EOF {
			_, err = io.Copy(io.Discard, archive)
			return err
		} else if err != nil {
			return err
		}
	}
}
