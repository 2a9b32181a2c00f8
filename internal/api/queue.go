package api

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// queueAPI implements QueueAPIService.
type queueAPI struct{ *deps }

// PublishTasks appends tasks to a user's queue.
func (a *queueAPI) PublishTasks(ctx context.Context, req *fairleadv1.PublishTasksRequest) (*fairleadv1.PublishTasksResponse, error) {
	if err := tasklimit.CheckUserQueue(req.GetQueue()); err != nil {
		return nil, err
	}
	batch := taskqueue.Batch{Key: req.GetIdempotencyKey()}
	for _, p := range req.GetPayloads() {
		batch.Payloads = append(batch.Payloads, json.RawMessage(p))
	}
	r, err := a.Queues.Publish(ctx, taskqueue.Ref{Name: req.GetQueue()}, batch)
	return &fairleadv1.PublishTasksResponse{FirstId: r.First, Count: int32(r.Count), Duplicate: r.Duplicate}, err
}

// ListQueueTasks returns one page of tasks. It does not reveal their leases.
func (a *queueAPI) ListQueueTasks(ctx context.Context, req *fairleadv1.ListQueueTasksRequest) (*fairleadv1.ListQueueTasksResponse, error) {
	state := taskqueue.TaskState(req.GetState())
	if !slices.Contains([]taskqueue.TaskState{"", taskqueue.TaskReady, taskqueue.TaskLeased, taskqueue.TaskRetrying, taskqueue.TaskFailed}, state) {
		return nil, errcode.New(errcode.Invalid, "use ready, leased, retrying or failed", "unknown task state %q", state)
	}
	if req.GetLimit() < 0 {
		return nil, errcode.New(errcode.Invalid, "", "the limit cannot be negative")
	}
	tasks, more, err := a.Queues.Tasks(ctx, taskqueue.Ref{Name: req.GetQueue()}, state, req.GetFromId(), cmp.Or(int(req.GetLimit()), 100))
	out := &fairleadv1.ListQueueTasksResponse{}
	for _, t := range tasks {
		p := &fairleadv1.QueueTask{
			Id: t.ID, State: string(t.State), Attempts: int32(t.Attempts), Payload: string(t.Data),
			LastError: t.LastError, Worker: t.Holder, PublishedAt: timestamppb.New(t.PublishedAt), RetryAt: wire.TimestampProto(t.RetryAt),
		}
		if out.Tasks = append(out.Tasks, p); more {
			out.NextId = t.ID + 1
		}
	}
	return out, err
}

// RequeueTasks makes failed tasks ready again.
func (a *queueAPI) RequeueTasks(ctx context.Context, req *fairleadv1.RequeueTasksRequest) (*fairleadv1.RequeueTasksResponse, error) {
	if err := tasklimit.CheckUserQueue(req.GetQueue()); err != nil {
		return nil, err
	}
	n, err := a.Queues.Requeue(ctx, taskqueue.Ref{Name: req.GetQueue()}, req.GetIds())
	return &fairleadv1.RequeueTasksResponse{Count: int32(n)}, err
}

// PurgeQueue deletes tasks.
func (a *queueAPI) PurgeQueue(ctx context.Context, req *fairleadv1.PurgeQueueRequest) (*fairleadv1.PurgeQueueResponse, error) {
	ref, n := taskqueue.Ref{Name: req.GetQueue()}, 0
	err := tasklimit.CheckUserQueue(ref.Name)
	switch {
	case err != nil:
	case req.GetAll() && len(req.GetIds()) > 0:
		err = errcode.New(errcode.Invalid, "", "cannot purge all tasks and specific tasks at once")
	case req.GetAll():
		n, err = a.Queues.Purge(ctx, ref)
	default:
		n, err = a.Queues.PurgeFailed(ctx, ref, req.GetIds())
	}
	if err == nil {
		a.Log.Info("purged tasks", "queue", ref.Name, "tasks", n, "by", authenticatedName(ctx))
	}
	return &fairleadv1.PurgeQueueResponse{Count: int32(n)}, err
}
