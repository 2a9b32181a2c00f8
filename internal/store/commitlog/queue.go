// Package commitlog implements group commit for the store engines. It batches concurrent Apply calls for
// a single writer goroutine.
package commitlog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// Limits of a batch of write requests that are committed together.
const (
	maxBatchRequests = 256
	maxBatchBytes    = 4 << 20 // total size of document bodies
)

// cancelGrace is how long a canceled Apply waits for a commit in progress. Most commits finish within
// it, which avoids store.ErrUnknown.
const cancelGrace = 100 * time.Millisecond

// Request is a transaction that is waiting for the writer goroutine to commit it.
type Request struct {
	Txn       store.Transaction
	Digest    store.Digest
	claimed   atomic.Bool // set once the writer takes the request or its caller cancels it
	abandoned atomic.Bool // the caller stopped waiting and may have received store.ErrUnknown

	done   chan struct{} // closed once result and err are set
	result store.Result
	err    error
}

// Response is the outcome of one request within a database transaction. The store engine passes it to
// [Request.Complete] only after that transaction has been committed.
type Response struct {
	Result store.Result
	Err    error
}

// NewRequest returns a request without enqueuing it.
func NewRequest(txn store.Transaction) *Request {
	return &Request{Txn: txn, Digest: txn.Digest(), done: make(chan struct{})}
}

// Complete delivers the request's result. It must be called only once.
func (r *Request) Complete(result store.Result, err error) {
	r.result, r.err = result, err
	close(r.done)
}

// Wait blocks until Complete is called and returns the result.
func (r *Request) Wait() (store.Result, error) {
	<-r.done
	return r.result, r.err
}

// BodyBytes returns the total size of the request's document bodies.
func (r *Request) BodyBytes() int {
	n := 0
	for _, w := range r.Txn.Writes {
		n += len(w.Body)
	}
	return n
}

// Queue holds requests for the writer goroutine. It is safe for concurrent use.
type Queue struct {
	backend string // names the storage in timeout errors

	mu      sync.Mutex
	waiting []*Request
	closed  bool
	wake    chan struct{} // signaled when a request is added or the queue is closed
}

// NewQueue returns an empty queue. backend names the storage in timeout errors, as in "the disk".
func NewQueue(backend string) *Queue { return &Queue{backend: backend, wake: make(chan struct{}, 1)} }

// Apply enqueues txn and waits for its result. If ctx is done first, Apply cancels a request that is
// still queued. A request that is already being committed may fail with store.ErrUnknown.
func (q *Queue) Apply(ctx context.Context, txn store.Transaction) (store.Result, error) {
	if err := ctx.Err(); err != nil {
		return store.Result{}, err
	}
	if err := txn.Validate(); err != nil {
		return store.Result{}, err
	}
	txn.Checks, txn.Writes = slices.Clone(txn.Checks), slices.Clone(txn.Writes)
	for i := range txn.Writes { // the caller may reuse its buffers after a timeout
		txn.Writes[i].Body = bytes.Clone(txn.Writes[i].Body)
	}
	r := NewRequest(txn)
	if err := q.enqueue(r); err != nil {
		return store.Result{}, err
	}
	select {
	case <-r.done:
		return r.result, r.err
	case <-ctx.Done():
		return q.abandon(ctx, r)
	}
}

// abandon handles a request whose caller's context is done. It cancels r if r is still queued. If r
// is already being committed, it waits up to cancelGrace for the result.
func (q *Queue) abandon(ctx context.Context, r *Request) (store.Result, error) {
	if r.claimed.CompareAndSwap(false, true) {
		return store.Result{}, ctx.Err()
	}
	select {
	case <-r.done:
		return r.result, r.err
	case <-time.After(cancelGrace):
	}
	r.abandoned.Store(true) // set before the final check, because the writer reads it after Complete
	select {
	case <-r.done:
		return r.result, r.err
	default:
		return store.Result{}, fmt.Errorf("%w: stopped waiting for %s to commit: %w", store.ErrUnknown, q.backend, ctx.Err())
	}
}

func (q *Queue) enqueue(r *Request) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return store.ErrClosed
	}
	q.waiting = append(q.waiting, r)
	notify.Signal(q.wake)
	return nil
}

// Len returns the number of queued requests.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// Close makes queued and future requests fail with store.ErrClosed.
func (q *Queue) Close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, r := range q.waiting {
		if r.claimed.CompareAndSwap(false, true) {
			r.Complete(store.Result{}, store.ErrClosed)
		}
	}
	q.waiting, q.closed = nil, true
	notify.Signal(q.wake)
}

// NextBatch waits for queued requests and takes a batch to commit. It returns an empty batch if the
// idle timer fires first. After Close, it reports closed.
func (q *Queue) NextBatch(idle <-chan time.Time) (batch []*Request, closed bool) {
	for {
		batch, closed := q.dequeue()
		if closed || len(batch) > 0 {
			return batch, closed
		}
		select {
		case <-q.wake:
		case <-idle:
			return nil, false
		}
	}
}

func (q *Queue) dequeue() (batch []*Request, closed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for size := 0; len(q.waiting) > 0 && len(batch) < maxBatchRequests && size < maxBatchBytes; {
		if r := q.waiting[0]; r.claimed.CompareAndSwap(false, true) {
			batch = append(batch, r)
			size += r.BodyBytes()
		}
		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
	}
	return batch, q.closed
}

// maxInDoubt limits the size of an InDoubtSet. A failed retry of an evicted transaction may wrongly
// report that nothing was written.
const maxInDoubt = 4096

// InDoubtSet holds the IDs of transactions that failed with store.ErrUnknown and may have committed.
type InDoubtSet map[string]bool

// Add records that the write with this ID may have committed. A full set evicts an arbitrary ID.
func (s InDoubtSet) Add(id string) {
	for other := range s {
		if len(s) < maxInDoubt {
			break
		}
		delete(s, other)
	}
	s[id] = true
}

// AddAbandoned adds each request that may have committed after its caller stopped waiting. All
// requests in batch must be complete.
func (s InDoubtSet) AddAbandoned(batch []*Request) {
	for _, r := range batch {
		if r.abandoned.Load() && (r.err == nil || errors.Is(r.err, store.ErrUnknown)) {
			s.Add(r.Txn.ID)
		}
	}
}
