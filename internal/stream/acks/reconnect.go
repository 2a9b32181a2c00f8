package acks

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
)

func (t *Tracker) ensureSessionsLocked(service string) *sessionSet {
	x := t.sessions[service]
	if x == nil {
		x = &sessionSet{
			retryDeadline: &t.retryDeadline, connections: map[uint64]int{},
			awaited: map[uint64]disconnection{}, overdue: map[uint64]disconnection{},
		}
		t.sessions[service] = x
	}
	return x
}

// SessionCounts returns, by service, how many client processes are connected or expected to
// reconnect. The next leader passes the result to [Tracker.InheritSessions].
func (t *Tracker) SessionCounts() map[string]int {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.expireLocked()
	counts := map[string]int{}
	for name, x := range t.sessions {
		// Subscribers can name services that do not exist; those must not grow the record.
		if svc := t.services[name]; svc != nil && svc.newest != nil || x.prevLeaderRecord.group != nil {
			counts[name] = len(x.connections) + x.disconnectedCount()
		}
	}
	return counts
}

// RetryDeadline returns the time by which all rate-limited subscribers should have retried.
func (t *Tracker) RetryDeadline() time.Time { return t.startedAt.Add(t.retryDeadline.load()) }

// InheritSessions starts waiting for the previous leader's clients to reconnect. regionTotal is the
// estimated number of those clients across all services.
func (t *Tracker) InheritSessions(regionTotal int, countByService map[string]int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	total := 0
	for _, n := range countByService {
		total += max(0, n)
	}
	group := *t.joinReconnectGroupLocked(min(total, regionTotal))
	a := disconnection{name: "of the previous leader", disconnectedAt: t.Now(), group: &group}
	for name, n := range countByService {
		x := t.ensureSessionsLocked(name)
		x.prevLeaderAwaited, x.prevLeaderRecord = max(0, n), a
	}
}

// joinReconnectGroupLocked adds clientCount clients to the group that is waiting to reconnect, and
// returns the group. Its deadline grows by the time needed to admit them.
func (t *Tracker) joinReconnectGroupLocked(clientCount int) *reconnectGroup {
	if now := t.Now(); t.reconnectGroup == nil || t.reconnectGroup.allAdmittedAt < now {
		t.reconnectGroup = &reconnectGroup{allAdmittedAt: now}
	}
	group := t.reconnectGroup
	group.allAdmittedAt = min(group.allAdmittedAt+t.estimateReconnectTime(clientCount), t.Now()+routing.MaxGraceExtension)
	group.slack = max(group.slack, routing.AckGracePeriod+t.maxJitter)
	return group
}

// expireLocked stops waiting for disconnected sessions whose reconnect deadline has passed.
func (t *Tracker) expireLocked() {
	now, absent := t.Now(), 0
	for name, x := range t.sessions {
		for d, n := range x.expire(now) {
			if svc := t.services[name]; svc != nil {
				svc.ackLatency.RecordDepartures(d.lastMeasured, n, d.disconnectedAt)
			}
		}
		if len(x.connections)+x.disconnectedCount()+len(x.overdue)+x.prevLeaderOverdue == 0 {
			delete(t.sessions, name)
		}
		absent += x.disconnectedCount()
	}
	// If the group reconnected faster than estimated, later sessions queue only behind what is left.
	if admitted := now + t.estimateReconnectTime(absent); t.reconnectGroup != nil && admitted < t.reconnectGroup.allAdmittedAt {
		t.reconnectGroup = &reconnectGroup{allAdmittedAt: admitted}
	}
}

// RecordRateLimited records that the rate limit refused a subscriber's connection. The tracker keeps
// waiting for disconnected clients for retryWithin, so that the subscriber can retry.
func (t *Tracker) RecordRateLimited(retryWithin time.Duration) {
	t.retryDeadline.extend(t.Now(), retryWithin)
}

// SetReconnectLimits sets the inputs for estimating reconnect deadlines. maxPerWindow is the number
// of connections allowed per admission.Window. maxJitter is a client's longest random delay.
func (t *Tracker) SetReconnectLimits(maxPerWindow int, maxJitter time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.reconnectLimit, t.maxJitter = maxPerWindow, maxJitter
}

// estimateReconnectTime returns how long clientCount clients need to reconnect under the rate limit.
// It adds 50% because clients spread unevenly over the servers.
func (t *Tracker) estimateReconnectTime(clientCount int) time.Duration {
	return admission.TimeToAdmit(clientCount, t.reconnectLimit) * 3 / 2
}

// ExpectReconnect records that subscriber lost its connection. Call it before Leave. clientCount is
// the number of clients affected: 1 for a direct client, or a relay's number of clients.
func (t *Tracker) ExpectReconnect(subscriber *Subscriber, clientCount int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	subscriber.reconnectGroup = t.joinReconnectGroupLocked(clientCount)
}
