package viewstream

import (
	"cmp"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

const (
	// The interval between rounds is one millisecond for every streamsPerMillisecond open streams, up to
	// maxRoundInterval. A server with fewer streams than that sends every change at once.
	streamsPerMillisecond = 125
	maxRoundInterval      = 500 * time.Millisecond
	// deferredRounds is how many intervals a non-urgent change waits for an urgent one to share a message
	// with. It also limits how long rounds skip a stream that has not acknowledged its last message.
	deferredRounds = 6
	// lazyRounds is the same for a change that only adjusts a service that can do without it for a while.
	lazyRounds, maxLazyWait = 64, 5 * time.Second
	// stuckAfter is how long a stream must hold up its updates to count as stuck.
	stuckAfter = time.Second
)

// lane determines when a stream is served. Later lanes are served sooner.
type lane uint8

const (
	idle      lane = iota
	lazy           // joins a round after lazyRounds intervals
	deferred       // joins a round after deferredRounds intervals
	nextRound      // at once, unless an urgent round started less than an interval ago
	ready          // as soon as a worker is free
)

// scheduler decides when each stream sends, and runs the sends on a few goroutines.
//
// A message costs far more than one more change in a message. A server with many streams therefore sends
// in rounds, so that changes that are published close together share a message and a write.
type scheduler struct {
	// send sends one message, and reports whether more are queued. Calls for one stream do not overlap. It
	// must call worker.mayBlock before it waits for the subscriber.
	send func(*subscriber, *worker) (hasMore bool)
	// free counts the workers that will take another stream without waiting for a subscriber.
	free atomic.Int32

	mu                    sync.Mutex // no other lock is taken while it is held
	origin                time.Time  // of the scheduler's clock
	streams               int
	lazy, deferred, ready fifo[turn]
	round                 []turn
	lastRound             time.Duration // when it started
	lastUrgentRound       time.Duration // rounds for deferred streams alone do not delay urgent ones
	timer                 *time.Timer
	timerAt               time.Duration // zero if timer is not running
	workers               map[*worker]struct{}
	unresponsive          int           // streams that the last round skipped, and that count as stuck
	delays                slo.Histogram // how late sends were since the last sample
}

// slot is a stream's state in the scheduler.
type slot struct {
	lane      lane
	active    bool   // between start and remove
	sending   bool   // a worker is serving the stream
	immediate bool   // the stream does not wait for rounds
	ticket    uint32 // identifies the stream's only valid turn
	arrival   uint32 // the order in which streams opened
	// unackedSince is when the last update was sent, or zero once it is answered. It needs no lock.
	unackedSince atomic.Int64
	// unawaited is how many more updates may be acknowledged with the stream's next outcomes. It needs no lock.
	unawaited atomic.Int32
}

// maxUnawaited limits the updates between two reports whose acknowledgements may wait. Rounds do not skip a
// stream for those, so they must be too few to queue in the transport.
const maxUnawaited = 4

func (s *slot) recordReport() { s.unawaited.Store(maxUnawaited) }

// letAckWait reports whether the next update may be acknowledged with the stream's next outcomes.
func (s *slot) letAckWait() bool {
	return !s.immediate && s.unackedSince.Load() == 0 && s.unawaited.Load() > 0 && s.unawaited.Add(-1) >= 0
}

func (s *slot) expectAck(now time.Duration) { s.unackedSince.Store(int64(now)) }
func (s *slot) recordAck()                  { s.unackedSince.Store(0) }

// turn is a stream's place in a lane.
type turn struct {
	sub             *subscriber
	ticket, arrival uint32
	at              time.Duration // when it joined the lane
}

func (t turn) valid() bool { return t.ticket == t.sub.slot.ticket }

// nowLocked returns a positive, monotonic time. Unlike Config.Clock, it agrees with timers.
func (s *scheduler) nowLocked() time.Duration {
	if s.origin.IsZero() {
		s.origin = time.Now().Add(-maxRoundInterval)
	}
	return time.Since(s.origin)
}

func (s *scheduler) intervalLocked() time.Duration {
	return min(time.Duration(s.streams/streamsPerMillisecond)*time.Millisecond, maxRoundInterval)
}

// setStreams records the number of open streams.
func (s *scheduler) setStreams(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streams = n
}

// add registers a stream, which is not served until start is called.
func (s *scheduler) add(sub *subscriber, arrival uint32, immediate bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub.slot.arrival, sub.slot.immediate = arrival, immediate
}

// start serves a stream at once, and then whenever it is scheduled.
func (s *scheduler) start(sub *subscriber) {
	s.mu.Lock()
	sub.slot.active = true
	s.mu.Unlock()
	s.schedule(ready, sub)
}

// remove stops serving a stream. It does not wait for a send in progress.
func (s *scheduler) remove(sub *subscriber) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sub.slot.active = false
	sub.slot.ticket++
}

// schedule moves streams to lane l, unless they would be served sooner anyway. It does not block.
func (s *scheduler) schedule(l lane, subs ...*subscriber) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.nowLocked()
	if s.intervalLocked() == 0 {
		l = ready
	}
	for _, sub := range subs {
		if x := &sub.slot; x.active && l > x.lane {
			if x.lane = l; x.immediate {
				x.lane = ready
			}
			if !x.sending { // otherwise its worker enqueues it
				s.enqueueLocked(sub, now)
			}
		}
	}
	s.dispatchLocked(now)
}

// enqueueLocked gives a stream a turn in its lane, and cancels its previous turn.
func (s *scheduler) enqueueLocked(sub *subscriber, now time.Duration) {
	sub.slot.ticket++
	switch t := (turn{sub, sub.slot.ticket, sub.slot.arrival, now}); sub.slot.lane {
	case lazy:
		s.lazy.push(t)
	case deferred:
		s.deferred.push(t)
	case nextRound:
		s.round = append(s.round, t)
	case ready:
		s.ready.push(t)
	case idle:
	}
}

// dispatchLocked starts a worker if one is needed, and sets the timer for the next round.
func (s *scheduler) dispatchLocked(now time.Duration) {
	if s.ready.len() > 0 && s.free.CompareAndSwap(0, 1) {
		go s.work()
	}
	at := s.lastUrgentRound + s.intervalLocked()
	switch {
	case len(s.round) > 0:
	case s.deferred.len()+s.lazy.len() > 0:
		at = math.MaxInt64
		for q, wait := range s.waitingLocked {
			if q.len() > 0 {
				at = min(at, max(s.lastRound+s.intervalLocked(), q.peek().at+wait))
			}
		}
	default:
		return
	}
	if at = max(at, now); s.timerAt != 0 && s.timerAt <= at {
		return
	}
	if s.timerAt = at; s.timer == nil {
		s.timer = time.AfterFunc(at-now, s.startRound)
	} else {
		s.timer.Reset(at - now)
	}
}

// waitingLocked yields the lanes whose streams wait before they join a round, and for how long.
func (s *scheduler) waitingLocked(yield func(*fifo[turn], time.Duration) bool) {
	_ = yield(&s.deferred, deferredRounds*s.intervalLocked()) && yield(&s.lazy, min(lazyRounds*s.intervalLocked(), maxLazyWait))
}

// startRound makes the waiting streams ready.
func (s *scheduler) startRound() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, maxWait := s.nowLocked(), deferredRounds*s.intervalLocked()
	if s.lastRound = now; len(s.round) > 0 {
		s.lastUrgentRound = now
	}
	for q, wait := range s.waitingLocked {
		for q.len() > 0 && (now-q.peek().at >= wait || !q.peek().valid()) {
			s.round = append(s.round, q.pop())
		}
	}
	// Streams that opened together tend to share a connection, and their writes then coalesce.
	slices.SortFunc(s.round, func(a, b turn) int { return cmp.Compare(a.arrival, b.arrival) })
	s.timerAt, s.unresponsive = 0, 0
	s.round = slices.DeleteFunc(s.round, func(t turn) bool {
		if !t.valid() {
			return true
		}
		// Under overload, changes must merge here instead of queuing in the transport's buffers.
		if since := time.Duration(t.sub.slot.unackedSince.Load()); since > 0 && now-since < maxWait {
			if now-since > stuckAfter {
				s.unresponsive++
			}
			return false
		}
		t.sub.slot.lane = ready
		s.enqueueLocked(t.sub, now)
		return true
	})
	s.dispatchLocked(now)
}

// worker is a goroutine that serves ready streams until there are none.
//
// A send blocks if the subscriber has stopped reading, and gRPC cannot predict that. Before each send, the
// worker therefore ensures that another worker is runnable, which takes over if it blocks.
type worker struct {
	scheduler *scheduler
	now       time.Duration // when it took its current stream; written under scheduler.mu
	busy      bool          // the server sends in rounds
	blocking  bool          // it has called mayBlock for the current stream
}

// mayBlock announces that the worker may wait for its subscriber until it has finished with the stream.
func (w *worker) mayBlock() {
	if w.blocking {
		return
	}
	w.blocking = true
	if s := w.scheduler; s.free.Add(-1) == 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.dispatchLocked(w.now)
	}
}

// work runs a worker that is already counted as free.
func (s *scheduler) work() {
	w := &worker{scheduler: s}
	maxFree := int32(runtime.GOMAXPROCS(0)) + 1
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.workers == nil {
		s.workers = map[*worker]struct{}{}
	}
	s.workers[w] = struct{}{}
	for w.now = s.nowLocked(); s.ready.len() > 0; {
		t := s.ready.pop()
		if !t.valid() {
			continue
		}
		// A round is expected to take time in proportion to its size.
		s.delays.Add(max(0, w.now-t.at-2*s.intervalLocked()), 1)
		x := &t.sub.slot
		x.lane, x.sending, w.busy = idle, true, s.intervalLocked() > 0
		s.mu.Unlock()
		hasMore := s.send(t.sub, w)
		s.mu.Lock()
		if w.now, x.sending = s.nowLocked(), false; hasMore {
			x.lane = ready
		}
		if w.blocking {
			w.blocking = false
			s.free.Add(1)
		}
		if x.active && x.lane != idle {
			s.enqueueLocked(t.sub, w.now)
			s.dispatchLocked(w.now)
		}
		if s.free.Load() > maxFree {
			break
		}
	}
	delete(s.workers, w)
	s.free.Add(-1)
	s.dispatchLocked(w.now) // the remaining workers may just have started to block
}

// sampleLoad counts the open and stuck streams, and reports the send delay since the last call.
func (s *scheduler) sampleLoad() slo.Load {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.nowLocked()
	out := slo.Load{Subscribers: s.streams, Stuck: s.unresponsive}
	for w := range s.workers {
		if now-w.now > stuckAfter {
			out.Stuck++
		}
	}
	var overflow bool
	if out.SendDelay, overflow = s.delays.Quantile(0.9); overflow {
		out.SendDelay *= 2
	}
	s.delays = slo.Histogram{}
	return out
}

// fifo is a queue that reuses its memory. The zero value is empty.
type fifo[T any] struct {
	items []T
	head  int
}

func (q *fifo[T]) len() int { return len(q.items) - q.head }

func (q *fifo[T]) push(x T) {
	if len(q.items) == cap(q.items) && q.head > q.len() {
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items, q.head = q.items[:n], 0
	}
	q.items = append(q.items, x)
}

// peek returns the oldest item. The queue must not be empty.
func (q *fifo[T]) peek() T { return q.items[q.head] }

// pop removes and returns the oldest item. The queue must not be empty.
func (q *fifo[T]) pop() (x T) {
	x, q.items[q.head] = q.items[q.head], x
	if q.head++; q.head == len(q.items) {
		q.items, q.head = q.items[:0], 0
	}
	return x
}
