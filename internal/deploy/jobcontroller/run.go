package jobcontroller

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// runner takes one run through its phases. Each step can be repeated, because a new leader starts
// from the stored record alone.
type runner struct {
	*term
	workers *workerManager
}

func (t *term) manageRun(ctx context.Context, initial job.Run) {
	rn := runner{term: t, workers: newWorkerManager(ctx, t)}
	defer rn.workers.close()
	defer t.hostChoices.Delete(initial.UID)
	t.reconcile(ctx, initial.Job, initial.UID, func(s *snapshot) (wait time.Duration, done bool, err error) {
		r := s.run(initial.Name)
		switch {
		case r.Value.UID != initial.UID, r.Value.Phase == job.Finished:
			return 0, true, nil
		case r.Value.Suspended:
			return hostInterval, false, rn.closeIfDecided(ctx, r)
		case r.Value.Phase == job.Pending:
			return time.Hour, false, rn.begin(ctx, s, r)
		case r.Value.Phase == job.Running:
			err = rn.advance(ctx, r)
		case r.Value.Phase == job.Stopping:
			err = rn.stop(ctx, r)
		default:
			err = rn.settle(ctx, r)
		}
		return progressInterval, false, err
	})
}

func queueOf(r job.Run) taskqueue.Ref { return taskqueue.Ref{Name: r.QueueName(), ID: r.QueueID} }

// begin records a pending run's queue, and where in it the run's tasks will start. It does nothing
// until the runs that come first are settled.
func (rn runner) begin(ctx context.Context, s *snapshot, r runDoc) error {
	if err := s.check(); err != nil { // an unreadable run may still have tasks in the queue
		return err
	}
	if slices.ContainsFunc(s.unfinished(), r.Value.WaitsFor) {
		return nil
	}
	queue, err := rn.Queues.Ensure(ctx, taskqueue.Spec{Name: r.Value.QueueName(), Job: r.Value.Job})
	if err != nil {
		return err
	}
	r.Value.QueueID, r.Value.PublishedBefore = queue.Ref.ID, queue.Published
	r.Value.Phase, r.Value.StartedAt = job.Running, time.Now()
	return rn.saveRun(ctx, r)
}

// advance publishes a run's tasks and keeps workers running until the result is known.
func (rn runner) advance(ctx context.Context, r runDoc) error {
	closeRun := func(result job.Result, cause alert.Alert) error {
		r.Value = r.Value.Close(result, cause)
		return rn.saveRun(ctx, r)
	}
	progress, published, err := rn.scan(ctx, r.Value, 0)
	switch {
	case queueDeleted(err):
		return closeRun(job.Failed, alert.New("QueueLost", "The run's queue no longer exists. Start a new run."))
	case err != nil:
		return err
	case !published: // a publish whose reply was lost would have been found
		tasks := taskqueue.Range{Run: r.Value.UID, Count: r.Value.Spec.Tasks, MaxAttempts: r.Value.Spec.MaxRetries + 1}
		if err := rn.Queues.PublishRange(ctx, queueOf(r.Value), tasks); err != nil {
			return err
		}
	}
	if result, cause := r.Value.Outcome(progress); result != "" {
		return closeRun(result, cause)
	}
	if cause, failed := rn.workers.startFailure(r.Value); failed {
		return closeRun(job.Failed, cause)
	}
	if cause, failed := rn.workers.volumeFailure(r.Value); failed {
		return closeRun(job.Failed, cause)
	}
	return rn.workers.maintain(ctx, r, r.Value.Spec.Tasks-progress.Succeeded-progress.Failed)
}

// closeIfDecided ends a suspended run if the tasks that were still running have decided its result.
func (rn runner) closeIfDecided(ctx context.Context, r runDoc) error {
	progress, _, err := rn.scan(ctx, r.Value, 0)
	if result, cause := r.Value.Outcome(progress); err == nil && result != "" {
		r.Value = r.Value.Close(result, cause)
		return rn.saveRun(ctx, r)
	}
	return err
}

// stop waits for a closed run's workers to exit, and then records its final counts.
func (rn runner) stop(ctx context.Context, r runDoc) error {
	if len(r.Value.Workers.Leaving) > 0 {
		return rn.workers.maintain(ctx, r, 0)
	}
	progress, _, err := rn.scan(ctx, r.Value, maxListedTasks)
	if err != nil && !queueDeleted(err) {
		return err
	}
	progress.Running, progress.Retrying = 0, 0 // these tasks are cancelled
	progress.Tasks = slices.DeleteFunc(progress.Tasks, func(t job.Task) bool { return t.State != job.TaskFailed })
	r.Value.Phase, r.Value.Progress = job.Settling, progress
	return rn.saveRun(ctx, r)
}

// settle removes a run's tasks, including any whose publish was never confirmed, and finishes it.
func (rn runner) settle(ctx context.Context, r runDoc) (err error) {
	if r.Value.Spec.QueueMode == job.PerRunQueue {
		// By name, because the queue may have been created without its ID being recorded.
		err = rn.Queues.Delete(ctx, taskqueue.Ref{Name: r.Value.QueueName()})
	} else if r.Value.QueueID != "" {
		err = rn.Queues.Withdraw(ctx, queueOf(r.Value), r.Value.UID, r.Value.PublishedBefore)
	}
	if err != nil && !queueDeleted(err) {
		return err
	}
	r.Value.Phase, r.Value.FinishedAt = job.Finished, time.Now()
	if err := rn.finishRun(ctx, r); err != nil {
		return err
	}
	rn.metrics.runs.WithLabelValues(r.Value.Job, string(r.Value.Result)).Inc()
	rn.Logger.Info("run finished", "job", r.Value.Job, "run", r.Value.Name, "result", r.Value.Result, "reason", r.Value.Cause.Reason)
	return nil
}

func queueDeleted(err error) bool {
	return errcode.HasReason(err, taskqueue.ReasonGrantRevoked) || errors.Is(err, errcode.NotFound)
}

var taskStates = map[taskqueue.TaskState]job.TaskState{
	taskqueue.TaskLeased: job.TaskRunning, taskqueue.TaskRetrying: job.TaskRetrying, taskqueue.TaskFailed: job.TaskFailed,
}

// scan reads a run's progress from its queue, describing at most limit tasks.
func (t *term) scan(ctx context.Context, r job.Run, limit int) (p job.Progress, published bool, err error) {
	if r.QueueID == "" {
		return p, false, nil
	}
	found, err := t.Queues.Scan(ctx, queueOf(r), r.UID, r.PublishedBefore, limit)
	p = job.Progress{Running: found.Leased, Retrying: found.Retrying, Succeeded: found.Completed, Failed: found.Failed}
	for _, task := range found.Tasks {
		listed := job.Task{Index: task.Index, State: taskStates[task.State], Attempts: task.Attempts, LastError: task.LastError}
		switch listed.State {
		case job.TaskRunning:
			slot, _ := r.Workers.Find(task.Holder)
			listed.Host = slot.Host
		case job.TaskRetrying:
			listed.RetryAt = task.RetryAt
		}
		p.Tasks = append(p.Tasks, listed)
	}
	return p, found.Found, err
}
