package outlier

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// minReportedAge is the least age at which an open request is reported to the control plane. The
// report replaces the request's final latency, so an earlier one would hide the tail.
const minReportedAge = time.Second

// Request is a request that can become overdue.
type Request interface {
	// SentAt reports when and whether the whole request was written. It is called on any goroutine.
	SentAt() (at time.Time, sent bool)
}

// Wait is a request's wait for its first response byte. The zero value has not begun.
type Wait struct {
	// Route, if set before the wait begins, replaces the instance's History. See [History.ForRoute].
	Route *History

	request           Request // nil unless the wait is in a list
	prev, next        *Wait
	sampled, reported bool // already counted in the history, and in the latency histogram
}

// Waits lists the requests that wait for one instance. It is safe for concurrent use.
type Waits struct {
	mu   sync.Mutex
	head *Wait
	// threshold is the instance's latency threshold as of its latest response. Overdue requests raise the
	// current one, which would hide the next requests if a whole revision hangs.
	threshold level
	answered  atomic.Bool // since threshold was set
}

// RecordResponse notes that the instance has answered a request.
func (l *Waits) RecordResponse() {
	if !l.answered.Load() {
		l.answered.Store(true)
	}
}

// Begin adds w, for the given request.
func (l *Waits) Begin(w *Wait, r Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.request, w.next = r, l.head; l.head != nil {
		l.head.prev = w
	}
	l.head = w
}

// End removes w, and reports whether it was in the list.
func (l *Waits) End(w *Wait) (ended bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if w.request == nil {
		return false
	}
	if w.prev == nil {
		l.head = w.next
	} else {
		w.prev.next = w.next
	}
	if w.next != nil {
		w.next.prev = w.prev
	}
	w.request, w.prev, w.next = nil, nil, nil
	return true
}

// Sampled reports whether the ended wait was added to the instance's history as a slow request. Its
// success must not be recorded there again.
func (w *Wait) Sampled() bool { return w.sampled }

// Reported reports whether the ended wait was added to the latency histogram. Its latency must not be
// recorded there again.
func (w *Wait) Reported() bool { return w.reported }

// RecordOverdue counts the instance's open requests that are already slow, each of them once: in h,
// and from the age of one second in timing. It reports whether it added any to timing.
func (d *Detector) RecordOverdue(h *History, l *Waits, timing *outcome.Recorder, now time.Time) (found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.answered.Swap(false) {
		l.threshold = h.slowAbove()
	}
	for w := l.head; w != nil; w = w.next {
		at, sent := w.request.SentAt()
		age := now.Sub(at)
		if !sent {
			continue
		}
		own := cmp.Or(w.Route, h)
		slow := own.isSlow(age)
		if slow && !w.sampled {
			w.sampled = true
			own.add(newSample(d.clock.Load(), levelOf(age))) // all in this tick are simultaneous
			d.active.Store(true)
		}
		if !w.reported && age >= minReportedAge && (slow || levelOf(age) > l.threshold) {
			w.reported, found = true, true
			timing.RecordOverdue(age)
		}
	}
	return found
}

// RecordCanceled is like [Detector.RecordSuccess] for a request that its caller canceled after waiting
// for age. It counts only if it was already slow. w must have ended.
func (d *Detector) RecordCanceled(h *History, w *Wait, age time.Duration) (evaluate bool) {
	return !w.sampled && h.isSlow(age) && d.RecordSuccess(h, age)
}

func (h *History) isSlow(latency time.Duration) bool {
	return levelOf(latency) > cmp.Or(h.slowAbove(), levelOf(minReportedAge))
}
