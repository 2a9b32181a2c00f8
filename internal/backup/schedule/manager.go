package schedule

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"filippo.io/age"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const checkInterval = time.Second

// Volumes reads and replaces the data of volumes. The api package implements it.
type Volumes interface {
	ClusterState() *service.ClusterState
	Names(ctx context.Context) ([]string, error)
	WithData(ctx context.Context) ([]string, error)
	Copy(ctx context.Context, include func(name string) bool, send func(*pb.CopyVolumesResponse) error) error
	CopyFiles(ctx context.Context, name string, send func(*pb.CopyVolumesResponse) error) error
	Restore(ctx context.Context, name string, archive io.Reader, replace bool) (host string, _ error)
	Swap(ctx context.Context, name string, archive io.Reader, send func(*pb.CopyVolumesResponse) error) (host string, _ error)
	Rehearse(ctx context.Context, host, name string, archive io.Reader) error
}

// Manager is the leader's component, and the handler of [Kind]. All fields are required.
type Manager struct {
	Store   *table.DB
	Keyring *keyring.Keyring
	Source  *backup.Source
	Volumes Volumes
	// Restoring reports whether the volumes of a restored backup have yet to return.
	Restoring func() bool
	// RestoreTo restores the cluster's archive into an empty data directory.
	RestoreTo func(ctx context.Context, file *backupfile.File, dataDir string) error
	// ScratchDir is deleted before and after each drill.
	DataDir, ScratchDir string
	Log                 *slog.Logger

	worker leader.Local[worker]
}

// worker runs one backup or drill at a time, during one term.
type worker struct {
	*Manager
	term     *leader.Term
	requests chan *request
	running  atomic.Pointer[activity]
}

type activity struct {
	schedule string
	progress *pb.BackupProgress
}

// request is a user's wish for a backup or a drill.
type request struct {
	*pb.RunBackupRequest
	made time.Time
	done chan struct{} // closed once the fields below are set

	record *pb.BackupRecord
	err    error
}

// Lead implements [leader.Component].
func (m *Manager) Lead(t *leader.Term) {
	w := &worker{Manager: m, term: t, requests: make(chan *request)}
	m.worker.Set(t, w)
	t.Go(w.run)
}

func (w *worker) run(ctx context.Context) {
	w.adoptBackups(ctx)
	for tick := time.Tick(checkInterval); ; {
		select {
		case <-ctx.Done():
			return
		case r := <-w.requests:
			r.record, r.err = w.serve(ctx, r)
			close(r.done)
		case <-tick:
			w.runDue(ctx)
		}
	}
}

// adoptBackups tells each schedule of a backup that the history has, but its state lacks. The store in a backup is
// from before that backup was complete, so this is the case after every restore.
func (w *worker) adoptBackups(ctx context.Context) {
	history, err := w.Source.History(ctx)
	if err != nil {
		w.Log.Warn("cannot read the list of backups", "error", err)
	}
	for _, s := range schedulesIn(w.Store.Snapshot()) {
		i := slices.IndexFunc(history, func(r *pb.BackupRecord) bool { return r.GetSchedule() == s.name && !r.GetUndo() })
		if i < 0 {
			continue
		}
		record := history[i]
		if began := record.GetTime().AsTime(); began.After(s.Backup.Ended) && began.After(s.specTime) {
			s.SpecTime = s.specTime
			_ = w.conclude(ctx, &s, &s.Backup, s.accept(record, began, began.Add(s.Backup.Took))) // the state has the result
		}
	}
}

func (w *worker) runDue(ctx context.Context) {
	all := schedulesIn(w.Store.Snapshot())
	if len(all) == 0 || w.Restoring() {
		return
	}
	// A restore that is not confirmed may be a copy, whose original still writes to the repositories.
	if table.Get(w.Store.Snapshot(), policy.KindHold, apikind.Singleton).Value.AwaitsConfirmation() {
		return
	}
	if cs := w.Volumes.ClusterState(); cs == nil || cs.HostsArriving {
		return
	}
	for _, s := range all {
		if !time.Now().Before(s.backupDue()) {
			_, _ = w.backUp(ctx, s, false) // the state has the result
		}
	}
	for _, s := range schedulesIn(w.Store.Snapshot()) {
		// The delay lets a user who waits for the backup have its result first.
		if due, wanted := s.drillDue(); wanted && time.Since(due) >= 0 && time.Since(s.Backup.Ended) >= checkInterval {
			_, _ = w.drill(ctx, s)
		}
	}
}

func (w *worker) serve(ctx context.Context, r *request) (*pb.BackupRecord, error) {
	s, err := w.find(ctx, r.GetSchedule())
	switch {
	case err != nil:
		return nil, err
	case r.GetDrill():
		return w.drill(ctx, s)
	case !r.GetOnlyFirst() || s.untried():
	case s.Backup.Failure == nil:
		return w.recordOf(ctx, s.Latest)
	case s.Backup.Ended.After(r.made):
		return nil, s.Backup.Failure
	}
	return w.backUp(ctx, s, true)
}

// find returns the named schedule. An empty name stands for the only one.
func (m *Manager) find(ctx context.Context, name string) (schedule, error) {
	tables, err := m.Store.Sync(ctx)
	if err != nil {
		return schedule{}, err
	}
	all := schedulesIn(tables)
	switch i := slices.IndexFunc(all, func(s schedule) bool { return s.name == name }); {
	case i >= 0:
		return all[i], nil
	case name != "":
		return schedule{}, resource.NotFound[*pb.BackupScheduleSpec](name)
	case len(all) == 0:
		return schedule{}, errcode.New(errcode.NotFound, "name a file or a repository with --from, and its key", "the cluster has no backup schedule")
	case len(all) > 1:
		return schedule{}, invalid("select one with --from backup/NAME; see `fairlead get backups`", "the cluster has several backup schedules")
	}
	return all[0], nil
}

// recordOf returns nil if the backup is no longer listed.
func (m *Manager) recordOf(ctx context.Context, id string) (*pb.BackupRecord, error) {
	history, err := m.Source.History(ctx)
	if i := slices.IndexFunc(history, func(r *pb.BackupRecord) bool { return r.GetId() == id }); i >= 0 {
		return history[i], nil
	}
	return nil, err
}

// open returns a schedule's repository. With create, it makes one if the location is empty.
func (m *Manager) open(ctx context.Context, s schedule, create bool) (*backupset.Repository, error) {
	spec, err := table.Get(m.Store.Snapshot(), Kind, s.name).Value.Open(m.Keyring, s.name)
	if err != nil {
		return nil, err
	}
	return backupset.OpenForWriting(ctx, locationOf(spec), spec.GetPassphrase(), m.Store.Incarnation(), create)
}

// begin shows that the worker is busy with a schedule, until end is called.
func (w *worker) begin(s schedule) (_ backupset.Progress, end func()) {
	report := backupset.Progress(func(p *pb.BackupProgress) { w.running.Store(&activity{s.name, p}) })
	report.Step(pb.BackupProgress_STEP_OPENING)
	return report, func() { w.running.Store(nil) }
}

// backUp makes a backup, prunes the repository, and stores the outcome.
func (w *worker) backUp(ctx context.Context, s schedule, requested bool) (*pb.BackupRecord, error) {
	progress, end := w.begin(s)
	defer end()
	began := time.Now()
	limited, cancel := context.WithTimeout(ctx, backupset.MaxDuration)
	defer cancel()
	record, err := w.save(limited, s, requested, progress)
	s.Flawed = nil
	if record != nil {
		flaw := s.accept(record, began, time.Now())
		if err != nil {
			s.Flawed = nil // the failure is not confined to them
		}
		err = cmp.Or(err, flaw)
		w.Log.Info("made a backup", "backup", s.name, "id", s.Latest, "took", s.Backup.Took, "written_bytes", record.GetWrittenBytes())
	}
	s.SpecTime = s.specTime
	return record, w.conclude(ctx, &s, &s.Backup, err)
}

// save returns a record if the backup is complete, even with an error.
func (w *worker) save(ctx context.Context, s schedule, requested bool, progress backupset.Progress) (*pb.BackupRecord, error) {
	// A repository that has vanished may be on a disk that is not mounted, so only a user may replace it.
	repository, err := w.open(ctx, s, requested || s.Location != locationOf(s.spec).String())
	if err != nil {
		return nil, err
	}
	include := func(name string) bool { return !slices.Contains(s.spec.GetExclude(), name) }
	result, err := repository.Save(ctx, backupset.Job{
		Cluster: func(ctx context.Context, out io.Writer, recipient *age.X25519Recipient) error {
			return w.Source.Create(ctx, out, recipient, false)
		},
		Volumes: func(ctx context.Context, receive func(*pb.CopyVolumesResponse) error) error {
			return w.Volumes.Copy(ctx, include, receive)
		},
		Schedule: s.name, Progress: progress,
	})
	if err != nil {
		return nil, err
	}
	pruned, err := repository.Prune(ctx, cmp.Or(s.spec.GetKeep().AsDuration(), defaultKeep), progress)
	err = cmp.Or(err, w.Source.Confirm(ctx, result.ID), w.Source.AddToHistory(ctx, result.Record, pruned))
	if n := len(result.MissingArtifacts); n > 0 && err == nil {
		err = errcode.New(errcode.NeedsOperator, "deploy that program again",
			"the backup lacks %d of the artifacts that revisions use, such as %s, because they are not in the bucket", n, result.MissingArtifacts[0])
	}
	return result.Record, err
}

// conclude stores the state of s after an attempt, whose error it returns. If the term has ended, the next leader
// repeats the attempt.
func (w *worker) conclude(ctx context.Context, s *schedule, outcome *attempts, result error) error {
	if ctx.Err() != nil {
		return leader.ErrNotLeading
	}
	if result != nil {
		outcome.fail(result, time.Now())
		w.Log.Error("a backup or its drill has failed", "backup", s.name, "error", result, "hint", errcode.HintOf(result))
	}
	if !table.Get(w.Store.Snapshot(), Kind, s.name).Exists() {
		return result
	}
	write := records.Replacement(kindState, s.name, s.state)
	sequence, err := w.term.Apply(ctx, store.Transaction{Writes: []store.Write{write}, Essential: true})
	if err == nil {
		err = w.term.WaitIndexed(ctx, sequence)
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		w.Log.Error("cannot record the result of a backup", "backup", s.name, "error", err)
		retry.Sleep(ctx, time.Minute) // it is still due
	}
	return cmp.Or(result, err)
}

// Alerts implements [leader.Alerter].
func (m *Manager) Alerts() (out condition.Alerts) {
	if m.worker.Load() == nil {
		return nil
	}
	for _, s := range schedulesIn(m.Store.Snapshot()) {
		out = append(out, s.alerts(time.Now())...)
	}
	return out
}

// progressOf returns nil unless the worker is busy with the named schedule.
func (m *Manager) progressOf(name string) *pb.BackupProgress {
	if w := m.worker.Load(); w != nil {
		if a := w.running.Load(); a != nil && a.schedule == name {
			return a.progress
		}
	}
	return nil
}

// ReportStatus implements [resource.Reporter].
func (m *Manager) ReportStatus(_ context.Context, spec *pb.BackupScheduleSpec, r *pb.Resource) error {
	tables := m.Store.Snapshot()
	s := schedule{r.GetName(), spec, table.Get(tables, Kind, r.GetName()).Value.At, table.Get(tables, kindState, r.GetName()).Value}
	r.Status = &pb.Resource_BackupScheduleStatus{BackupScheduleStatus: &pb.BackupScheduleStatus{
		LastBackup: wire.TimestampProto(s.Backup.Succeeded), LastDrill: wire.TimestampProto(s.Drill.Succeeded),
		NextBackup: wire.TimestampProto(s.backupDue()), Progress: m.progressOf(s.name),
	}}
	for _, a := range s.alerts(time.Now()) {
		r.Problems = append(r.Problems, &pb.IntegrationProblem{Reason: string(a.Reason), Message: a.Message})
	}
	switch {
	case len(r.Problems) > 0:
		r.State = pb.Resource_STATE_FAILING
	case s.untried():
		r.State = pb.Resource_STATE_PROGRESSING
	default:
		r.State = pb.Resource_STATE_READY
	}
	return nil
}
