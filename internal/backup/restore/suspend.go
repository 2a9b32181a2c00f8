package restore

import (
	"cmp"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// suspender finds the work in a backup whose effects are outside the store, and so may have happened
// since: schedules, open runs and queued tasks. It skips corrupt records, which the leader reports.
type suspender struct {
	jobs     []job.Job // with an active schedule
	statuses map[string]job.Status
	runs     []job.Run // open
	queues   taskqueue.Suspender
}

func (s *suspender) add(d store.Document) {
	switch d.Kind {
	case job.KindJob.Name:
		if j, err := job.KindJob.Decode(d.Body); err == nil && !j.Deleted &&
			j.Spec.Schedule.Cron != "" && (!j.Spec.Schedule.Suspended || j.SuspendedByRestore) {
			s.jobs = append(s.jobs, j)
		}
	case job.KindStatus.Name:
		if status, err := job.KindStatus.Decode(d.Body); err == nil {
			s.statuses[d.Name] = status
		}
	case job.KindRun.Name:
		if r, err := job.KindRun.Decode(d.Body); err == nil && r.Open() {
			s.runs = append(s.runs, r)
		}
	default:
		s.queues.Add(d)
	}
}

// suspend returns the documents that replace or add to those of the backup, and the work that they suspend.
func (s *suspender) suspend(now time.Time) (changed []store.Document, work []backupfile.SuspendedWork, err error) {
	changed, tasks, err := s.queues.Suspend()
	for name, n := range tasks {
		work = append(work, backupfile.SuspendedWork{Kind: backupfile.SuspendedQueue, Name: name, Count: n})
	}
	replace := func(kind, name string, value any) {
		body, encodeErr := json.Marshal(value)
		changed, err = append(changed, store.Document{Key: store.Key{Kind: kind, Name: name}, Body: body}), errors.Join(err, encodeErr)
	}
	for _, j := range s.jobs {
		due, _, _ := j.ScheduledTimes(s.statuses[j.Name], now) // an invalid schedule has no times
		work = append(work, backupfile.SuspendedWork{Kind: backupfile.SuspendedSchedule, Name: j.Name, Count: len(due)})
		spec := j.Spec
		spec.Schedule.Suspended, j.SuspendedByRestore = true, true
		replace(job.KindJob.Name, j.Name, j.WithSpec(spec, service.Author{By: "restore", At: now}))
	}
	for _, r := range s.runs {
		work = append(work, backupfile.SuspendedWork{Kind: backupfile.SuspendedRun, Name: r.Name, Count: r.Spec.Tasks})
		r.Suspended = true
		replace(job.KindRun.Name, r.Key(), r)
	}
	slices.SortFunc(work, func(a, b backupfile.SuspendedWork) int {
		return cmp.Or(cmp.Compare(b.Kind, a.Kind), cmp.Compare(a.Name, b.Name))
	})
	return changed, work, err
}
