package taskqueue

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
)

// KindResource holds the metadata of the queues that users declare. Their settings are in their heads,
// whose [Kind] has the name that [resource.NewKind] would choose.
var KindResource = kind.New[resource.Record[*pb.QueueSettings]]("declared-queue")

// Handler is the [resource.Handler] of the kind Queue. A queue changes through its own log, so it does so
// just before the commit.
type Handler struct {
	Queues *Manager
	DB     *table.DB
	// IfUnused calls remove unless a pool uses the queue.
	IfUnused func(ctx context.Context, queue string, remove func() error) error
}

// Names implements [resource.Loader].
func (h Handler) Names(ctx context.Context) (names []string, _ error) {
	all, err := h.Queues.List(ctx)
	for _, q := range all {
		names = append(names, q.Name)
	}
	return names, err
}

// find returns the zero Info if there is no such queue.
func (h Handler) find(ctx context.Context, name string) (Info, error) {
	q, err := h.Queues.Get(audit.Detach(h.DB.At(ctx, nil)), Ref{Name: name})
	if errors.Is(err, errcode.NotFound) {
		return Info{}, nil
	}
	return q, err
}

// Load implements [resource.Loader].
func (h Handler) Load(ctx context.Context, name string) (*pb.QueueSettings, error) {
	q, err := h.find(ctx, name)
	if q.Name == "" {
		return nil, err
	}
	return settingsProto(q.Spec), err
}

func settingsProto(s Spec) *pb.QueueSettings {
	return &pb.QueueSettings{
		MaxAttempts: new(int32(s.MaxAttempts)), LeaseDuration: durationpb.New(s.LeaseDuration),
		MaxTasks: new(int32(s.MaxTasks)), MaxBytes: new(s.MaxBytes), Publishers: s.Publishers,
	}
}

// ReportStatus implements [resource.Reporter].
func (h Handler) ReportStatus(ctx context.Context, _ *pb.QueueSettings, r *pb.Resource) error {
	q, err := h.find(ctx, r.GetName())
	status := &pb.QueueStatus{
		Job: q.Spec.Job, CreatedAt: timestamppb.New(q.CreatedAt), Published: q.Published, PayloadBytes: q.Bytes,
		Ready: int64(q.Ready), Leased: int64(q.Leased), Retrying: int64(q.Retrying), Failed: int64(q.Failed), Completed: int64(q.Completed),
	}
	if !q.Oldest.IsZero() {
		status.OldestAge = durationpb.New(max(time.Since(q.Oldest), 0))
	}
	r.Managed = q.Spec.Job != ""
	apikind.SetStatus(r, status)
	return err
}

// Apply implements [resource.Handler].
func (h Handler) Apply(ctx context.Context, c *resource.Change[*pb.QueueSettings]) error {
	p := c.New
	if p.MaxAttempts != nil && p.GetMaxAttempts() == 0 || p.MaxTasks != nil && p.GetMaxTasks() == 0 ||
		p.MaxBytes != nil && p.GetMaxBytes() == 0 || p.GetLeaseDuration() != nil && p.GetLeaseDuration().AsDuration() == 0 {
		return errcode.New(errcode.Invalid, "omit a setting to use its default", "a queue's limits cannot be zero")
	}
	spec, err := Spec{
		Name: c.Name, MaxAttempts: int(p.GetMaxAttempts()), LeaseDuration: p.GetLeaseDuration().AsDuration(),
		MaxTasks: int(p.GetMaxTasks()), MaxBytes: p.GetMaxBytes(), Publishers: p.GetPublishers(),
	}.normalized()
	if c.New, err = settingsProto(spec), cmp.Or(tasklimit.CheckUserQueue(c.Name), err); err != nil || c.Same() {
		return err
	}
	return h.DB.BeforeCommit(ctx, func(ctx context.Context) error {
		ctx = audit.Detach(ctx)
		if _, err := h.Queues.Ensure(ctx, spec); err != nil {
			return err
		}
		_, err := h.Queues.Update(ctx, Ref{Name: c.Name}, func(s *Spec) { *s = spec })
		return err
	})
}

// Delete implements [resource.Deleter]. Unless it is forced, the queue must be empty.
func (h Handler) Delete(ctx context.Context, c *resource.Change[*pb.QueueSettings]) error {
	q, _ := h.find(ctx, c.Name) // a corrupt queue can be deleted
	if err := cmp.Or(tasklimit.CheckUserQueue(c.Name), h.IfUnused(ctx, c.Name, func() error { return nil })); err != nil {
		return err
	}
	if n := q.Ready + q.Leased + q.Retrying + q.Failed; n > 0 && !c.Force {
		return errNotEmpty(c.Name, n)
	}
	return h.DB.BeforeCommit(ctx, func(ctx context.Context) error {
		return h.IfUnused(ctx, c.Name, func() error {
			if c.Force {
				return h.Queues.Delete(audit.Detach(ctx), Ref{Name: c.Name})
			}
			return h.Queues.DeleteIfEmpty(audit.Detach(ctx), Ref{Name: c.Name})
		})
	})
}

func errNotEmpty(name string, tasks int) error {
	return reject(errcode.Conflict, ReasonQueueNotEmpty, "to delete the tasks too, add --force",
		"queue %s is not empty: its unfinished and failed tasks number %d", name, tasks)
}
