package backupset

import (
	"cmp"
	"context"
	"io"
	"path/filepath"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
)

// SaveFile makes a backup in one file. It replaces the file only after it has read the new one back.
func (j Job) SaveFile(ctx context.Context, path string, recipients ...age.Recipient) (result Result, _ error) {
	location, err := filepath.Abs(path)
	if err != nil {
		return result, err
	}
	var volumesErr error // Save would blame the file
	addVolumes := func(s backupfile.Summary, w *backupfile.VolumeWriter) (*pb.BackupRecord, error) {
		result.Record = j.newRecord(s.Manifest, location)
		result.Record.SizeBytes = s.SizeBytes
		if j.needsVolumes(s) {
			volumesErr = j.copyVolumes(ctx, result.Record, fileSink{w})
		}
		j.Progress.Step(pb.BackupProgress_STEP_CHECKING)
		return result.Record, volumesErr
	}
	err = j.readCluster(ctx, func(archive io.Reader, key age.Identity) (err error) {
		result.Summary, err = backupfile.Save(ctx, path, archive, key, addVolumes, recipients...)
		return err
	})
	if err != nil {
		return Result{}, cmp.Or(volumesErr, err)
	}
	result.Record.WrittenBytes = result.SizeBytes
	return result, nil
}

type fileSink struct{ *backupfile.VolumeWriter }

func (s fileSink) begin(c *pb.VolumeCopy) (io.Writer, error) { return s, s.Begin(c.GetVolume()) }

func (fileSink) end(*pb.VolumeCopy) error { return nil }

func (s fileSink) discard() error { return s.Discard() }

// FileBackup is a [Backup] in a file.
type FileBackup struct{ File *backupfile.File }

// Cluster implements [Backup].
func (b FileBackup) Cluster(context.Context, string, Progress) (*backupfile.File, error) {
	return b.File, nil
}

// Volumes implements [Backup]. It verifies the whole file.
func (b FileBackup) Volumes(ctx context.Context, p Progress, visit VolumeVisitor) (record *pb.BackupRecord, err error) {
	_, err = b.File.Read(ctx, backupfile.Visitor{
		Volume: func(name string, archive io.Reader) error {
			return visit(name, io.TeeReader(archive, &counter{report: p, step: pb.BackupProgress_STEP_VOLUME, volume: name}))
		},
		Record: func(r *pb.BackupRecord) { record = r },
	})
	return record, err
}
