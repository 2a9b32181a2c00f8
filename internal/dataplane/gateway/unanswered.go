package gateway

import (
	"sync"
	"time"
)

// DefaultAbandonedAfter is how long an instance may be unresponsive before requests that clients
// abandon count as its failures. It equals the default probe interval and exceeds typical GC pauses,
// cold starts and disk stalls.
const DefaultAbandonedAfter = 5 * time.Second

// stallTracker measures how long clients waited for an instance before disconnecting. Any data from
// the instance resets it.
type stallTracker struct {
	mu            sync.Mutex
	reads         uint64        // number of reads from the instance before the stall
	waited        time.Duration // total client wait; overlapping waits count once
	lastAbandoned time.Time     // time of the latest disconnect
}

// recordAbandoned adds the wait of a client that gave up, and returns the total wait in this stall.
// readCount is the number of reads from the instance so far. A changed count starts a new stall.
func (s *stallTracker) recordAbandoned(readCount uint64, sentAt, now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reads != readCount {
		s.reads, s.waited, s.lastAbandoned = readCount, 0, time.Time{}
	}
	own := now.Sub(sentAt)
	s.waited = max(s.waited+min(own, now.Sub(s.lastAbandoned)), own)
	s.lastAbandoned = now
	return s.waited
}

// abandonedDuringStall reports whether the client gave up because the instance is stalled. An
// instance is stalled if it keeps clients waiting for AbandonedAfter without sending any data, while
// its peers respond.
func (a *attempt) abandonedDuringStall(now time.Time) bool {
	if a.exchange.g.aborted.Err() != nil {
		return false
	}
	sentAt, sent := a.call.SentAt()
	if !sent || a.backend.pool.Reads() != a.readsBefore {
		return false
	}
	waited := a.backend.stall.recordAbandoned(a.readsBefore, sentAt, now)
	return waited >= a.exchange.g.cfg.AbandonedAfter && a.backend.queue.responses.Load() != a.responsesBefore
}
