// Package backupset makes and reads whole backups: the cluster's archive, which package backupfile defines, and a tar
// archive of each managed volume. A backup is one file, or several snapshots in a restic repository. The CLI and the
// leader use the same code. See docs/adr/0111.
package backupset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"filippo.io/age"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// MinPassphraseBytes is the length of the shortest passphrase for a new backup.
const MinPassphraseBytes = 12

// Job describes a backup to make.
type Job struct {
	// Cluster writes the cluster's archive, encrypted for the recipient.
	Cluster func(ctx context.Context, w io.Writer, recipient *age.X25519Recipient) error
	// Volumes passes on the messages of BackupAPIService.CopyVolumes. If it is nil, the backup has no volumes.
	Volumes func(ctx context.Context, receive func(*pb.CopyVolumesResponse) error) error
	// Schedule is the name of the BackupSchedule, if one asks for the backup.
	Schedule string
	Progress Progress
}

// Result describes a backup that was made.
type Result struct {
	backupfile.Summary
	Record *pb.BackupRecord
}

// Progress is called often, by one goroutine at a time. It may be nil.
type Progress func(*pb.BackupProgress)

// Step reports that a step has begun.
func (p Progress) Step(step pb.BackupProgress_Step) {
	if p != nil {
		p(&pb.BackupProgress{Step: step})
	}
}

// counter reports the bytes that are written to it.
type counter struct {
	report      Progress
	step        pb.BackupProgress_Step
	volume      string
	done, total int64
}

func (c *counter) Write(p []byte) (int, error) {
	c.done += int64(len(p))
	if c.report != nil {
		c.report(&pb.BackupProgress{Step: c.step, Volume: c.volume, DoneBytes: c.done, TotalBytes: c.total})
	}
	return len(p), nil
}

// errNotRead ends the cluster's archive if its reader has failed.
var errNotRead = errors.New("the backup is no longer being read")

// readCluster passes the cluster's archive to consume. It is encrypted for a key that exists only during the call, so a
// server never learns the user's.
func (j Job) readCluster(ctx context.Context, consume func(archive io.Reader, key age.Identity) error) error {
	key, err := backupfile.NewSessionKey()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	archive, w := io.Pipe()
	failure := make(chan error, 1)
	go func() {
		err := j.Cluster(ctx, w, key.Recipient())
		failure <- err
		w.CloseWithError(err)
	}()
	err = consume(io.TeeReader(archive, &counter{report: j.Progress, step: pb.BackupProgress_STEP_CLUSTER}), key)
	select {
	case cause := <-failure: // it explains the consumer's error
		return cmp.Or(cause, err)
	default:
		cancel()
		archive.CloseWithError(errNotRead)
		<-failure
		return err
	}
}

// volumeSink stores the archives of volumes, one at a time.
type volumeSink interface {
	begin(*pb.VolumeCopy) (io.Writer, error)
	// end corrects the size if what it has stored differs from what was written.
	end(*pb.VolumeCopy) error
	// discard takes the place of end if the archive is incomplete.
	discard() error
}

// copyVolumes writes the volumes to sink, and adds them to record.
func (j Job) copyVolumes(ctx context.Context, record *pb.BackupRecord, sink volumeSink) error {
	var current *pb.VolumeCopy
	var out io.Writer
	var count *counter
	end := func() error {
		if current == nil {
			return nil
		}
		current.SizeBytes = count.done
		if err := sink.end(current); err != nil {
			return err
		}
		record.Volumes = append(record.Volumes, current)
		record.SizeBytes += current.GetSizeBytes()
		return nil
	}
	begin := func(c *pb.VolumeCopy) error {
		if err := end(); err != nil {
			return err
		}
		if !workload.CanManageVolume(c.GetVolume()) || Volume(record, c.GetVolume()) != nil {
			return fmt.Errorf("the name of volume %.100q is invalid or repeated", c.GetVolume())
		}
		w, err := sink.begin(c)
		count = &counter{report: j.Progress, step: pb.BackupProgress_STEP_VOLUME, volume: c.GetVolume(), total: c.GetSizeBytes()}
		current, out = c, io.MultiWriter(w, count)
		return err
	}
	j.Progress.Step(pb.BackupProgress_STEP_PREPARING_VOLUMES)
	err := j.Volumes(ctx, func(m *pb.CopyVolumesResponse) (err error) {
		switch {
		case m.GetOmitted() != nil:
			record.Omitted = append(record.Omitted, m.GetOmitted())
		case m.GetNextVolume() != nil:
			err = begin(m.GetNextVolume())
		case m.GetDiscardVolume() && current != nil:
			current, err = nil, sink.discard()
		case len(m.GetData()) == 0:
		case current == nil:
			err = errors.New("received data before the name of a volume")
		default:
			_, err = out.Write(m.GetData())
		}
		return err
	})
	if err != nil {
		return err
	}
	return end()
}

// needsVolumes reports whether to ask for the volumes. Only that needs a leader.
func (j Job) needsVolumes(s backupfile.Summary) bool {
	return j.Volumes != nil && s.Documents[service.KindVolume.Name] > 0
}

func (j Job) newRecord(m backupfile.Manifest, location string) *pb.BackupRecord {
	return &pb.BackupRecord{Id: m.ID, Time: timestamppb.New(m.Time), Schedule: j.Schedule, Location: location}
}

// Volume returns the named volume's copy in a backup, or nil.
func Volume(record *pb.BackupRecord, name string) *pb.VolumeCopy {
	if i := slices.IndexFunc(record.GetVolumes(), func(c *pb.VolumeCopy) bool { return c.GetVolume() == name }); i >= 0 {
		return record.GetVolumes()[i]
	}
	return nil
}

// VolumeVisitor receives the tar archive of a volume. It need not read it. The archive ends with an error, and not
// with io.EOF, if it is damaged.
type VolumeVisitor func(name string, archive io.Reader) error

// Backup is a backup that can be read.
type Backup interface {
	// Cluster returns the store, the keys and the artifacts. It may keep a nameless file in scratchDir until ctx is done.
	Cluster(ctx context.Context, scratchDir string, p Progress) (*backupfile.File, error)
	// Volumes passes each volume to visit, and returns the backup's record, which is nil in a file of an earlier release.
	Volumes(ctx context.Context, p Progress, visit VolumeVisitor) (*pb.BackupRecord, error)
}
