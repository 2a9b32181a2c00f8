package acks

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

func (t *Tracker) ensureSessionsLocked(service string) *sessions {
	x := t.sessions[service]
	if x == nil {
		x = &sessions{
			deferrals: &t.deferrals, connections: map[uint64]int{},
			missing: map[uint64]disconnection{}, overdue: map[uint64]disconnection{},
		}
		t.sessions[service] = x
	}
	return x
}

// SessionCounts returns, by service, how many client processes are connected or expected to
// reconnect. The next leader passes the result to [Tracker.Inherit].
func (t *Tracker) SessionCounts() map[string]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	counts := map[string]int{}
	for name, x := range t.sessions {
		// Subscribers can name services that do not exist; those must not grow the record.
		if svc := t.services[name]; svc != nil && svc.newest != nil || x.inheritedAbsence.wave != nil {
			counts[name] = len(x.connections) + x.disconnectedCount()
		}
	}
	return counts
}

// DeferredUntil returns when all subscribers refused by the rate limit should have retried.
func (t *Tracker) DeferredUntil() time.Time { return t.startedAt.Add(t.deferrals.retryDeadline()) }

// Inherit starts waiting for the previous leader's clients to reconnect. population is their
// estimated total, and counts is their number by service.
func (t *Tracker) Inherit(population int, counts map[string]int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	total := 0
	for _, n := range counts {
		total += max(0, n)
	}
	w := *t.joinReconnectGroupLocked(min(total, population))
	a := disconnection{name: "of the previous leader", since: t.Now(), wave: &w}
	for name, n := range counts {
		x := t.ensureSessionsLocked(name)
		x.inherited, x.inheritedAbsence = max(0, n), a
	}
}

// joinReconnectGroupLocked adds n subscribers to the group that is waiting to reconnect, extends the
// group's deadline by the time that the rate limit needs to admit them, and returns the group.
func (t *Tracker) joinReconnectGroupLocked(n int) *reconnectGroup {
	if now := t.Now(); t.wave == nil || t.wave.admitted < now {
		t.wave = &reconnectGroup{admitted: now}
	}
	w := t.wave
	w.admitted = min(w.admitted+t.readmissionTime(n), t.Now()+routing.MaxExtension)
	w.slack = max(w.slack, routing.Grace+t.jitter)
	return w
}

// expireLocked stops waiting for disconnected sessions whose reconnect deadline has passed.
func (t *Tracker) expireLocked() {
	now, absent := t.Now(), 0
	for name, x := range t.sessions {
		for ledgerPos, n := range x.expire(now) {
			if svc := t.services[name]; svc != nil {
				svc.ledger.LeaveAll(ledgerPos, n)
			}
		}
		if len(x.connections)+x.disconnectedCount()+len(x.overdue)+x.inheritedOverdue == 0 {
			delete(t.sessions, name)
		}
		absent += x.disconnectedCount()
	}
	// If the wave returned faster than estimated, later sessions queue only behind what is left.
	if admitted := now + t.readmissionTime(absent); t.wave != nil && admitted < t.wave.admitted {
		t.wave = &reconnectGroup{admitted: admitted}
	}
}

// Defer records that the connection rate limit refused a subscriber, which should retry within d.
func (t *Tracker) Defer(d time.Duration) { t.deferrals.extend(t.Now(), d) }

// SetReadmission sets the inputs for estimating reconnect deadlines: rate subscribers can reconnect
// per admission.Window, each after a random delay of up to jitter.
func (t *Tracker) SetReadmission(rate int, jitter time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rate, t.jitter = rate, jitter
}

// readmissionTime estimates how long n subscribers take to reconnect under the rate limit. It adds
// 50% because subscribers spread unevenly over the servers.
func (t *Tracker) readmissionTime(n int) time.Duration {
	return admission.TimeToAdmit(n, t.rate) * 3 / 2
}

// ExpectReconnect records that sub lost its connection and that n clients should reconnect: 1, or all
// clients of a relay. Call it before Leave.
func (t *Tracker) ExpectReconnect(sub *Subscriber, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	sub.wave = t.joinReconnectGroupLocked(n)
}
