package gateway

import (
	"errors"
	"sync"
	"time"
)

// During an exclusive handover, every new call waits until the old instance has exited. Its requests get their drain time,
// but a connection or stream that has no end of its own would use all of that.

// handoverGrace is how long those may continue.
const handoverGrace = time.Second

var errHandover = errors.New("the instance makes way for its successor")

// openEnded holds the TCP connections, upgraded connections and streams of one instance. The zero value is empty. It is
// safe for concurrent use.
type openEnded struct {
	mu       sync.Mutex
	open     map[*openStream]struct{}
	handover time.Time // when the latest began
}

type openStream struct {
	end   func()
	timer *time.Timer // set once it is due to end
}

func (s *openStream) endSoon() {
	if s.timer == nil {
		s.timer = time.AfterFunc(handoverGrace, s.end)
	}
}

// add records how to end a connection or stream, until remove is called. One that was dispatched after a handover began
// has reached the successor, which can have the same ID and address.
func (o *openEnded) add(dispatched time.Time, end func()) (remove func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.open == nil {
		o.open = map[*openStream]struct{}{}
	}
	s := &openStream{end: end}
	o.open[s] = struct{}{}
	if dispatched.Before(o.handover) {
		s.endSoon()
	}
	return func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.open, s)
		if s.timer != nil {
			s.timer.Stop()
		}
	}
}

// beginHandover gives the grace period to those that have been dispatched.
func (o *openEnded) beginHandover() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.handover = time.Now()
	for s := range o.open {
		s.endSoon()
	}
}

// handOverViewBackendsLocked applies a handover to every instance that comes from a view. The caller holds rt.mu.
func (rt *requestRouter) handOverViewBackendsLocked() {
	for b := range rt.viewBackends {
		b.queue.mu.Lock()
		if b.usage != nil {
			b.openEnded.beginHandover()
		}
		b.queue.mu.Unlock()
	}
}
