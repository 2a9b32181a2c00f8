package acks

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

func (t *Tracker) sessionsLocked(service string) *sessions {
	x := t.sessions[service]
	if x == nil {
		x = &sessions{
			deferrals: &t.deferrals, connections: map[uint64]int{},
			missing: map[uint64]absence{}, overdue: map[uint64]absence{},
		}
		t.sessions[service] = x
	}
	return x
}

// SessionCounts returns the number of connected and missing sessions by service, for the next
// leader's [Tracker.Inherit].
func (t *Tracker) SessionCounts() map[string]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	counts := map[string]int{}
	for name, x := range t.sessions {
		// Subscribers can name services that do not exist; those must not grow the record.
		if svc := t.services[name]; svc != nil && svc.newest != nil || x.inheritedAbsence.wave != nil {
			counts[name] = len(x.connections) + x.absent()
		}
	}
	return counts
}

// DeferredUntil returns when all subscribers whose admission was deferred should have retried.
func (t *Tracker) DeferredUntil() time.Time { return t.startedAt.Add(t.deferrals.until()) }

// Inherit starts waiting for the previous leader's sessions.
func (t *Tracker) Inherit(population int, counts map[string]int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	total := 0
	for _, n := range counts {
		total += max(0, n)
	}
	w := *t.joinWaveLocked(min(total, population))
	a := absence{name: "of the previous leader", since: t.Now(), wave: &w}
	for name, n := range counts {
		x := t.sessionsLocked(name)
		x.inherited, x.inheritedAbsence = max(0, n), a
	}
}

// joinWaveLocked queues n disconnected subscribers for readmission.
func (t *Tracker) joinWaveLocked(n int) *wave {
	if now := t.Now(); t.wave == nil || t.wave.admitted < now {
		t.wave = &wave{admitted: now}
	}
	w := t.wave
	w.admitted = min(w.admitted+t.readmissionTime(n), t.Now()+routing.MaxExtension)
	w.slack = max(w.slack, routing.Grace+t.jitter)
	return w
}

// expireLocked stops counting sessions that have missed their deadline.
func (t *Tracker) expireLocked() {
	now, absent := t.Now(), 0
	for name, x := range t.sessions {
		for ledgerPos, n := range x.expire(now) {
			if svc := t.services[name]; svc != nil {
				svc.ledger.LeaveAll(ledgerPos, n)
			}
		}
		if len(x.connections)+x.absent()+len(x.overdue)+x.inheritedOverdue == 0 {
			delete(t.sessions, name)
		}
		absent += x.absent()
	}
	// If the wave returned faster than estimated, later sessions queue only behind what is left.
	if admitted := now + t.readmissionTime(absent); t.wave != nil && admitted < t.wave.admitted {
		t.wave = &wave{admitted: admitted}
	}
}

// Defer records that a subscriber was refused admission and should have retried within d.
func (t *Tracker) Defer(d time.Duration) { t.deferrals.extend(t.Now(), d) }

// SetReadmission sets how many subscribers can reconnect per admission.Window, and their jitter.
func (t *Tracker) SetReadmission(rate int, jitter time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rate, t.jitter = rate, jitter
}

// readmissionTime estimates how long n subscribers take to be admitted. It adds half for
// subscribers that spread unevenly over the servers.
func (t *Tracker) readmissionTime(n int) time.Duration {
	return admission.TimeToAdmit(n, t.rate) * 3 / 2
}

// ExpectReconnect records that sub lost its connection, which n processes depended on. Call it
// before leaving its subscriptions.
func (t *Tracker) ExpectReconnect(sub *Subscriber, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	sub.wave = t.joinWaveLocked(n)
}
