package viewwatch

import (
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Queue delivers views to one consumer from its own goroutine, queuing at most one per service.
type Queue struct {
	watch                *Watch
	enqueuer, subscriber *Consumer  // the Watch calls enqueuer; the goroutine calls subscriber
	changed              *sync.Cond // on Watch.mu, which guards the fields below

	pending                  map[string]pendingChange
	urgent, deferred         []string          // services in pending; urgent ones are delivered first
	processed                map[string]update // last view delivered, by service
	beginPending, endPending bool              // a call to subscriber.Begin or subscriber.End is queued
	closed                   bool
}

// pendingChange combines the events for one service that a consumer has not received yet.
type pendingChange struct {
	kind      viewdiff.ChangeKind
	forgotten bool // the view was dropped, so Forget must be called first
}

// Subscribe adds a consumer that runs on its own goroutine, and so may block. The consumer first
// receives the current views. If it falls behind, each service's updates are merged into one, and
// urgent updates are delivered first.
func (w *Watch) Subscribe(c Consumer) *Queue {
	q := &Queue{
		watch: w, subscriber: c.withDefaults(), changed: sync.NewCond(&w.mu),
		pending: map[string]pendingChange{}, processed: map[string]update{},
	}
	q.enqueuer = &Consumer{
		Begin: func(view.Epoch) {
			q.beginPending = true
			q.changed.Broadcast()
		},
		Publish: func(v *view.Service, kind viewdiff.ChangeKind) { q.enqueue(v.Name, pendingChange{kind: kind}) },
		Forget:  func(service string) { q.enqueue(service, pendingChange{forgotten: true}) },
		End: func() {
			q.beginPending, q.endPending, q.urgent, q.deferred = false, true, nil, nil
			clear(q.pending)
			q.changed.Broadcast()
		},
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queues = append(w.queues, q)
	w.attachLocked(q.enqueuer)
	go q.deliverLoop()
	return q
}

// enqueue merges c into the service's undelivered change. The caller must hold Watch.mu.
func (q *Queue) enqueue(service string, c pendingChange) {
	old, queued := q.pending[service]
	if c.kind.Urgent() && !old.kind.Urgent() {
		q.urgent = append(q.urgent, service)
		q.deferred = slices.DeleteFunc(q.deferred, func(s string) bool { return s == service })
	} else if !queued {
		q.deferred = append(q.deferred, service)
	}
	q.pending[service] = pendingChange{old.kind | c.kind, old.forgotten || c.forgotten}
	q.changed.Broadcast()
}

// deliverLoop passes queued events to the consumer until the queue is closed.
func (q *Queue) deliverLoop() {
	q.watch.mu.Lock()
	defer q.watch.mu.Unlock()
	for !q.closed {
		switch epoch := q.watch.epoch; {
		case q.endPending:
			q.endPending = false
			clear(q.processed)
			q.callUnlocked(q.subscriber.End)
		case q.beginPending:
			q.beginPending = false
			q.callUnlocked(func() { q.subscriber.Begin(epoch) })
		case len(q.urgent) > 0:
			q.deliverNext(&q.urgent)
		case len(q.deferred) > 0:
			q.deliverNext(&q.deferred)
		default:
			q.changed.Wait()
		}
	}
}

// deliverNext pops the first of serviceQueue and delivers that service's change to the consumer.
func (q *Queue) deliverNext(serviceQueue *[]string) {
	service := (*serviceQueue)[0]
	*serviceQueue = (*serviceQueue)[1:]
	c, u := q.pending[service], q.watch.latest[service]
	delete(q.pending, service)
	if c.forgotten {
		delete(q.processed, service)
		q.callUnlocked(func() { q.subscriber.Forget(service) })
	}
	if u.view != nil && !q.closed {
		q.callUnlocked(func() { q.subscriber.Publish(u.view, c.kind) })
		q.processed[service] = u
		q.watch.notifyDeliveredLocked(service)
		q.changed.Broadcast()
	}
}

// callUnlocked releases the Watch's lock while it calls f.
func (q *Queue) callUnlocked(f func()) {
	q.watch.mu.Unlock()
	defer q.watch.mu.Lock()
	f()
}

// AwaitInitial waits until the consumer has processed a view of every current service.
func (q *Queue) AwaitInitial() {
	q.watch.mu.Lock()
	defer q.watch.mu.Unlock()
	for _, service := range slices.Collect(maps.Keys(q.watch.latest)) {
		for !q.closed && q.watch.latest[service].view != nil && q.processed[service].view == nil {
			q.changed.Wait()
		}
	}
}

// Close unsubscribes the queue from view updates. It does not wait for a running callback to return.
func (q *Queue) Close() {
	w := q.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	q.closed = true
	q.changed.Broadcast()
	w.consumers = slices.DeleteFunc(w.consumers, func(c *Consumer) bool { return c == q.enqueuer })
	w.queues = slices.DeleteFunc(w.queues, func(other *Queue) bool { return other == q })
	for service := range w.latest {
		w.notifyDeliveredLocked(service)
	}
}
