package viewwatch

import (
	"maps"
	"slices"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Queue delivers views to one consumer from its own goroutine, queuing at most one per service.
type Queue struct {
	watch   *Watch
	in, out *Consumer  // in enqueues the Watch's events; out is the subscriber
	changed *sync.Cond // on Watch.mu, which guards the fields below

	pending                  map[string]change
	urgent, deferred         []string          // the keys of pending
	processed                map[string]update // last view delivered, by service
	beginPending, endPending bool              // events that are still to be delivered
	closed                   bool
}

// change combines the events for one service that a consumer has not received yet.
type change struct {
	kind      viewdiff.ChangeKind
	forgotten bool // the view was dropped, so Forget must be called first
}

// Subscribe adds a consumer that may block without delaying the publisher or other consumers. It
// starts with the current views. If it falls behind, it receives only the latest view of each
// service, with the combined kinds of the changes, and urgent changes first.
func (w *Watch) Subscribe(c Consumer) *Queue {
	q := &Queue{
		watch: w, out: c.withDefaults(), changed: sync.NewCond(&w.mu),
		pending: map[string]change{}, processed: map[string]update{},
	}
	q.in = &Consumer{
		Begin: func(view.Epoch) {
			q.beginPending = true
			q.changed.Broadcast()
		},
		Publish: func(v *view.Service, kind viewdiff.ChangeKind) { q.add(v.Name, change{kind: kind}) },
		Forget:  func(service string) { q.add(service, change{forgotten: true}) },
		End: func() {
			q.beginPending, q.endPending, q.urgent, q.deferred = false, true, nil, nil
			clear(q.pending)
			q.changed.Broadcast()
		},
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queues = append(w.queues, q)
	w.attachLocked(q.in)
	go q.run()
	return q
}

func (q *Queue) add(service string, c change) {
	old, queued := q.pending[service]
	if c.kind.Urgent() && !old.kind.Urgent() {
		q.urgent = append(q.urgent, service)
		q.deferred = slices.DeleteFunc(q.deferred, func(s string) bool { return s == service })
	} else if !queued {
		q.deferred = append(q.deferred, service)
	}
	q.pending[service] = change{old.kind | c.kind, old.forgotten || c.forgotten}
	q.changed.Broadcast()
}

func (q *Queue) run() {
	q.watch.mu.Lock()
	defer q.watch.mu.Unlock()
	for !q.closed {
		switch epoch := q.watch.epoch; {
		case q.endPending:
			q.endPending = false
			clear(q.processed)
			q.unlocked(q.out.End)
		case q.beginPending:
			q.beginPending = false
			q.unlocked(func() { q.out.Begin(epoch) })
		case len(q.urgent) > 0:
			q.processFirst(&q.urgent)
		case len(q.deferred) > 0:
			q.processFirst(&q.deferred)
		default:
			q.changed.Wait()
		}
	}
}

// processFirst removes the first service from list and delivers its pending change to the consumer.
func (q *Queue) processFirst(list *[]string) {
	service := (*list)[0]
	*list = (*list)[1:]
	c, u := q.pending[service], q.watch.latest[service]
	delete(q.pending, service)
	if c.forgotten {
		delete(q.processed, service)
		q.unlocked(func() { q.out.Forget(service) })
	}
	if u.view != nil && !q.closed {
		q.unlocked(func() { q.out.Publish(u.view, c.kind) })
		q.processed[service] = u
		q.watch.confirmLocked(service)
		q.changed.Broadcast()
	}
}

// unlocked releases the Watch's lock while it calls f.
func (q *Queue) unlocked(f func()) {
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

// Close removes the consumer. It does not wait for a call in progress.
func (q *Queue) Close() {
	w := q.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	q.closed = true
	q.changed.Broadcast()
	w.consumers = slices.DeleteFunc(w.consumers, func(c *Consumer) bool { return c == q.in })
	w.queues = slices.DeleteFunc(w.queues, func(other *Queue) bool { return other == q })
	for service := range w.latest {
		w.confirmLocked(service)
	}
}
