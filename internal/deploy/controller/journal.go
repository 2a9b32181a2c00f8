package controller

import (
	"context"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/event"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// journal stores saga records together with the events that describe their progress.
type journal struct {
	op         *operation
	leadership *leader.Term
	store      store.Store
}

// Save atomically commits r, its progress events and the staged writes, provided that the stored
// record is still at version. It returns the record's new version.
func (j *journal) Save(ctx context.Context, r saga.Record, version uint64, staged []any) (uint64, error) {
	before := j.op.snapshot().Saga(r.ID)
	for _, a := range progressEvents(before.Value, r) {
		staged = append(staged, j.op.eventWrite(r, "step", a))
	}
	k := key(service.KindSaga, r.ID)
	if r.Kind == service.WorkDelete && r.State == saga.Done {
		staged = append(staged, drop(k, version)) // a finished deletion removes its own record
	} else {
		staged = append(staged, put(k, version, r))
	}
	if r.Kind == service.WorkDelete {
		// A teardown erases the history, so it must not add to it.
		staged = slices.DeleteFunc(slices.Clone(staged), func(x any) bool {
			w, ok := x.(store.Write)
			return ok && w.Kind == event.KindEvent && !w.Delete
		})
	}
	if r.State != saga.Running && r.State != saga.Done {
		staged = append(staged, essential{}) // failures must be recorded even when disk space is low
	}
	return j.op.apply(ctx, staged...)
}

func (j *journal) Load(ctx context.Context, id string) (saga.Record, uint64, error) {
	r, version, found, err := records.Get[saga.Record](ctx, j.store, service.KindSaga, id)
	if !found {
		return r, 0, err
	}
	return r, version, j.leadership.Wait(ctx, version)
}

// progressEvents returns the events that describe the change from before to after.
func progressEvents(before, after saga.Record) (out alert.List) {
	add := func(reason alert.Reason, template string, values ...any) {
		a := alert.New(reason, "{kind}", after.Kind)
		if after.Kind == service.WorkCollect {
			a.Message = "cleanup"
		}
		out = append(out, a.And(template, values...))
	}
	for i, s := range after.Steps {
		if s.State == "done" && (i >= len(before.Steps) || before.Steps[i].State != "done") {
			add("StepDone", " step \"{step}\" done: {result}", s.Name, s.Text)
			maps.Copy(out[len(out)-1].Details, s.Details)
		}
	}
	if after.PauseReason != "" && after.PauseReason != before.PauseReason {
		add("OperationPaused", ": {cause}", after.PauseReason)
	}
	if before.State == after.State {
		return out
	}
	switch after.State {
	case saga.Compensating:
		add("StepFailed", " failed at step {step}: {error}", after.FailedStep, after.Error)
	case saga.Waiting:
		add("RetryScheduled", " will be retried in {backoff}", after.Backoff)
	case saga.Superseded, saga.Failed:
		add("OperationEnded", " was abandoned; original cause: {error}", after.Error)
	}
	return out
}
