package backupset

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// ReasonNoBackup means that no backup matches a [Selection].
const ReasonNoBackup = "NoBackup"

const maxRecordBytes = 4 << 20

// Selection chooses a backup in a repository. The zero value chooses the latest.
type Selection struct {
	ID string
	// At, if set, excludes the backups that began later.
	At time.Time
	// Volume, if set, excludes the backups that lack it.
	Volume string
}

func (s Selection) admits(e *entry) bool {
	switch {
	case e.record == "":
		return false
	case s.ID != "":
		return e.id == s.ID
	}
	return !e.undo && (s.At.IsZero() || !e.time.After(s.At))
}

// Find returns the latest backup that matches.
func (r *Repository) Find(ctx context.Context, s Selection) (*StoredBackup, error) {
	var oldest time.Time
	for _, e := range r.newestFirst() {
		if e.record != "" && !e.undo {
			oldest = e.time
		}
		if !s.admits(e) {
			continue
		}
		b, err := r.load(ctx, e)
		if err != nil || s.Volume == "" || Volume(b.Record, s.Volume) != nil {
			return b, err
		}
	}
	wanted, hint := "backup", "check the location"
	if s.ID != "" {
		wanted += fmt.Sprintf(" %.40q", s.ID)
	}
	if s.Volume != "" {
		wanted += " of volume " + s.Volume
	}
	if !s.At.IsZero() {
		wanted += " from before " + s.At.UTC().Format(time.RFC3339)
	}
	if !oldest.IsZero() {
		hint = "its oldest backup began at " + oldest.UTC().Format(time.RFC3339)
	}
	return nil, errcode.New(errcode.NotFound, hint, "%s has no %s", r.restic.Location, wanted).WithReason(ReasonNoBackup)
}

func (r *Repository) load(ctx context.Context, e *entry) (*StoredBackup, error) {
	b := &StoredBackup{Record: new(pb.BackupRecord), restic: r.restic}
	err := r.restic.Read(ctx, e.record, fileRecord, func(content io.Reader) error {
		text, err := io.ReadAll(io.LimitReader(content, maxRecordBytes))
		return cmp.Or(err, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(text, b.Record))
	})
	return b, b.explain(e.id, err)
}

// StoredBackup is a [Backup] in a repository.
type StoredBackup struct {
	Record *pb.BackupRecord
	restic *restic.Repository
}

func (b *StoredBackup) explain(id string, err error) error {
	if errcode.CodeOf(err) != errcode.NeedsOperator {
		return err
	}
	return errcode.New(errcode.NeedsOperator, cmp.Or(errcode.HintOf(err), "if the location is reachable, select an earlier backup with --at"),
		"backup %s is damaged or unreachable: %w", id, err).WithReason(restic.ReasonDamaged)
}

// Cluster implements [Backup].
func (b *StoredBackup) Cluster(ctx context.Context, scratchDir string, p Progress) (file *backupfile.File, _ error) {
	if b.Record.GetUndo() {
		return nil, errcode.New(errcode.Invalid, "use it with `fairlead volume restore`", "backup %s holds only a volume", b.Record.GetId())
	}
	scratch, err := os.CreateTemp(scratchDir, "fairlead-restore-")
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { scratch.Close() })
	if err := os.Remove(scratch.Name()); err != nil {
		return nil, err
	}
	err = b.restic.Read(ctx, b.Record.GetClusterSnapshot(), fileCluster, func(plain io.Reader) (err error) {
		file, err = backupfile.Wrap(scratch, io.TeeReader(plain, &counter{report: p, step: pb.BackupProgress_STEP_CLUSTER}))
		return err
	})
	return file, b.explain(b.Record.GetId(), err)
}

// Volumes implements [Backup]. It downloads only the volumes that visit reads.
func (b *StoredBackup) Volumes(ctx context.Context, p Progress, visit VolumeVisitor) (*pb.BackupRecord, error) {
	for _, c := range b.Record.GetVolumes() {
		if err := b.readVolume(ctx, c, p, visit); err != nil {
			return nil, err
		}
	}
	return b.Record, nil
}

func (b *StoredBackup) readVolume(ctx context.Context, c *pb.VolumeCopy, p Progress, visit VolumeVisitor) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	archive, w := io.Pipe()
	count := &counter{report: p, step: pb.BackupProgress_STEP_VOLUME, volume: c.GetVolume(), total: c.GetSizeBytes()}
	download := func() error {
		var size int64
		err := b.restic.Read(ctx, c.GetSnapshot(), volumeFile(c.GetVolume()), func(content io.Reader) (err error) {
			size, err = io.Copy(w, content)
			return err
		})
		if err == nil && size != c.GetSizeBytes() {
			err = errcode.New(errcode.NeedsOperator, "", "volume %s has %d bytes instead of %d", c.GetVolume(), size, c.GetSizeBytes())
		}
		return b.explain(b.Record.GetId(), err)
	}
	lazy := &lazyReader{Reader: io.TeeReader(archive, count), start: func(done chan<- struct{}) {
		defer close(done)
		w.CloseWithError(download())
	}}
	err := visit(c.GetVolume(), lazy)
	cancel()
	archive.Close()
	lazy.wait()
	return cmp.Or(lazy.err, err)
}

// lazyReader starts the source of its data when it is first read.
type lazyReader struct {
	io.Reader
	start func(done chan<- struct{})
	done  chan struct{}
	err   error // of the source; it explains the reader's own
}

func (r *lazyReader) Read(p []byte) (int, error) {
	if r.done == nil {
		r.done = make(chan struct{})
		go r.start(r.done)
	}
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

func (r *lazyReader) wait() {
	if r.done != nil {
		<-r.done
	}
}
