package views

import (
	"fmt"
	"time"

	"github.com/fairlead-platform/fairlead/internal/budget"
	"github.com/fairlead-platform/fairlead/internal/routing"
)

// sessions tracks which processes use one service's view, at the leader or at any relay. A session
// that loses its last connection is missing until it returns or its deadline passes.
// See docs/adr/0034. It is guarded by Server.mu.
type sessions struct {
	// connections by session ID. A session has two when it reconnects before its old connection is
	// known to be dead.
	connections map[uint64]int
	missing     map[uint64]absence
	// inherited counts the previous leader's sessions that have not returned. Their IDs and
	// versions are unknown.
	inherited      int
	inheritedUntil time.Duration
	// catchUpUntil is when the session that returned last must have acknowledged the newest view.
	catchUpUntil time.Duration
}

// absence describes a missing session.
type absence struct {
	name    string        // for status output
	applied budget.Number // the oldest view that it may be using
	owes    budget.Number // the ledger expects acknowledgements of later views
	since   time.Duration
	wave    *wave
}

func (a absence) deadline() time.Duration {
	return min(a.wave.admitted+a.wave.slack, a.since+routing.Grace+routing.MaxExtension)
}

// wave is a group of sessions that compete for readmission. They return in random order, so they
// share one deadline.
type wave struct {
	admitted time.Duration // when the admission rate has allowed all of them back
	slack    time.Duration // for failure detection, backoff and jitter
}

// connect records a connection. If the session was missing, it returns the session's position in
// the ledger. Only a session with a cached view can be an inherited one.
func (x *sessions) connect(id uint64, cached bool, now time.Duration) (owes budget.Number, returned bool) {
	x.connections[id]++
	if x.connections[id] > 1 {
		return owes, false
	}
	if owes, returned = x.forget(id, cached); returned {
		x.catchUpUntil = now + routing.Grace
	}
	return owes, returned
}

// forget stops waiting for a session, and reports whether it was awaited.
func (x *sessions) forget(id uint64, cached bool) (owes budget.Number, awaited bool) {
	if a, ok := x.missing[id]; ok {
		delete(x.missing, id)
		return a.owes, true
	}
	if cached && x.inherited > 0 {
		x.inherited--
		return owes, true
	}
	return owes, false
}

// disconnect removes a connection, and reports whether the session is now missing. A nil absence
// means that the session unsubscribed.
func (x *sessions) disconnect(id uint64, a *absence) bool {
	if x.connections[id]--; x.connections[id] > 0 {
		return false
	}
	delete(x.connections, id)
	if a != nil {
		x.missing[id] = *a
	}
	return a != nil
}

// anyVersion is later than every published version.
var anyVersion = budget.Number{Epoch: ^uint64(0)}

// addStale adds the missing sessions that may be using a view older than n. x may be nil.
func (x *sessions) addStale(p *routing.Pickers, n budget.Number, now time.Duration) {
	if x == nil {
		return
	}
	byName := map[string]int{}
	if x.inherited > 0 && now < x.inheritedUntil {
		byName["of the previous leader"] = x.inherited
		p.For = max(p.For, x.inheritedUntil-now)
	}
	for _, a := range x.missing {
		if left := a.deadline() - now; left > 0 && a.applied.Before(n) {
			byName[a.name]++
			p.For = max(p.For, left)
		}
	}
	for name, count := range byName {
		p.Add(count, func() string { return fmt.Sprintf("%d %s, disconnected", count, name) })
	}
}

// disconnected returns all missing sessions. x may be nil.
func (x *sessions) disconnected(now time.Duration) (p routing.Pickers) {
	x.addStale(&p, anyVersion, now)
	return p
}

// awaited returns how much longer a session counts as missing. x may be nil.
func (x *sessions) awaited(id uint64, now time.Duration) time.Duration {
	if x == nil || x.missing[id].wave == nil {
		return 0
	}
	return max(0, x.missing[id].deadline()-now)
}

// expire removes overdue sessions and returns their number by ledger position.
func (x *sessions) expire(now time.Duration) map[budget.Number]int {
	expired := map[budget.Number]int{}
	if x.inherited > 0 && now >= x.inheritedUntil {
		expired[budget.Number{}], x.inherited = x.inherited, 0
	}
	for id, a := range x.missing {
		if now >= a.deadline() {
			expired[a.owes]++
			delete(x.missing, id)
		}
	}
	return expired
}

// absent counts the missing sessions, including overdue ones that expire has not removed yet.
// x may be nil.
func (x *sessions) absent() int {
	if x == nil {
		return 0
	}
	return len(x.missing) + x.inherited
}
