package acks

import (
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// sessions tracks the client processes (one session each) that subscribe to a service, directly or
// through a relay. A session that loses its last connection is "missing" until it reconnects or its
// reconnect deadline passes. See docs/adr/0034. It is guarded by Tracker.mu.
type sessions struct {
	// connections by session ID. A session has two when it reconnects before its old connection is
	// known to be dead.
	connections map[uint64]int
	missing     map[uint64]disconnection
	// inherited counts the previous leader's sessions that have not returned. Their IDs and
	// versions are unknown.
	inherited        int
	inheritedAbsence disconnection
	// Overdue sessions missed their reconnect deadline and are no longer waited for. They are kept for
	// maxAbsence, because the wait resumes if the connection rate limit refuses clients.
	overdue          map[uint64]disconnection
	inheritedOverdue int
	deferrals        *deferrals
	// catchUpUntil is when the session that returned last must have acknowledged the newest view.
	catchUpUntil time.Duration
}

// disconnection describes a client session that lost its connection and is expected to reconnect.
type disconnection struct {
	name      string          // for status output
	applied   slo.Number      // the oldest view that it may be using
	ledgerPos slo.Number      // it has yet to acknowledge the view versions after this one
	since     time.Duration   // when it disconnected, by Tracker.Now
	wave      *reconnectGroup // determines its reconnect deadline
}

// maxAbsence is the longest time that a disconnected client can delay stopping an instance.
const maxAbsence = routing.Grace + routing.MaxExtension

// deadline returns when to stop waiting for a disconnected session, in Tracker.Now time.
func (x *sessions) deadline(a disconnection) time.Duration {
	return min(max(a.wave.admitted+a.wave.slack, x.deferrals.retryDeadline()), a.since+maxAbsence)
}

// deferrals records when all subscribers refused by the connection rate limit should have retried. A
// refused subscriber has not yet named its services, so this time applies to every disconnected
// session. It is safe for concurrent use.
type deferrals struct{ deadline atomic.Int64 }

func (d *deferrals) retryDeadline() time.Duration { return time.Duration(d.deadline.Load()) }

// extend moves the retry deadline to now+wait if that is later. wait is capped at maxAbsence.
func (d *deferrals) extend(now, wait time.Duration) {
	next := int64(now + min(wait, maxAbsence))
	for old := d.deadline.Load(); old < next && !d.deadline.CompareAndSwap(old, next); {
		old = d.deadline.Load()
	}
}

// reconnectGroup is a set of clients that compete for rate-limited reconnection. They return in
// random order, so they share one deadline.
type reconnectGroup struct {
	admitted time.Duration // when the rate limit will have let all reconnect, by Tracker.Now
	slack    time.Duration // extra time allowed for failure detection, backoff and jitter
}

// connect records a new connection of client session id. cached means that the client already has the
// service's endpoints. returned reports whether it was expected to reconnect, in which case it has
// yet to acknowledge the view versions after ledgerPos.
func (x *sessions) connect(id uint64, cached bool, now time.Duration) (ledgerPos slo.Number, returned bool) {
	x.connections[id]++
	if x.connections[id] > 1 {
		return ledgerPos, false
	}
	_, overdue := x.overdue[id]
	overdue = overdue || cached && x.inheritedOverdue > 0
	if ledgerPos, returned = x.forget(id, cached); returned || overdue && now < x.deferrals.retryDeadline() {
		x.catchUpUntil = now + routing.Grace
	}
	return ledgerPos, returned
}

// forget stops waiting for client session id to reconnect. cached means that the client has cached
// endpoints, so it may be one of the previous leader's. awaited reports whether it was still being
// waited for, in which case it has yet to acknowledge the view versions after ledgerPos.
func (x *sessions) forget(id uint64, cached bool) (ledgerPos slo.Number, awaited bool) {
	if a, ok := x.missing[id]; ok {
		delete(x.missing, id)
		return a.ledgerPos, true
	}
	if _, ok := x.overdue[id]; ok {
		delete(x.overdue, id)
		return ledgerPos, false
	}
	if cached && x.inheritedOverdue > 0 {
		x.inheritedOverdue--
	}
	if cached && x.inherited > 0 {
		x.inherited--
		return ledgerPos, true
	}
	return ledgerPos, false
}

// disconnect removes one connection of session id, and reports whether it is now expected to
// reconnect. A nil a means that the session unsubscribed.
func (x *sessions) disconnect(id uint64, a *disconnection) bool {
	if x.connections[id]--; x.connections[id] > 0 {
		return false
	}
	delete(x.connections, id)
	if a != nil {
		x.missing[id] = *a
	}
	return a != nil
}

// anyVersion is later than every published version, so an "older than" filter matches them all.
var anyVersion = slo.Number{Epoch: ^uint64(0)}

// addStale adds to p the disconnected sessions that may use a view older than n. x may be nil.
func (x *sessions) addStale(p *routing.StaleCallers, n slo.Number, now time.Duration) {
	if x == nil {
		return
	}
	byName := map[string]int{}
	add := func(a disconnection, count int) {
		if left := x.deadline(a) - now; left > 0 {
			byName[a.name] += count
			p.Remaining = max(p.Remaining, left)
		}
	}
	if count := x.inherited + x.inheritedOverdue; count > 0 {
		add(x.inheritedAbsence, count)
	}
	for _, absences := range []map[uint64]disconnection{x.missing, x.overdue} {
		for _, a := range absences {
			if a.applied.Before(n) {
				add(a, 1)
			}
		}
	}
	for name, count := range byName {
		p.Add(count, func() string { return fmt.Sprintf("%d %s, disconnected", count, name) })
	}
}

// disconnected summarizes the sessions that are still expected to reconnect. x may be nil.
func (x *sessions) disconnected(now time.Duration) (p routing.StaleCallers) {
	x.addStale(&p, anyVersion, now)
	return p
}

// reconnectTimeLeft returns the time left until session id's reconnect deadline, or zero. x may be nil.
func (x *sessions) reconnectTimeLeft(id uint64, now time.Duration) time.Duration {
	if x == nil || x.missing[id].wave == nil {
		return 0
	}
	return max(0, x.deadline(x.missing[id])-now)
}

// expire marks sessions past their reconnect deadline as overdue. It returns how many it marked,
// keyed by the view version after which their acknowledgements were still outstanding.
func (x *sessions) expire(now time.Duration) map[slo.Number]int {
	expired := map[slo.Number]int{}
	if x.inherited > 0 && now >= x.deadline(x.inheritedAbsence) {
		expired[slo.Number{}] = x.inherited
		x.inheritedOverdue, x.inherited = x.inherited, 0
	}
	for id, a := range x.missing {
		if now >= x.deadline(a) {
			x.overdue[id] = a
			expired[a.ledgerPos]++
			delete(x.missing, id)
		}
	}
	maps.DeleteFunc(x.overdue, func(_ uint64, a disconnection) bool { return now >= a.since+maxAbsence })
	if now >= x.inheritedAbsence.since+maxAbsence {
		x.inheritedOverdue = 0
	}
	return expired
}

// disconnectedCount counts the disconnected sessions that are not yet marked as overdue. x may be nil.
func (x *sessions) disconnectedCount() int {
	if x == nil {
		return 0
	}
	return len(x.missing) + x.inherited
}
