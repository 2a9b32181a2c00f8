package jobcontroller

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
)

type runDoc = service.Doc[job.Run]

// snapshot holds the records of one job as of a store commit. It is immutable.
type snapshot struct {
	name    string
	job     service.Doc[job.Job]
	status  service.Doc[job.Status]
	runs    []runDoc            // oldest first
	corrupt map[store.Key]error // records that cannot be decoded
	// outdated is closed when the snapshot is replaced.
	outdated chan struct{}
}

func (s *snapshot) empty() bool {
	return !s.job.Exists() && !s.status.Exists() && len(s.runs)+len(s.corrupt) == 0
}

// check returns an error if one of the job's records is unreadable.
func (s *snapshot) check() error {
	for key, err := range s.corrupt {
		return errcode.New(errcode.NeedsOperator, "repair or remove this record in the store; other jobs are not affected",
			"cannot read %s: %w", key, err)
	}
	return nil
}

// run returns the named run, or the zero value.
func (s *snapshot) run(name string) runDoc {
	for _, r := range slices.Backward(s.runs) {
		if r.Value.Name == name {
			return r
		}
	}
	return runDoc{}
}

func (s *snapshot) unfinished() (runs []job.Run) {
	for _, r := range s.runs {
		if r.Value.Phase != job.Finished {
			runs = append(runs, r.Value)
		}
	}
	return runs
}

// latestWith returns the newest finished run that has one of the results, or the zero value.
func (s *snapshot) latestWith(results ...job.Result) job.Run {
	for _, r := range slices.Backward(s.runs) {
		if r.Value.Phase == job.Finished && slices.Contains(results, r.Value.Result) {
			return r.Value
		}
	}
	return job.Run{}
}

// apply changes a snapshot that is not shared yet.
func (s *snapshot) apply(c store.Change) {
	delete(s.corrupt, c.Key)
	switch c.Kind {
	case job.KindJob.Name:
		s.job = decode[job.Job](s, c)
	case job.KindStatus.Name:
		s.status = decode[job.Status](s, c)
	case job.KindRun.Name:
		s.runs = slices.DeleteFunc(s.runs, func(r runDoc) bool { return r.Value.Name == c.Name[min(len(s.name)+1, len(c.Name)):] })
		if r := decode[job.Run](s, c); r.Exists() {
			i, _ := slices.BinarySearchFunc(s.runs, r, func(a, b runDoc) int { return cmp.Compare(a.Value.Number, b.Value.Number) })
			s.runs = slices.Insert(s.runs, i, r)
		}
	}
}

// decode returns a changed record, or the zero value if it was deleted or is corrupt.
func decode[T any](s *snapshot, c store.Change) service.Doc[T] {
	if c.Deleted {
		return service.Doc[T]{}
	}
	d := service.Doc[T]{Version: c.Version}
	if err := json.Unmarshal(c.Body, &d.Value); err != nil {
		s.corrupt[c.Key] = err
		return service.Doc[T]{}
	}
	return d
}

// index is the leader's copy of the records of all jobs. It implements table.Index, and is safe
// for concurrent use.
type index struct {
	added chan struct{} // signaled when a job may need a goroutine

	mu   sync.Mutex
	jobs map[string]*snapshot
	lost service.LostPeriod // of the latest restore
}

func newIndex() *index { return &index{added: make(chan struct{}, 1), jobs: map[string]*snapshot{}} }

func (x *index) Load(tables *table.Snapshot) {
	var changes []store.Change
	var lost service.LostPeriod
	for _, d := range tables.Documents() {
		if jobOf(d.Key) != "" {
			changes = append(changes, store.Change{Document: d})
		} else if d.Kind == service.KindRestore.Name {
			_ = json.Unmarshal(d.Body, &lost) // the deploy controller reports a corrupt record
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.lost = lost
	for _, s := range x.jobs {
		close(s.outdated)
	}
	clear(x.jobs)
	x.applyLocked(changes)
}

func (x *index) Apply(_ *table.Snapshot, commit store.Commit) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.applyLocked(commit.Changes)
}

func (x *index) Updated() {}

func (x *index) lostPeriod() service.LostPeriod {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.lost
}

func (x *index) applyLocked(changes []store.Change) {
	edited := map[string]*snapshot{}
	for _, c := range changes {
		name := jobOf(c.Key)
		if name == "" {
			continue
		}
		if edited[name] == nil {
			s := &snapshot{name: name, corrupt: map[store.Key]error{}, outdated: make(chan struct{})}
			if old := x.jobs[name]; old != nil {
				s.job, s.status, s.runs = old.job, old.status, slices.Clone(old.runs)
				maps.Copy(s.corrupt, old.corrupt)
				close(old.outdated)
			} else {
				notify.Signal(x.added)
			}
			edited[name] = s
		}
		edited[name].apply(c)
	}
	for name, s := range edited {
		if x.jobs[name] = s; s.empty() {
			delete(x.jobs, name)
		}
	}
}

// jobOf returns the job to which a record belongs, or "".
func jobOf(k store.Key) string {
	switch k.Kind {
	case job.KindJob.Name, job.KindStatus.Name:
		return k.Name
	case job.KindRun.Name:
		return job.OwnerOf(k.Name)
	}
	return ""
}

// get returns a job's records. The result is empty, and never outdated, if there are none.
func (x *index) get(name string) *snapshot {
	x.mu.Lock()
	defer x.mu.Unlock()
	if s := x.jobs[name]; s != nil {
		return s
	}
	return &snapshot{name: name}
}

// all returns every job's records, sorted by name.
func (x *index) all() []*snapshot {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.SortedFunc(maps.Values(x.jobs), func(a, b *snapshot) int { return cmp.Compare(a.name, b.name) })
}
