package jobcontroller

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Sync waits until the controller has seen a store commit, such as one that deployed a job.
func (c *Controller) Sync(ctx context.Context, sequence uint64) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	return t.waitIndexed(ctx, sequence)
}

// update commits the writes that edit adds, if any. If the job's records changed meanwhile, it calls
// edit again.
func (c *Controller) update(ctx context.Context, name string, edit func(*records.Tx, *snapshot) error) error {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return err
	}
	for {
		s, err := t.findJob(name)
		if err != nil {
			return err
		}
		var tx records.Tx
		if err := edit(&tx, s); err != nil || len(tx.Writes) == 0 {
			return err
		}
		if err = t.commit(ctx, &tx); store.AsConflict(err) == nil {
			return err
		}
		select {
		case <-s.outdated:
		case <-time.After(commandTimeout):
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// RunRequest asks for a run of a job.
type RunRequest struct {
	// ID is an optional idempotency key.
	ID        string
	Overrides job.Overrides
	Author    service.Author
}

// Run creates a run of a job, and returns it.
func (c *Controller) Run(ctx context.Context, name string, req RunRequest) (created RunStatus, err error) {
	err = c.update(ctx, name, func(tx *records.Tx, s *snapshot) error {
		if i := slices.IndexFunc(s.runs, func(r runDoc) bool { return req.ID != "" && r.Value.RequestID == req.ID }); i >= 0 {
			created.Run = s.runs[i].Value
			return nil
		}
		if err := s.job.Value.CheckNotDeleted(); err != nil {
			return err
		}
		if len(s.unfinished()) >= job.MaxUnfinishedRuns {
			return errcode.New(errcode.Exhausted, "wait for them, or run: fairlead job cancel "+name,
				"job %s already has %d unfinished runs", name, job.MaxUnfinishedRuns)
		}
		spec, err := req.Overrides.Apply(s.job.Value.EffectiveSpec())
		if err != nil {
			return err
		}
		status := s.status.Value
		status.LastNumber++
		r := job.NewRun(name, spec, status.LastNumber, ulid.Make().String(), time.Time{}, req.Author.At)
		r.UserNumber = s.job.Value.UserNumber
		if len(req.Overrides.Env) > 0 { // variables such as LD_PRELOAD choose the code that a program runs
			r.UserNumber = service.UserNumberChosenBy(r.UserNumber, req.Author, spec.Template)
		}
		r.RequestID, r.By, r.Tenant = req.ID, req.Author.By, req.Author.Tenant
		created.Run = r
		tx.RequireVersion(job.KindJob, name, s.job.Version)
		records.Put(tx, job.KindStatus, name, s.status.Version, status)
		records.Put(tx, job.KindRun, r.Key(), 0, r)
		return nil
	})
	if t := c.term.Load(); err == nil && t != nil {
		created = t.runStatus(ctx, t.index.get(name), created.Run, 0)
	}
	return created, err
}

// Cancel cancels a run or, given a job's name, all of its unfinished runs. It returns their names.
func (c *Controller) Cancel(ctx context.Context, name string, author service.Author) (runs []string, err error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return nil, err
	}
	found, _, err := t.findRuns(name)
	if err != nil {
		return nil, err
	}
	err = c.update(ctx, found.name, func(tx *records.Tx, s *snapshot) error {
		selected := slices.DeleteFunc(slices.Clone(s.runs), func(r runDoc) bool { return name != s.name && name != r.Value.Name })
		tx.Essential = true
		runs = cancelRuns(tx, selected, alert.New("CancelledByOperator", "The run was cancelled by {by}.", author.By))
		for _, r := range selected { // a repeated request succeeds
			if r.Value.Result == job.Cancelled && (r.Value.Phase != job.Finished || name != s.name) {
				runs = append(runs, r.Value.Name)
			}
		}
		switch {
		case len(runs) > 0:
			return nil
		case name != s.name && len(selected) > 0:
			return errcode.New(errcode.Conflict, "", "cannot cancel run %s: it has already %s", name, selected[0].Value.Result)
		}
		return errcode.New(errcode.Conflict, "to list its runs, run: fairlead job runs "+s.name, "job %s has no run to cancel", s.name)
	})
	return runs, err
}

// Suspend suspends or resumes a job's schedule. Resuming also continues its suspended runs.
func (c *Controller) Suspend(ctx context.Context, name string, suspend bool, author service.Author) error {
	return c.update(ctx, name, func(tx *records.Tx, s *snapshot) error {
		for _, r := range s.runs {
			if r.Value.Suspended && !suspend {
				r.Value.Suspended = false
				records.Put(tx, job.KindRun, r.Value.Key(), r.Version, r.Value)
			}
		}
		j, spec := s.job.Value, s.job.Value.Spec
		if spec.Schedule.Cron == "" && len(s.unfinished()) > 0 && !suspend {
			return j.CheckNotDeleted() // also if an earlier attempt of this request resumed the runs
		} else if spec.Schedule.Cron == "" {
			return errcode.New(errcode.Invalid, fmt.Sprintf("to add one, run: fairlead job deploy %s --schedule CRON", name),
				"job %s has no schedule", name)
		}
		if spec.Schedule.Suspended != suspend || j.SuspendedByRestore {
			spec.Schedule.Suspended, j.SuspendedByRestore = suspend, false
			records.Put(tx, job.KindJob, name, s.job.Version, j.WithSpec(spec, author))
		}
		return s.job.Value.CheckNotDeleted()
	})
}

// Delete cancels a job's runs and marks it for deletion.
func (c *Controller) Delete(ctx context.Context, name string, author service.Author) error {
	return c.update(ctx, name, func(tx *records.Tx, s *snapshot) error {
		if j := s.job.Value.WithSpec(s.job.Value.Spec, author); !j.Deleted {
			j.Deleted, tx.Essential = true, true
			records.Put(tx, job.KindJob, name, s.job.Version, j)
			tx.RequireVersion(job.KindStatus, name, s.status.Version) // no run was added meanwhile
			cancelRuns(tx, s.runs, alert.New("JobDeleted", "The job was deleted by {by}.", author.By))
		}
		return nil
	})
}
