package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/desired"
	"github.com/fairlead-platform/fairlead/internal/deploy/taskqueue"
	"github.com/fairlead-platform/fairlead/internal/platform/audit"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// queueAPI implements QueueAPIService.
type queueAPI struct {
	queues *taskqueue.Manager
	writer *desired.Writer
	log    *slog.Logger
}

// CreateQueue creates a user's queue.
func (a *queueAPI) CreateQueue(ctx context.Context, req *fairleadv1.CreateQueueRequest) (*fairleadv1.CreateQueueResponse, error) {
	edit, err := queueEdit(req.GetSettings())
	if err != nil {
		return nil, err
	}
	spec := taskqueue.Spec{Name: req.GetName()}
	edit(&spec)
	info, err := a.queues.Create(ctx, spec)
	return &fairleadv1.CreateQueueResponse{Queue: queueProto(info)}, err
}

// UpdateQueue changes the settings that the request contains.
func (a *queueAPI) UpdateQueue(ctx context.Context, req *fairleadv1.UpdateQueueRequest) (*fairleadv1.UpdateQueueResponse, error) {
	edit, err := queueEdit(req.GetSettings())
	if err := cmp.Or(taskqueue.CheckUserQueue(req.GetName()), err); err != nil {
		return nil, err
	}
	info, err := a.queues.Update(ctx, taskqueue.Ref{Name: req.GetName()}, func(s *taskqueue.Spec) {
		if req.GetAnyPublisher() {
			s.Publishers = nil
		}
		edit(s)
	})
	return &fairleadv1.UpdateQueueResponse{Queue: queueProto(info)}, err
}

// queueEdit returns a function that applies the settings that are present.
func queueEdit(p *fairleadv1.QueueSettings) (func(*taskqueue.Spec), error) {
	p = cmp.Or(p, &fairleadv1.QueueSettings{})
	if p.MaxAttempts != nil && p.GetMaxAttempts() == 0 || p.MaxTasks != nil && p.GetMaxTasks() == 0 ||
		p.MaxBytes != nil && p.GetMaxBytes() == 0 || p.GetLeaseDuration() != nil && p.GetLeaseDuration().AsDuration() == 0 {
		return nil, errcode.New(errcode.Invalid, "omit a setting to keep its value", "a queue's limits cannot be zero")
	}
	return func(s *taskqueue.Spec) {
		s.MaxAttempts = cmp.Or(int(p.GetMaxAttempts()), s.MaxAttempts)
		s.LeaseDuration = cmp.Or(p.GetLeaseDuration().AsDuration(), s.LeaseDuration)
		s.MaxTasks = cmp.Or(int(p.GetMaxTasks()), s.MaxTasks)
		s.MaxBytes = cmp.Or(p.GetMaxBytes(), s.MaxBytes)
		if len(p.GetPublishers()) > 0 {
			s.Publishers = p.GetPublishers()
		}
	}, nil
}

// GetQueue describes a queue.
func (a *queueAPI) GetQueue(ctx context.Context, req *fairleadv1.GetQueueRequest) (*fairleadv1.GetQueueResponse, error) {
	info, err := a.queues.Get(ctx, taskqueue.Ref{Name: req.GetName()})
	return &fairleadv1.GetQueueResponse{Queue: queueProto(info)}, err
}

// ListQueues describes all queues.
func (a *queueAPI) ListQueues(ctx context.Context, _ *fairleadv1.ListQueuesRequest) (*fairleadv1.ListQueuesResponse, error) {
	all, err := a.queues.List(ctx)
	out := &fairleadv1.ListQueuesResponse{}
	for _, info := range all {
		out.Queues = append(out.Queues, queueProto(info))
	}
	return out, err
}

// DeleteQueue deletes a user's queue, unless a pool uses it.
func (a *queueAPI) DeleteQueue(ctx context.Context, req *fairleadv1.DeleteQueueRequest) (*fairleadv1.DeleteQueueResponse, error) {
	ref := taskqueue.Ref{Name: req.GetName()}
	if err := taskqueue.CheckUserQueue(ref.Name); err != nil {
		return nil, err
	}
	err := a.writer.IfQueueUnused(ctx, ref.Name, func() error {
		if !req.GetForce() {
			return a.queues.DeleteIfEmpty(ctx, ref)
		}
		if _, err := a.queues.Get(audit.Detach(ctx), ref); errors.Is(err, errcode.NotFound) {
			return err
		}
		return a.queues.Delete(ctx, ref)
	})
	if err == nil {
		a.log.Info("deleted a queue", "queue", ref.Name, "by", authenticatedName(ctx))
	}
	return &fairleadv1.DeleteQueueResponse{}, err
}

// PublishTasks appends tasks to a user's queue.
func (a *queueAPI) PublishTasks(ctx context.Context, req *fairleadv1.PublishTasksRequest) (*fairleadv1.PublishTasksResponse, error) {
	if err := taskqueue.CheckUserQueue(req.GetQueue()); err != nil {
		return nil, err
	}
	batch := taskqueue.Batch{Key: req.GetIdempotencyKey()}
	for _, p := range req.GetPayloads() {
		batch.Payloads = append(batch.Payloads, json.RawMessage(p))
	}
	r, err := a.queues.Publish(ctx, taskqueue.Ref{Name: req.GetQueue()}, batch)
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
	tasks, more, err := a.queues.Tasks(ctx, taskqueue.Ref{Name: req.GetQueue()}, state, req.GetFromId(), cmp.Or(int(req.GetLimit()), 100))
	out := &fairleadv1.ListQueueTasksResponse{}
	for _, t := range tasks {
		p := &fairleadv1.QueueTask{
			Id: t.ID, State: string(t.State), Attempts: int32(t.Attempts), Payload: string(t.Data),
			LastError: t.LastError, Worker: t.Holder, PublishedAt: timestamppb.New(t.PublishedAt),
		}
		if !t.RetryAt.IsZero() {
			p.RetryAt = timestamppb.New(t.RetryAt)
		}
		if out.Tasks = append(out.Tasks, p); more {
			out.NextId = t.ID + 1
		}
	}
	return out, err
}

// RequeueTasks makes failed tasks ready again.
func (a *queueAPI) RequeueTasks(ctx context.Context, req *fairleadv1.RequeueTasksRequest) (*fairleadv1.RequeueTasksResponse, error) {
	if err := taskqueue.CheckUserQueue(req.GetQueue()); err != nil {
		return nil, err
	}
	n, err := a.queues.Requeue(ctx, taskqueue.Ref{Name: req.GetQueue()}, req.GetIds())
	return &fairleadv1.RequeueTasksResponse{Count: int32(n)}, err
}

// PurgeQueue deletes tasks.
func (a *queueAPI) PurgeQueue(ctx context.Context, req *fairleadv1.PurgeQueueRequest) (*fairleadv1.PurgeQueueResponse, error) {
	ref, n := taskqueue.Ref{Name: req.GetQueue()}, 0
	err := taskqueue.CheckUserQueue(ref.Name)
	switch {
	case err != nil:
	case req.GetAll() && len(req.GetIds()) > 0:
		err = errcode.New(errcode.Invalid, "", "cannot purge all tasks and specific tasks at once")
	case req.GetAll():
		n, err = a.queues.Purge(ctx, ref)
	default:
		n, err = a.queues.PurgeFailed(ctx, ref, req.GetIds())
	}
	if err == nil {
		a.log.Info("purged tasks", "queue", ref.Name, "tasks", n, "by", authenticatedName(ctx))
	}
	return &fairleadv1.PurgeQueueResponse{Count: int32(n)}, err
}

func queueProto(q taskqueue.Info) *fairleadv1.Queue {
	out := &fairleadv1.Queue{
		Name: q.Name, Job: q.Spec.Job, CreatedAt: timestamppb.New(q.CreatedAt), Published: q.Published, PayloadBytes: q.Bytes,
		Ready: int64(q.Ready), Leased: int64(q.Leased), Retrying: int64(q.Retrying), Failed: int64(q.Failed), Completed: int64(q.Completed),
		Settings: &fairleadv1.QueueSettings{
			MaxAttempts: new(int32(q.Spec.MaxAttempts)), LeaseDuration: durationpb.New(q.Spec.LeaseDuration),
			MaxTasks: new(int32(q.Spec.MaxTasks)), MaxBytes: new(q.Spec.MaxBytes), Publishers: q.Spec.Publishers,
		},
	}
	if !q.Oldest.IsZero() {
		out.OldestAge = durationpb.New(max(time.Since(q.Oldest), 0))
	}
	if q.Err != nil {
		out.Error = q.Err.Error()
	}
	return out
}
