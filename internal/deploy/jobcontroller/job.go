package jobcontroller

import (
	"cmp"
	"context"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// manageJob starts a job's runs, follows its schedule and trims its history, until it is deleted.
func (t *term) manageJob(ctx context.Context, name string) {
	var since time.Time // replaces a ScheduleSince that is in the future, because the clock was ahead
	t.reconcile(ctx, name, name, func(s *snapshot) (wait time.Duration, done bool, err error) {
		if s.empty() {
			t.metrics.forget(name)
			return 0, true, nil
		}
		for _, r := range s.unfinished() {
			t.start(r.UID, func() { t.manageRun(ctx, r) })
		}
		if err := s.check(); err != nil {
			return 0, false, err
		}
		if s.job.Value.Deleted {
			return clockInterval, false, t.deleteJob(ctx, s)
		}
		if err := t.trimHistory(ctx, s, s.job.Value.Spec.WithDefaults().HistoryLimit); err != nil {
			return 0, false, err
		}
		if started, err := t.runOnDeploy(ctx, s); started || s.job.Value.AwaitsFirstTemplate() {
			return time.Hour, false, err
		}
		j := s.job.Value
		if now := time.Now().Round(0); !j.ScheduleSince.After(now) {
			since = time.Time{}
		} else if since.IsZero() || since.After(now) {
			since = now
		}
		j.ScheduleSince = cmp.Or(since, j.ScheduleSince)
		wait, err = t.followSchedule(ctx, s, j)
		return wait, false, err
	})
}

// followSchedule creates the runs that are due, and returns the time until it must be called again.
// One commit creates the runs and marks their times as handled, so a scheduled time creates at most one run.
func (t *term) followSchedule(ctx context.Context, s *snapshot, j job.Job) (time.Duration, error) {
	status, now := s.status.Value, time.Now()
	due, upcoming, err := j.ScheduledTimes(status, now)
	if len(due) == 0 {
		if len(upcoming) == 0 {
			return time.Hour, err
		}
		return min(upcoming[0].Sub(now), clockInterval), nil
	}
	decision := j.Spec.Schedule.Decide(due, s.unfinished(), now)
	// A run may only seem unfinished, because its tasks ended while there was no leader.
	overlaps := len(s.unfinished()) > 0 && (len(decision.Start) == 0 || decision.Replace)
	if wait := resultTimeout - now.Sub(t.started); overlaps && wait > 0 {
		return wait, nil
	}
	var tx records.Tx
	for _, at := range decision.Start {
		status.LastNumber++
		r := job.NewRun(j.Name, j.EffectiveSpec(), status.LastNumber, ulid.Make().String(), at, now)
		r.UserNumber = j.UserNumber
		records.Put(&tx, job.KindRun, r.Key(), 0, r)
		if decision.Replace {
			cancelRuns(&tx, s.runs, alert.New("Replaced", "The run was cancelled to make way for {run}.", r.Name))
		}
	}
	status = j.WithHandled(status, due[len(due)-max(len(decision.Start), 1)], due[len(due)-1])
	status.Skipped = decision.Skipped
	tx.RequireVersion(job.KindJob, j.Name, s.job.Version)
	records.Put(&tx, job.KindStatus, j.Name, s.status.Version, status)
	if err := t.commit(ctx, &tx); err != nil {
		return 0, err
	}
	if skipped := len(due) - len(decision.Start); skipped > 0 {
		t.metrics.skipped.WithLabelValues(j.Name).Add(float64(skipped))
		t.Logger.Info("skipped scheduled runs", "job", j.Name, "count", skipped, "reason", decision.Skipped.Reason)
	}
	return 0, nil
}

// cancelRuns adds the cancellation of each open run to tx, and returns their names.
func cancelRuns(tx *records.Tx, runs []runDoc, cause alert.Alert) (names []string) {
	for _, r := range runs {
		if r.Value.Open() {
			records.Put(tx, job.KindRun, r.Value.Key(), r.Version, r.Value.Close(job.Cancelled, cause))
			names = append(names, r.Value.Name)
		}
	}
	return names
}

// trimHistory deletes some of the finished runs other than the newest limit. Unless limit is zero, it
// also keeps the latest success and failure, which metrics and alerts report.
func (t *term) trimHistory(ctx context.Context, s *snapshot, limit int) error {
	var tx records.Tx
	excess := len(s.runs) - len(s.unfinished()) - limit
	success, failure := s.latestWith(job.Succeeded), s.latestWith(job.Failed)
	for _, r := range s.runs {
		if r.Value.Phase != job.Finished || excess <= 0 || len(tx.Writes) == maxBatchSize {
			continue
		}
		if excess--; limit == 0 || r.Value.UID != success.UID && r.Value.UID != failure.UID {
			tx.Delete(job.KindRun, r.Value.Key(), r.Version)
		}
	}
	if len(tx.Writes) == 0 {
		return nil
	}
	return t.commit(ctx, &tx)
}

// deleteJob takes the next step in deleting a job, whose runs have been cancelled.
func (t *term) deleteJob(ctx context.Context, s *snapshot) error {
	if len(s.runs) > 0 {
		return t.trimHistory(ctx, s, 0)
	}
	if err := t.Queues.Delete(ctx, taskqueue.Ref{Name: job.SharedQueueName(s.name)}); err != nil {
		return err
	}
	revocation, err := ownership.RetireUID(ctx, t.leadership.Reader(), s.name, time.Now())
	if err != nil {
		return err
	}
	disown, err := ownership.DropPolicyOwner(ctx, t.leadership.Reader(), s.name)
	if err != nil {
		return err
	}
	var tx records.Tx
	tx.Add(revocation...)
	tx.Add(disown...)
	tx.Delete(job.KindJob, s.name, s.job.Version)
	if s.status.Exists() {
		tx.Delete(job.KindStatus, s.name, s.status.Version)
	}
	tx.Add(ownership.Release(s.name))
	return t.commit(ctx, &tx)
}
