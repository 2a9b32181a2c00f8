package gateway

import (
	"sync"
	"time"
)

// DefaultAbandonedAfter is the default for [Config.AbandonedAfter]. It equals the default probe
// interval and exceeds typical GC pauses, cold starts and disk stalls. A working instance with enough
// traffic to be evaluated sends data several times a second, however slow each response is.
const DefaultAbandonedAfter = 5 * time.Second

// stallTracker measures how long clients waited for an instance before disconnecting. Any data from
// the instance resets it.
type stallTracker struct {
	mu     sync.Mutex
	reads  uint64        // the pool's read count when the stall started
	waited time.Duration // total; overlapping waits count once
	until  time.Time     // time of the latest disconnect
}

// recordAbandoned adds a request whose client waited from sentAt until now, and returns the total
// wait. reads counts reads from the instance; a change in it resets the total.
func (s *stallTracker) recordAbandoned(reads uint64, sentAt, now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.reads != reads {
		s.reads, s.waited, s.until = reads, 0, time.Time{}
	}
	own := now.Sub(sentAt)
	s.waited = max(s.waited+min(own, now.Sub(s.until)), own)
	s.until = now
	return s.waited
}

// snapshotActivity saves the instance's and group's activity counters before the request is sent.
func (a *attempt) snapshotActivity() {
	a.readsBefore, a.responsesBefore = a.backend.pool.reads.Load(), a.backend.shard.responses.Load()
}

// unanswered reports whether a request that the client abandoned counts as a failure of the instance.
// Clients may simply be impatient, so the instance must have received the whole request and sent no
// data to any client for AbandonedAfter, while its peers responded.
func (a *attempt) unanswered(now time.Time) bool {
	if a.c == nil || a.x.g.aborting.Load() {
		return false
	}
	p := a.backend.pool
	sentAt, sent := a.x.body.sentTime()
	if !sent || p.reads.Load() != a.readsBefore || p.tunnels.Load() > 0 {
		return false
	}
	waited := a.backend.stall.recordAbandoned(a.readsBefore, sentAt, now)
	return waited >= a.x.g.cfg.AbandonedAfter && a.backend.shard.responses.Load() != a.responsesBefore
}
