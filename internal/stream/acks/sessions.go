package acks

import (
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

// sessionSet tracks which of a service's clients are connected and which are expected to reconnect. A
// session is one client process. It is guarded by Tracker.mu. See docs/adr/0034.
type sessionSet struct {
	// connections counts open connections by session ID. An old and a new one can overlap.
	connections map[uint64]int
	awaited     map[uint64]disconnection // sessions expected to reconnect, by ID
	// The previous leader's sessions that have not reconnected are known only as a count, so they share
	// one disconnection record.
	prevLeaderAwaited int
	prevLeaderRecord  disconnection
	// Overdue sessions have missed their reconnect deadline. They are kept for up to maxReconnectWait,
	// because rate limiting may still extend that deadline.
	overdue           map[uint64]disconnection
	prevLeaderOverdue int
	retryDeadline     *atomicDeadline // when all rate-limited clients should have retried
	// catchUpUntil is the deadline for reconnected sessions to acknowledge the newest view.
	catchUpUntil time.Duration // on the Tracker.Now clock
}

// disconnection describes a client session that lost its connection and is expected to reconnect.
type disconnection struct {
	name           string          // describes the client in status output
	applied        slo.VersionKey  // the oldest view that the client may be using
	lastMeasured   slo.VersionKey  // newest view already counted in its latency statistics
	disconnectedAt time.Duration   // on the Tracker.Now clock
	group          *reconnectGroup // determines its reconnect deadline
}

// maxReconnectWait is the longest time that a disconnected client can delay stopping an instance.
const maxReconnectWait = routing.AckGracePeriod + routing.MaxGraceExtension

// reconnectDeadline returns when to stop waiting for a disconnected client, on the Tracker.Now clock.
func (s *sessionSet) reconnectDeadline(record disconnection) time.Duration {
	return min(max(record.group.allAdmittedAt+record.group.slack, s.retryDeadline.load()), record.disconnectedAt+maxReconnectWait)
}

// atomicDeadline is a deadline that only moves later. It is safe for concurrent use.
type atomicDeadline struct{ nanos atomic.Int64 }

// load returns the deadline as an offset from the Tracker's creation.
func (d *atomicDeadline) load() time.Duration { return time.Duration(d.nanos.Load()) }

// extend moves the deadline to uptime+wait if that is later. wait is capped at maxReconnectWait.
func (d *atomicDeadline) extend(uptime, wait time.Duration) {
	next := int64(uptime + min(wait, maxReconnectWait))
	for old := d.nanos.Load(); old < next && !d.nanos.CompareAndSwap(old, next); {
		old = d.nanos.Load()
	}
}

// reconnectGroup is a set of clients that compete for rate-limited reconnection. They return in
// random order, so they share one deadline.
type reconnectGroup struct {
	allAdmittedAt time.Duration // estimated time of the last reconnect, on the Tracker.Now clock
	slack         time.Duration // extra time allowed for failure detection, backoff and jitter
}

// connect records a new connection from a client, and reports whether the client was expected to
// reconnect. If so, lastMeasured is the newest view already counted in its latency statistics.
func (s *sessionSet) connect(sessionID uint64, hasCachedView bool, uptime time.Duration) (lastMeasured slo.VersionKey, wasAwaited bool) {
	s.connections[sessionID]++
	if s.connections[sessionID] > 1 {
		return lastMeasured, false
	}
	_, overdue := s.overdue[sessionID]
	overdue = overdue || hasCachedView && s.prevLeaderOverdue > 0
	if lastMeasured, wasAwaited = s.stopAwaiting(sessionID, hasCachedView); wasAwaited || overdue && uptime < s.retryDeadline.load() {
		s.catchUpUntil = uptime + routing.AckGracePeriod
	}
	return lastMeasured, wasAwaited
}

// stopAwaiting stops waiting for a client to reconnect, and reports whether it was awaited. If so,
// lastMeasured is the newest view already counted in its latency statistics. An unknown client with a
// cached view is assumed to be one of the previous leader's.
func (s *sessionSet) stopAwaiting(sessionID uint64, hasCachedView bool) (lastMeasured slo.VersionKey, wasAwaited bool) {
	if record, ok := s.awaited[sessionID]; ok {
		delete(s.awaited, sessionID)
		return record.lastMeasured, true
	}
	if _, ok := s.overdue[sessionID]; ok {
		delete(s.overdue, sessionID)
		return lastMeasured, false
	}
	if hasCachedView && s.prevLeaderOverdue > 0 {
		s.prevLeaderOverdue--
	}
	if hasCachedView && s.prevLeaderAwaited > 0 {
		s.prevLeaderAwaited--
		return lastMeasured, true
	}
	return lastMeasured, false
}

// disconnect removes one of a client's connections, and reports whether a reconnect is now expected.
// record describes the connection loss. Pass nil if the client unsubscribed deliberately.
func (s *sessionSet) disconnect(sessionID uint64, record *disconnection) bool {
	if s.connections[sessionID]--; s.connections[sessionID] > 0 {
		return false
	}
	delete(s.connections, sessionID)
	if record != nil {
		s.awaited[sessionID] = *record
	}
	return record != nil
}

// maxVersion is later than every published view version.
var maxVersion = slo.VersionKey{Epoch: ^uint64(0)}

// addStale adds to stale the disconnected clients whose view may be older than minVersion. The
// receiver may be nil.
func (s *sessionSet) addStale(stale *routing.StaleCallers, minVersion slo.VersionKey, uptime time.Duration) {
	if s == nil {
		return
	}
	byName := map[string]int{}
	add := func(record disconnection, count int) {
		if left := s.reconnectDeadline(record) - uptime; left > 0 {
			byName[record.name] += count
			stale.RemainingWait = max(stale.RemainingWait, left)
		}
	}
	if count := s.prevLeaderAwaited + s.prevLeaderOverdue; count > 0 {
		add(s.prevLeaderRecord, count)
	}
	for _, absences := range []map[uint64]disconnection{s.awaited, s.overdue} {
		for _, record := range absences {
			if record.applied.Before(minVersion) {
				add(record, 1)
			}
		}
	}
	for name, count := range byName {
		stale.Add(count, func() string { return fmt.Sprintf("%d %s, disconnected", count, name) })
	}
}

// awaitedCallers summarizes the clients that are still expected to reconnect. The receiver may be
// nil.
func (s *sessionSet) awaitedCallers(uptime time.Duration) (stale routing.StaleCallers) {
	s.addStale(&stale, maxVersion, uptime)
	return stale
}

// expire marks sessions past their reconnect deadline as overdue. It returns how many it marked, by
// disconnection.
func (s *sessionSet) expire(uptime time.Duration) map[disconnection]int {
	expired := map[disconnection]int{}
	if s.prevLeaderAwaited > 0 && uptime >= s.reconnectDeadline(s.prevLeaderRecord) {
		expired[s.prevLeaderRecord] = s.prevLeaderAwaited
		s.prevLeaderOverdue, s.prevLeaderAwaited = s.prevLeaderAwaited, 0
	}
	for sessionID, record := range s.awaited {
		if uptime >= s.reconnectDeadline(record) {
			s.overdue[sessionID] = record
			expired[record]++
			delete(s.awaited, sessionID)
		}
	}
	maps.DeleteFunc(s.overdue, func(_ uint64, record disconnection) bool { return uptime >= record.disconnectedAt+maxReconnectWait })
	if uptime >= s.prevLeaderRecord.disconnectedAt+maxReconnectWait {
		s.prevLeaderOverdue = 0
	}
	return expired
}

// disconnectedCount counts the disconnected sessions not marked as overdue. The receiver may be nil.
func (s *sessionSet) disconnectedCount() int {
	if s == nil {
		return 0
	}
	return len(s.awaited) + s.prevLeaderAwaited
}
