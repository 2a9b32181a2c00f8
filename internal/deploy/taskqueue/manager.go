package taskqueue

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/tasklimit"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// allowedPollInterval is how often a waiting request checks whether it has become allowed to lease.
const allowedPollInterval = 100 * time.Millisecond

// Config configures a Manager. Only Store is required.
type Config struct {
	Store   store.Store
	Logger  *slog.Logger
	Metrics prometheus.Registerer
}

// Manager serves all queues while its replica is the leader. It is safe for concurrent use.
//
// Its methods fail with errcode.Unavailable on a standby. After errcode.Unknown or a context's error,
// the change may have been committed; any later call on the same queue sees whether it was.
type Manager struct {
	elector  *leader.Elector
	cfg      Config
	attempts *prometheus.CounterVec
	current  atomic.Pointer[session]
	started  notify.Broadcast // a session has started, or failed to
}

// New returns a Manager, which does nothing until elector runs it.
func New(elector *leader.Elector, cfg Config) *Manager {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	m := &Manager{elector: elector, cfg: cfg}
	attempts, state := newMetrics(m.snapshot)
	m.attempts = attempts
	if cfg.Metrics != nil {
		cfg.Metrics.MustRegister(attempts, state)
	}
	return m
}

// Lead implements [leader.Component].
func (m *Manager) Lead(t *leader.Term) { leader.Func(m.run).Lead(t) }

func (m *Manager) run(ctx context.Context, term *leader.Term) {
	heads, _, err := m.cfg.Store.List(ctx, store.Query{Kind: Kind})
	for ; err != nil; heads, _, err = m.cfg.Store.List(ctx, store.Query{Kind: Kind}) {
		if m.started.Notify(); !retry.Sleep(ctx, reloadDelay) {
			return
		}
		m.cfg.Logger.Warn("cannot list queues", "error", err)
	}
	s := &session{Manager: m, ctx: ctx, term: term, committers: map[string]*committer{}}
	s.mu.Lock()
	for _, doc := range heads {
		info := restore(doc.Name, []store.Document{doc}, time.Now()).info()
		info.Err = errcode.New(errcode.Unavailable, "", "queue %s is being loaded", doc.Name)
		s.committerLocked(doc.Name, &status{Info: info})
	}
	s.mu.Unlock()
	m.current.Store(s)
	m.started.Notify()
	<-ctx.Done()
	m.current.Store(nil)
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.running.Wait()
}

// session returns the current session. At the start of a term, it waits for the queues to be listed.
func (m *Manager) session(ctx context.Context) (*session, error) {
	if s := m.current.Load(); s != nil {
		return s, nil
	}
	m.elector.AwaitTerm(ctx)
	started, term := m.started.Wait(), m.elector.Term()
	if term != nil && m.current.Load() == nil {
		select {
		case <-started:
		case <-term.Done():
		case <-ctx.Done():
		}
	}
	if s := m.current.Load(); s != nil {
		return s, nil
	} else if m.elector.Leading() {
		return nil, errcode.New(errcode.Unavailable, "", "the queues are not loaded yet")
	}
	return nil, m.elector.NotLeaderError()
}

// call runs apply on a queue that need not exist, and returns its result once that is durable.
func call[T any](ctx context.Context, m *Manager, name string, apply func(*committer, *state, time.Time) (T, error)) (T, error) {
	var result, zero T
	if (store.Key{Kind: Kind, Name: name}).Validate() != nil || len(name) > 160 || strings.Contains(name, separator) {
		return zero, errcode.New(errcode.Invalid, "", "invalid queue name %.160q", name)
	}
	s, err := m.session(ctx)
	if err != nil {
		return zero, err
	}
	if err := s.submit(ctx, name, func(c *committer, s *state, now time.Time) (err error) {
		result, err = apply(c, s, now)
		return err
	}); err != nil {
		return zero, err
	}
	return result, nil
}

// query is like call for a queue that must match ref.
func query[T any](ctx context.Context, m *Manager, ref Ref, apply func(*state, time.Time) (T, error)) (T, error) {
	return call(ctx, m, ref.Name, func(_ *committer, s *state, now time.Time) (zero T, err error) {
		if err := s.check(ref); err != nil {
			return zero, err
		}
		return apply(s, now)
	})
}

// change is like query for an operation that has no result and cannot be rejected.
func (m *Manager) change(ctx context.Context, ref Ref, apply func(*state, time.Time)) error {
	_, err := query(ctx, m, ref, func(s *state, now time.Time) (struct{}, error) {
		apply(s, now)
		return struct{}{}, nil
	})
	return err
}

// Ensure creates the queue unless it exists, and returns it.
func (m *Manager) Ensure(ctx context.Context, spec Spec) (Info, error) {
	spec, err := spec.normalized()
	if err != nil {
		return Info{}, err
	}
	return call(ctx, m, spec.Name, func(_ *committer, s *state, now time.Time) (Info, error) {
		if !s.exists() {
			s.head, s.dirtyHead = head{ID: newToken(), Spec: spec, CreatedAt: now}, true
		}
		return s.info(), s.corrupt
	})
}

// Update changes a queue's limits and publishers. edit must not change its name or job.
func (m *Manager) Update(ctx context.Context, ref Ref, edit func(*Spec)) (Info, error) {
	return query(ctx, m, ref, func(s *state, _ time.Time) (Info, error) {
		spec := s.head.Spec
		edit(&spec)
		spec, err := spec.normalized()
		if err == nil {
			s.head.Spec, s.dirtyHead = spec, true
		}
		return s.info(), err
	})
}

// Get returns a queue, or errcode.NotFound.
func (m *Manager) Get(ctx context.Context, ref Ref) (Info, error) {
	return query(ctx, m, ref, func(s *state, _ time.Time) (Info, error) { return s.info(), nil })
}

// Delete deletes the queue and all its records, even if it is corrupt. Deleting a missing queue
// succeeds. So does deleting one that has been replaced by a queue with another ID, which is kept.
func (m *Manager) Delete(ctx context.Context, ref Ref) error {
	_, err := call(ctx, m, ref.Name, func(_ *committer, s *state, _ time.Time) (struct{}, error) {
		if s.exists() && (ref.ID == "" || s.head.ID == "" || ref.ID == s.head.ID) {
			s.drop()
		}
		return struct{}{}, nil
	})
	return err
}

// DeleteIfEmpty deletes an existing queue that has no unfinished or failed tasks.
func (m *Manager) DeleteIfEmpty(ctx context.Context, ref Ref) error {
	_, err := query(ctx, m, ref, func(s *state, _ time.Time) (struct{}, error) {
		if n := s.fresh + len(s.tasks); n > 0 {
			return struct{}{}, errNotEmpty(s.name, n)
		}
		s.drop()
		return struct{}{}, nil
	})
	return err
}

// Alerts reports the users' queues that have failed tasks, and all corrupt queues.
func (m *Manager) Alerts() (out condition.Alerts) {
	for _, q := range m.snapshot() {
		if errcode.HasReason(q.Err, ReasonQueueCorrupt) {
			out.Raise(condition.QueueCorrupt, "Queue {queue} is unusable: {error}. Restore a backup, or run `fairlead delete queue/{queue} --force`.", q.Name, q.Err)
		} else if q.Failed > q.Suspended && q.Spec.Job == "" {
			out.Raise(condition.TasksExhausted, "Queue {queue} has tasks that are out of attempts ({failed}). "+
				"Run `fairlead queue tasks {queue} --state failed`.", q.Name, q.Failed-q.Suspended)
		}
		if q.Suspended > 0 {
			out.Raise(condition.TasksSuspended, "Queue {queue} has tasks ({tasks}) that a restore marked as failed, because they may have run since the backup. "+
				"Run `fairlead queue requeue {queue}` or `fairlead queue purge {queue} --failed`.", q.Name, q.Suspended)
		}
	}
	return out
}

// List returns all queues as last committed, in order of name. It does not wait for any of them.
func (m *Manager) List(ctx context.Context) ([]Info, error) {
	s, err := m.session(ctx)
	if err != nil {
		return nil, err
	}
	return s.list(), nil
}

func (m *Manager) snapshot() []Info {
	if s := m.current.Load(); s != nil {
		return s.list()
	}
	return nil
}

func (s *session) list() (queues []Info) {
	s.mu.Lock()
	for _, c := range s.committers {
		if info := c.info.Load(); info != nil {
			queues = append(queues, info.Info)
		}
	}
	s.mu.Unlock()
	slices.SortFunc(queues, func(a, b Info) int { return cmp.Compare(a.Name, b.Name) })
	return queues
}

// status returns a queue as last committed, or the zero value if it does not exist.
func (m *Manager) status(queue string) status {
	if s := m.current.Load(); s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if c := s.committers[queue]; c != nil {
			return *cmp.Or(c.info.Load(), &status{})
		}
	}
	return status{}
}

// Backlog returns the number of ready tasks, due retries and leased tasks. It does not block. ok is
// false if the queue does not exist or its state is unknown.
func (m *Manager) Backlog(queue string) (unfinished int, ok bool) {
	if q := m.status(queue); q.Name != "" && q.Err == nil {
		return q.Backlog, true
	}
	return 0, false
}

// Holders returns the workers that hold a lease from the queue. It does not block. The result must not be
// modified.
func (m *Manager) Holders(queue string) []string { return m.status(queue).holders }

// Publish appends all of b's tasks or none. Payloads must be JSON, and are stored without whitespace.
func (m *Manager) Publish(ctx context.Context, ref Ref, b Batch) (Receipt, error) {
	if len(b.Key) > maxKeyBytes {
		return Receipt{}, errcode.New(errcode.Invalid, "", "the idempotency key has %d bytes; the limit is %d", len(b.Key), maxKeyBytes)
	}
	var err error
	if b.Payloads, err = compactPayloads(b.Payloads); err != nil {
		return Receipt{}, err
	}
	var digest string
	if b.Key != "" {
		h := sha256.New()
		for _, p := range b.Payloads {
			h.Write(p)
			h.Write([]byte{'\n'})
		}
		digest = hex.EncodeToString(h.Sum(nil)[:16])
	}
	receipt, err := query(ctx, m, ref, func(s *state, now time.Time) (Receipt, error) { return s.publish(b, digest, now) })
	if b.Publisher != "" && errcode.HasReason(err, ReasonQueueNotFound) {
		err = publisherDeniedError(b.Publisher, ref.Name)
	}
	return receipt, err
}

// compactPayloads validates payloads and returns compact copies of them.
func compactPayloads(payloads []json.RawMessage) ([]json.RawMessage, error) {
	if len(payloads) == 0 || len(payloads) > tasklimit.BatchTasks {
		return nil, errcode.New(errcode.Invalid, "", "a batch must have between 1 and %d tasks, got %d", tasklimit.BatchTasks, len(payloads))
	}
	compact, total := make([]json.RawMessage, len(payloads)), 0
	for i, p := range payloads {
		var buf bytes.Buffer
		err := json.Compact(&buf, p)
		switch total += buf.Len(); {
		case err != nil:
		case !utf8.Valid(p):
			err = errors.New("invalid UTF-8")
		case buf.Len() > tasklimit.PayloadBytes:
			return nil, reject(errcode.Invalid, tasklimit.ReasonPayloadTooLarge, "store the data elsewhere and publish a reference to it",
				"payload %d has %d bytes; the limit is %d", i+1, buf.Len(), tasklimit.PayloadBytes)
		case total > tasklimit.BatchBytes:
			return nil, reject(errcode.Invalid, tasklimit.ReasonPayloadTooLarge,
				"publish smaller batches", "the batch has more than %d bytes", tasklimit.BatchBytes)
		case len(p) > 10_000 && !json.Valid(slices.Concat([]byte("[[[["), p, []byte("]]]]"))):
			// The records and responses that contain the payload must stay within the decoder's limit.
			err = errors.New("nested too deeply")
		}
		if err != nil {
			return nil, reject(errcode.Invalid, ReasonInvalidPayload,
				`a payload is one JSON value, such as {"id": 1} or "text"`, "payload %d is not valid JSON: %w", i+1, err)
		}
		compact[i] = bytes.Clone(buf.Bytes())
	}
	return compact, nil
}

// PublishRange appends r's tasks. It is not idempotent: after an error, use Scan.
func (m *Manager) PublishRange(ctx context.Context, ref Ref, r Range) error {
	if r.Run == "" || r.Count < 1 || r.MaxAttempts < 0 {
		return errcode.New(errcode.Invalid, "", "a range needs a run and at least one task")
	}
	return m.change(ctx, ref, func(s *state, now time.Time) {
		s.appendSegment(&segment{Count: r.Count, Run: r.Run, MaxAttempts: r.MaxAttempts, PublishedAt: now})
	})
}

// Scan reports on the tasks of run that were published at or after from, a past Info.Published. A
// range is found until it is withdrawn, even if all its tasks are complete. Progress.Tasks has at most
// limit failed, leased and retrying tasks, in that order. The cost does not depend on the range's size.
func (m *Manager) Scan(ctx context.Context, ref Ref, run string, from int64, limit int) (Progress, error) {
	return query(ctx, m, ref, func(s *state, _ time.Time) (Progress, error) { return s.scan(inRun(run, from), limit), nil })
}

// Withdraw removes what Scan would find, whatever its state. It is idempotent.
func (m *Manager) Withdraw(ctx context.Context, ref Ref, run string, from int64) error {
	return m.change(ctx, ref, func(s *state, _ time.Time) { s.withdraw(inRun(run, from)) })
}

// Lease hands out tasks in order, due retries first. It returns none if req.Wait passes first.
func (m *Manager) Lease(ctx context.Context, ref Ref, req LeaseRequest) ([]Task, error) {
	req.Max = cmp.Or(req.Max, 1)
	tasks, _, err := m.SettleAndLease(ctx, ref, nil, req)
	return tasks, err
}

// SettleAndLease applies each of req.Holder's settlements independently, and in the same commit leases
// up to req.Max tasks, which may be zero. rejected has an error or nil for each settlement. It waits for
// tasks only if none was rejected.
func (m *Manager) SettleAndLease(ctx context.Context, ref Ref, batch []Settlement, req LeaseRequest) (tasks []Task, rejected []error, err error) {
	if req.Holder == "" || req.Max < 0 || req.Max > tasklimit.BatchTasks {
		return nil, nil, errcode.New(errcode.Invalid, "", "a request needs a holder and can lease at most %d tasks, got %d", tasklimit.BatchTasks, req.Max)
	}
	if err := checkLeaseDuration(req.Duration); err != nil {
		return nil, nil, err
	}
	type round struct {
		tasks     []Task
		rejected  []error
		available <-chan struct{} // nil if the request may not lease, or not the tasks that are available
	}
	for deadline := time.Now().Add(req.Wait); ; batch = nil {
		r, err := call(ctx, m, ref.Name, func(c *committer, s *state, now time.Time) (r round, err error) {
			if err := s.check(ref); err != nil {
				return r, err
			}
			for _, x := range batch {
				r.rejected = append(r.rejected, s.settle(req.Holder, x, now))
			}
			if req.Max > 0 && (req.Allowed == nil || req.Allowed()) {
				if r.tasks = s.lease(req, newToken(), now); s.available() == 0 {
					r.available = c.available.Wait()
				}
			}
			return r, nil
		})
		rejected = append(rejected, r.rejected...)
		wait := time.Until(deadline)
		if err != nil || len(r.tasks) > 0 || wait <= 0 || req.Max == 0 || cmp.Or(rejected...) != nil {
			return r.tasks, rejected, err
		}
		if r.available == nil {
			wait = min(wait, allowedPollInterval)
		}
		select {
		case <-r.available:
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}

func (m *Manager) settleOne(ctx context.Context, ref Ref, holder string, x Settlement) error {
	_, rejected, err := m.SettleAndLease(ctx, ref, []Settlement{x}, LeaseRequest{Holder: holder})
	if err != nil {
		return err
	}
	return rejected[0]
}

// Complete finishes a task. It returns Conflict with ReasonLeaseExpired if the lease is not current.
func (m *Manager) Complete(ctx context.Context, ref Ref, holder, lease string) error {
	return m.settleOne(ctx, ref, holder, Settlement{Action: Complete, Lease: lease})
}

// Fail schedules a retry with exponential backoff, or marks the task failed if it is out of attempts.
// It returns Conflict with ReasonLeaseExpired if the lease is not current.
func (m *Manager) Fail(ctx context.Context, ref Ref, holder, lease, message string) error {
	return m.settleOne(ctx, ref, holder, Settlement{Action: Fail, Lease: lease, Message: message})
}

// Release ends all leases of holder. With refund the attempts do not count; otherwise it is like Fail.
func (m *Manager) Release(ctx context.Context, ref Ref, holder string, refund bool, message string) error {
	return m.change(ctx, ref, func(s *state, now time.Time) { s.release(holder, refund, message, now) })
}

// Tasks returns up to limit tasks in a state, or in any if it is empty, starting at ID from.
func (m *Manager) Tasks(ctx context.Context, ref Ref, filter TaskState, from int64, limit int) (tasks []Task, more bool, err error) {
	type page struct {
		tasks []Task
		more  bool
	}
	p, err := query(ctx, m, ref, func(s *state, _ time.Time) (p page, err error) {
		p.tasks, p.more = s.list(filter, from, max(1, min(limit, tasklimit.BatchTasks)))
		return p, nil
	})
	return p.tasks, p.more, err
}

// Requeue resets the attempts of the given failed tasks, or of all if ids is empty, and counts them.
func (m *Manager) Requeue(ctx context.Context, ref Ref, ids []int64) (int, error) {
	return query(ctx, m, ref, func(s *state, now time.Time) (int, error) {
		tasks, err := s.failed(ids)
		for _, t := range tasks {
			s.requeue(t, now)
		}
		return len(tasks), err
	})
}

// PurgeFailed deletes the given failed tasks, or all if ids is empty, and counts them.
func (m *Manager) PurgeFailed(ctx context.Context, ref Ref, ids []int64) (int, error) {
	return query(ctx, m, ref, func(s *state, _ time.Time) (int, error) {
		tasks, err := s.failed(ids)
		for _, t := range tasks {
			s.finish(t)
		}
		return len(tasks), err
	})
}

// Purge deletes all tasks, including leased ones, and counts them.
func (m *Manager) Purge(ctx context.Context, ref Ref) (int, error) {
	return query(ctx, m, ref, func(s *state, _ time.Time) (int, error) {
		return s.withdraw(func(*segment) bool { return true }), nil
	})
}
