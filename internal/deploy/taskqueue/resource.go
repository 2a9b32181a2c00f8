package taskqueue

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// KindResource holds the metadata of the queues that users declare. Their settings are in their heads,
// whose [Kind] has the name that [resource.NewKind] would choose.
var KindResource = kind.New[resource.Record[*pb.QueueSettings]]("declared-queue")

// kindChange holds, by queue, the change that has been committed but is not yet in the queue's own log.
var kindChange = kind.New[change]("queue-change")

type change struct {
	Spec     *Spec `json:"spec,omitempty"`     // nil deletes the queue
	IfAbsent bool  `json:"ifAbsent,omitempty"` // an existing queue keeps its settings
	Force    bool  `json:"force,omitempty"`    // a deletion discards tasks
}

// Handler is the [resource.Handler] of the kind Queue. A queue changes through its own log, which cannot be
// part of a transaction. The transaction therefore stores the change, and the leader makes it afterwards.
type Handler struct {
	Queues *Manager
	DB     *table.DB
	// IfUnused calls remove unless a pool uses the queue.
	IfUnused func(ctx context.Context, queue string, remove func() error) error

	finishing sync.Mutex
}

// Lead implements [leader.Component]. It makes the changes that an earlier leader or a failure has left.
func (h *Handler) Lead(t *leader.Term) {
	t.Go(func(ctx context.Context) {
		for retry.Sleep(ctx, time.Second) {
			docs, _, _ := h.DB.List(h.DB.At(ctx, h.DB.Snapshot()), store.Query{Kind: kindChange.Name}) // from memory
			for _, d := range docs {
				if err := h.finish(ctx, d.Name); err != nil && ctx.Err() == nil {
					h.Queues.cfg.Logger.Warn("cannot change a queue", "queue", d.Name, "error", err)
					retry.Sleep(ctx, 10*time.Second)
				}
			}
		}
	})
}

// stage stores a change, and makes it once it is committed. failed may be nil.
func (h *Handler) stage(ctx context.Context, name string, c change, failed func(error)) error {
	var tx records.Tx
	tx.Essential = c.Spec == nil
	records.Overwrite(&tx, kindChange, name, c)
	h.DB.OnCommit(ctx, func() {
		if err := h.finish(audit.Detach(h.DB.At(ctx, nil)), name); err != nil && failed != nil {
			failed(err)
		}
	})
	return tx.Commit(ctx, h.DB)
}

// finish makes a stored change and removes it. It gives up a deletion if the queue has come into use.
func (h *Handler) finish(ctx context.Context, name string) error {
	h.finishing.Lock()
	defer h.finishing.Unlock()
	c, version, found, err := records.Get(ctx, h.DB, kindChange, name)
	switch ref := (Ref{Name: name}); {
	case err != nil || !found:
		return err
	case c.Spec != nil:
		if _, err = h.Queues.Ensure(ctx, *c.Spec); err == nil && !c.IfAbsent {
			_, err = h.Queues.Update(ctx, ref, func(s *Spec) { *s = *c.Spec })
		}
	case c.Force:
		err = h.IfUnused(ctx, name, func() error { return h.Queues.Delete(ctx, ref) })
	default:
		err = h.IfUnused(ctx, name, func() error { return h.Queues.DeleteIfEmpty(ctx, ref) })
	}
	if errors.Is(err, errcode.NotFound) {
		err = nil
	} else if err != nil && !errors.Is(err, errcode.Conflict) {
		return err
	}
	var tx records.Tx
	tx.Delete(kindChange, name, version)
	if removeErr := tx.Commit(ctx, h.DB); store.AsConflict(removeErr) == nil { // otherwise a newer change is stored
		err = cmp.Or(err, removeErr)
	}
	return err
}

// Ensure creates a queue with the default settings, unless it exists. If ctx has a [table.Txn], that is
// part of it.
func (h *Handler) Ensure(ctx context.Context, name string) error {
	spec, err := Spec{Name: name}.normalized()
	if err == nil && !h.DB.InTxn(ctx) {
		_, err = h.Queues.Ensure(audit.Detach(ctx), spec)
		return err
	}
	pending, _, _, pendingErr := records.Get(ctx, h.DB, kindChange, name)
	if err = cmp.Or(err, pendingErr); err != nil || pending.Spec != nil {
		return err
	}
	return h.stage(ctx, name, change{Spec: &spec, IfAbsent: true}, nil)
}

// Names implements [resource.Loader].
func (h *Handler) Names(ctx context.Context) (names []string, _ error) {
	// A change is removed after it is made, so reading them first misses no queue.
	pending, _, pendingErr := h.DB.List(ctx, store.Query{Kind: kindChange.Name})
	for _, d := range pending {
		if c, _ := kindChange.Decode(d.Body); c.Spec != nil {
			names = append(names, d.Name)
		}
	}
	all, err := h.Queues.List(ctx)
	for _, q := range all {
		names = append(names, q.Name)
	}
	return names, cmp.Or(pendingErr, err)
}

// find returns the zero Info if there is no such queue.
func (h *Handler) find(ctx context.Context, name string) (Info, error) {
	q, err := h.Queues.Get(audit.Detach(h.DB.At(ctx, nil)), Ref{Name: name})
	if errors.Is(err, errcode.NotFound) {
		return Info{}, nil
	}
	return q, err
}

// Load implements [resource.Loader].
func (h *Handler) Load(ctx context.Context, name string) (*pb.QueueSettings, error) {
	c, _, pending, _ := records.Get(ctx, h.DB, kindChange, name) // if it is corrupt, the queue is as it was
	q, err := h.find(ctx, name)
	if pending && c.Spec == nil {
		return nil, nil
	} else if pending && (!c.IfAbsent || q.Name == "") {
		return settingsProto(*c.Spec), nil
	}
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
func (h *Handler) ReportStatus(ctx context.Context, _ *pb.QueueSettings, r *pb.Resource) error {
	q, err := h.find(ctx, r.GetName())
	status := &pb.QueueStatus{
		Job: q.Spec.Job, CreatedAt: timestamppb.New(q.CreatedAt), Published: q.Published, PayloadBytes: q.Bytes,
		Ready: int64(q.Ready), Leased: int64(q.Leased), Retrying: int64(q.Retrying), Failed: int64(q.Failed), Completed: int64(q.Completed),
	}
	if !q.Oldest.IsZero() {
		status.OldestAge = durationpb.New(max(time.Since(q.Oldest), 0))
	}
	if r.Managed = q.Spec.Job != ""; q.Name == "" { // its creation is pending
		r.State = pb.Resource_STATE_PROGRESSING
		return err
	}
	apikind.SetStatus(r, status)
	return err
}

// Apply implements [resource.Handler].
func (h *Handler) Apply(ctx context.Context, c *resource.Change[*pb.QueueSettings]) error {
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
	return h.stage(ctx, c.Name, change{Spec: &spec}, func(err error) {
		c.Note("ChangePending", "The change is stored, but is not in effect yet: {error}.", err)
	})
}

// Delete implements [resource.Deleter]. Unless it is forced, the queue must be empty.
func (h *Handler) Delete(ctx context.Context, c *resource.Change[*pb.QueueSettings]) error {
	q, _ := h.find(ctx, c.Name) // a corrupt queue can be deleted
	if err := cmp.Or(tasklimit.CheckUserQueue(c.Name), h.IfUnused(ctx, c.Name, func() error { return nil })); err != nil {
		return err
	}
	if n := q.Ready + q.Leased + q.Retrying + q.Failed; n > 0 && !c.Force {
		return errNotEmpty(c.Name, n)
	}
	return h.stage(ctx, c.Name, change{Force: c.Force}, func(err error) {
		c.Note("QueueRemains", "The queue still exists: {error}.", err)
	})
}

func errNotEmpty(name string, tasks int) error {
	return reject(errcode.Conflict, ReasonQueueNotEmpty, "to delete the tasks too, add --force",
		"queue %s is not empty: its unfinished and failed tasks number %d", name, tasks)
}
