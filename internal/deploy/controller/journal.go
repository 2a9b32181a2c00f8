package controller

import (
	"context"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// journal stores saga records together with the events that describe their progress.
type journal struct{ op *operation }

// Save atomically commits the saga record, its progress events and the staged writes. It fails unless
// the stored record is at expectedVersion. It returns the record's new version.
func (j *journal) Save(ctx context.Context, r saga.Record, expectedVersion uint64, staged []any) (uint64, error) {
	before := j.op.snapshot().Saga(r.ID)
	for _, a := range progressEvents(before.Value, r) {
		staged = append(staged, j.op.eventWrite(r, "step", a))
	}
	if r.Kind == service.WorkDelete && r.State == saga.Done {
		staged = append(staged, deleteDoc(service.KindSaga, r.ID, expectedVersion)) // a finished deletion removes its own record
	} else {
		staged = append(staged, put(service.KindSaga, r.ID, expectedVersion, r))
	}
	if r.Kind == service.WorkDelete {
		// A teardown erases the history, so it must not add to it.
		staged = slices.DeleteFunc(slices.Clone(staged), func(x any) bool {
			w, ok := x.(store.Write)
			return ok && w.Kind == alert.KindEvent.Name && !w.Delete
		})
	}
	return j.op.commitPlacement(ctx, j.op.snapshot(), staged...)
}

// Load reads a saga's record and its store version. The version is zero if there is no record.
func (j *journal) Load(ctx context.Context, id string) (saga.Record, uint64, error) {
	r, version, found, err := records.Get(ctx, j.op.cfg.Store, service.KindSaga, id)
	if !found {
		return r, 0, err
	}
	return r, version, j.op.leadership.WaitIndexed(ctx, version)
}

// progressEvents returns the events that describe a saga's progress from oldRecord to newRecord.
func progressEvents(oldRecord, newRecord saga.Record) (out alert.List) {
	add := func(reason alert.Reason, template string, values ...any) {
		a := alert.New(reason, "{kind}", newRecord.Kind)
		if newRecord.Kind == service.WorkCollect {
			a.Message = "cleanup"
		}
		out = append(out, a.Append(template, values...))
	}
	for i, s := range newRecord.Steps {
		if s.State == "done" && (i >= len(oldRecord.Steps) || oldRecord.Steps[i].State != "done") {
			add("StepDone", " step \"{step}\" done: {result}", s.Name, s.Text)
			maps.Copy(out[len(out)-1].Details, s.Details)
		}
	}
	if newRecord.PauseReason != "" && newRecord.PauseReason != oldRecord.PauseReason {
		add("OperationPaused", ": {cause}", newRecord.PauseReason)
	}
	if oldRecord.State == newRecord.State {
		return out
	}
	switch newRecord.State {
	case saga.Running:
		if oldRecord.State == saga.Compensating {
			add("OperationContinued", " continues instead of being undone, because all of its hosts are reachable")
		}
	case saga.Compensating:
		add("StepFailed", " failed at step {step}: {error}", newRecord.FailedStep, newRecord.Error)
	case saga.Waiting:
		add("RetryScheduled", " will be retried in {backoff}", newRecord.Backoff)
	case saga.Superseded, saga.Failed:
		add("OperationEnded", " ended without completing and will not be retried automatically: {error}", newRecord.Error)
	}
	return out
}
