package backupset

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/restic"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// The snapshots of a backup each have one of these files. The record is written last, and makes the backup exist.
const (
	fileCluster = "cluster.tar"
	fileRecord  = "backup.json"
)

func volumeFile(name string) string { return "volume-" + name + ".tar" }

// Tags of snapshots.
const (
	tagCluster = "fairlead-cluster=" // and the store's incarnation, which a restore keeps
	tagBackup  = "backup="           // and its ID
	tagRecord  = "record"
	tagUndo    = "undo"
)

// ReasonForeign means that a repository has snapshots of another program or cluster.
const ReasonForeign = "ForeignRepository"

// Repository is a restic repository that holds the backups of one cluster. It is not safe for concurrent use.
type Repository struct {
	restic  *restic.Repository
	cluster string
	entries map[string]*entry // by ID
}

// entry is the snapshots of a backup.
type entry struct {
	id        string
	time      time.Time
	record    string // a snapshot; empty unless the backup is complete
	undo      bool
	snapshots []string
}

// OpenRepository opens a repository for reading.
func OpenRepository(ctx context.Context, at restic.Location, passphrase string) (*Repository, error) {
	inner, err := restic.Open(ctx, at, passphrase, false)
	if err != nil {
		return nil, err
	}
	r := &Repository{restic: inner}
	_, err = r.list(ctx)
	return r, err
}

// OpenForWriting opens the repository of the cluster whose store has the given incarnation. With create, it makes one
// if the location is empty.
func OpenForWriting(ctx context.Context, at restic.Location, passphrase, incarnation string, create bool) (*Repository, error) {
	inner, err := restic.Open(ctx, at, passphrase, create)
	if err != nil {
		return nil, err
	}
	r := &Repository{restic: inner, cluster: incarnation, entries: map[string]*entry{}}
	if inner.IsNew { // each run of restic spends half a second on the passphrase
		return r, nil
	}
	if foreign, err := r.list(ctx); err != nil {
		return nil, err
	} else if foreign {
		return nil, errcode.New(errcode.Invalid, "give each cluster an empty directory or prefix of its own",
			"%s holds the backups of another cluster or program", at).WithReason(ReasonForeign)
	}
	return r, inner.RemoveStaleLocks(ctx)
}

// list reads the entries, and reports whether a snapshot belongs to another cluster or program.
func (r *Repository) list(ctx context.Context) (foreign bool, _ error) {
	snapshots, err := r.restic.Snapshots(ctx)
	r.entries = map[string]*entry{}
	for _, s := range snapshots {
		foreign = foreign || tagValue(s, tagCluster) != r.cluster
		if id := tagValue(s, tagBackup); tagValue(s, tagCluster) != "" {
			r.add(id, s)
		}
	}
	return foreign, err
}

func tagValue(s restic.Snapshot, prefix string) string {
	for _, tag := range s.Tags {
		if value, ok := strings.CutPrefix(tag, prefix); ok {
			return value
		}
	}
	return ""
}

func (r *Repository) add(id string, s restic.Snapshot) {
	parsed, err := ulid.ParseStrict(id)
	if err != nil {
		return
	}
	if r.entries[id] == nil {
		r.entries[id] = &entry{id: id, time: parsed.Timestamp()}
	}
	e := r.entries[id]
	e.snapshots = append(e.snapshots, s.ID)
	if slices.Contains(s.Tags, tagRecord) {
		e.record, e.undo = s.ID, slices.Contains(s.Tags, tagUndo)
	}
}

func (r *Repository) newestFirst() []*entry {
	return slices.SortedFunc(maps.Values(r.entries), func(a, b *entry) int { return strings.Compare(b.id, a.id) })
}

// Save makes a backup in the repository.
func (r *Repository) Save(ctx context.Context, j Job) (result Result, _ error) {
	w := &backupWriter{ctx: ctx, repository: r}
	defer w.abort()
	err := j.readCluster(ctx, func(archive io.Reader, key age.Identity) (err error) {
		result.Summary, err = backupfile.Unwrap(archive, key, func(m backupfile.Manifest) (io.Writer, error) {
			w.record = j.newRecord(m, r.restic.Location.String())
			return w.create(fileCluster)
		})
		return err
	})
	if err != nil {
		return Result{}, err
	}
	stored, err := w.commit()
	if err != nil {
		return Result{}, err
	}
	w.record.ClusterSnapshot, w.record.SizeBytes = stored.Snapshot, stored.Size
	if j.needsVolumes(result.Summary) {
		if err := j.copyVolumes(ctx, w.record, w); err != nil {
			return Result{}, err
		}
	}
	result.Record, result.SizeBytes = w.record, w.record.GetSizeBytes()
	return result, w.finish(j.Progress)
}

// SaveUndo makes a backup of only the job's volumes, which is never selected by its time.
func (r *Repository) SaveUndo(ctx context.Context, j Job) (*pb.BackupRecord, error) {
	id := ulid.Make()
	w := &backupWriter{ctx: ctx, repository: r, record: &pb.BackupRecord{
		Id: id.String(), Time: timestamppb.New(id.Timestamp()), Schedule: j.Schedule, Location: r.restic.Location.String(), Undo: true,
	}}
	defer w.abort()
	if err := j.copyVolumes(ctx, w.record, w); err != nil {
		return nil, err
	}
	return w.record, w.finish(j.Progress)
}

// backupWriter writes the snapshots of one backup.
type backupWriter struct {
	ctx        context.Context
	repository *Repository
	record     *pb.BackupRecord
	current    snapshotWriter
	tags       []string // of current
}

// snapshotWriter is a [restic.Writer] or a [restic.ArchiveWriter].
type snapshotWriter interface {
	io.Writer
	Commit() (restic.Stored, error)
	Abort()
}

func (w *backupWriter) create(name string, tags ...string) (*restic.Writer, error) {
	w.tags = append(tags, tagCluster+w.repository.cluster, tagBackup+w.record.GetId())
	stream, err := w.repository.restic.Create(w.ctx, name, w.tags...)
	if err != nil {
		return nil, err
	}
	w.current = stream
	return stream, nil
}

func (w *backupWriter) commit() (restic.Stored, error) {
	stored, err := w.current.Commit()
	if err == nil {
		w.record.WrittenBytes += stored.Added
		w.repository.add(w.record.GetId(), restic.Snapshot{ID: stored.Snapshot, Tags: w.tags})
	}
	return stored, err
}

func (w *backupWriter) abort() {
	if w.current != nil {
		w.current.Abort()
	}
}

func (w *backupWriter) begin(c *pb.VolumeCopy) (io.Writer, error) {
	stream, err := w.create(volumeFile(c.GetVolume()))
	if err != nil {
		return nil, err
	}
	w.current = restic.NewArchiveWriter(stream)
	return w.current, nil
}

func (w *backupWriter) end(c *pb.VolumeCopy) error {
	stored, err := w.commit()
	c.Snapshot, c.SizeBytes = stored.Snapshot, stored.Size
	return err
}

// discard may leave a snapshot, which no record names, and which is pruned with the backup.
func (w *backupWriter) discard() error {
	w.abort()
	return nil
}

// finish writes the record. It first checks the repository, because the new snapshots use the data of earlier ones.
func (w *backupWriter) finish(p Progress) error {
	p.Step(pb.BackupProgress_STEP_CHECKING)
	if err := w.repository.restic.Check(w.ctx); err != nil {
		return err
	}
	tags := []string{tagRecord}
	if w.record.GetUndo() {
		tags = append(tags, tagUndo)
	}
	text, err := protojson.Marshal(w.record)
	if err != nil {
		return err
	}
	out, err := w.create(fileRecord, tags...)
	if err != nil {
		return err
	}
	if _, err := out.Write(text); err != nil {
		return err
	}
	_, err = w.commit()
	return err
}

const (
	// alwaysKept is how many backups outlive any period. After an outage or a restore, all of them may be old.
	alwaysKept = 3
	// MaxDuration is the longest that a backup may take. The snapshots of one that is older and incomplete are deleted.
	MaxDuration = 24 * time.Hour
)

// Prune deletes the backups that are older than keep, unless that is zero, and the remains of failed ones. It returns
// the IDs of the former.
func (r *Repository) Prune(ctx context.Context, keep time.Duration, p Progress) (pruned []string, _ error) {
	var snapshots []string
	for _, e := range expired(r.newestFirst(), keep, time.Now()) {
		snapshots = append(snapshots, e.snapshots...)
		if e.record != "" {
			pruned = append(pruned, e.id)
		}
	}
	if len(snapshots) == 0 {
		return nil, nil
	}
	p.Step(pb.BackupProgress_STEP_PRUNING)
	if err := r.restic.Delete(ctx, snapshots); err != nil {
		return nil, errcode.New(errcode.CodeOf(err), errcode.HintOf(err), "the backup is complete, but older ones remain: %w", err)
	}
	return pruned, nil
}

func expired(newestFirst []*entry, keep time.Duration, now time.Time) (out []*entry) {
	whole := 0
	for _, e := range newestFirst {
		age := now.Sub(e.time)
		if e.record == "" {
			if age > MaxDuration {
				out = append(out, e)
			}
			continue
		}
		if !e.undo {
			whole++
		}
		if keep > 0 && age > keep && (e.undo || whole > alwaysKept) {
			out = append(out, e)
		}
	}
	return out
}
