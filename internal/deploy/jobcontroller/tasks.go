package jobcontroller

import (
	"context"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// LeaseTask returns the task that a worker must run next, or nil if none became ready for a while.
// grant is the worker's verified assignment. Until the worker reports a result, every call returns the
// same attempt. The error is errcode.Forbidden if the worker must stop.
func (c *Controller) LeaseTask(ctx context.Context, grant fleet.Placement) (*workload.TaskAttempt, error) {
	t, err := c.term.Await(ctx, c.elector)
	if err != nil {
		return nil, err
	}
	if err := t.checkWorker(grant); err != nil {
		return nil, err
	}
	tasks, err := t.Queues.Lease(ctx, taskqueue.Ref{Name: grant.Queue, ID: grant.QueueID}, taskqueue.LeaseRequest{
		Holder: grant.Slot, Max: 1, Pinned: true, Wait: leaseWait,
		// While the worker waits, its run may end and the next one begin to use the queue.
		Allowed: func() bool {
			suspended := t.index.get(grant.Service).run(grant.Revision).Value.Suspended
			return t.checkWorker(grant) == nil && !suspended && !t.hostChoiceOf(grant.RevisionUID).shuns(grant.Host)
		},
		Host: grant.Host, HasOtherHosts: func() bool { return t.hostChoiceOf(grant.RevisionUID).hasAlternative(grant.Host) },
	})
	if err != nil || len(tasks) == 0 {
		return nil, err
	}
	return &workload.TaskAttempt{Index: tasks[0].Index, Attempt: tasks[0].Attempts - 1, Lease: tasks[0].Lease}, nil
}

func (t *term) checkWorker(grant fleet.Placement) error {
	s := t.index.get(grant.Service)
	r := s.run(grant.Revision).Value
	if r.UID == grant.RevisionUID && slices.ContainsFunc(r.Workers.Slots, func(s service.Slot) bool { return s.ID == grant.Slot }) {
		return nil
	}
	if err := s.check(); err != nil {
		return err
	}
	t.noteOrphan(grant.Service, grant.Revision, grant.RevisionUID)
	return errcode.New(errcode.Forbidden, "", "slot %s is no longer a worker of run %s", grant.Slot, grant.Revision).WithReason(taskqueue.ReasonGrantRevoked)
}

// FinishTask records the result of an attempt. failure is empty for a success. The error is
// errcode.Conflict or errcode.Forbidden if the attempt already has a result or was given up.
func (c *Controller) FinishTask(ctx context.Context, grant fleet.Placement, lease, failure string) (err error) {
	queue, result := taskqueue.Ref{Name: grant.Queue, ID: grant.QueueID}, "succeeded"
	if failure == "" {
		err = c.cfg.Queues.Complete(ctx, queue, grant.Slot, lease)
	} else {
		result, err = "failed", c.cfg.Queues.Fail(ctx, queue, grant.Slot, lease, failure)
	}
	if err == nil {
		c.metrics.attempts.WithLabelValues(grant.Service, result).Inc()
		if t := c.term.Load(); t != nil {
			choice := t.hostChoiceOf(grant.RevisionUID)
			choice.failures.RecordTask(choice.revision, grant.Host, failure != "", time.Now())
		}
	}
	return err
}
