package gateway

import (
	"sync"
	"time"
)

// DefaultAbandonedAfter is how long, by default, an instance must send nothing before clients that
// give up on it count as its failures. It equals the default probe interval and exceeds typical GC
// pauses, cold starts and disk stalls. A busy, working instance sends data far more often.
const DefaultAbandonedAfter = 5 * time.Second

// stallTracker measures how long clients waited for an instance before disconnecting. Any data from
// the instance resets it.
type stallTracker struct {
	mu     sync.Mutex
	reads  uint64        // the pool's read count when the stall started
	waited time.Duration // total; overlapping waits count once
	until  time.Time     // time of the latest disconnect
}

// recordAbandoned records that a client waited from sentAt until now and gave up. It returns the
// total of such waits since reads, the count of reads from the instance, last changed.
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

// snapshotActivity saves counters that later show if the instance or its peers have sent anything.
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
