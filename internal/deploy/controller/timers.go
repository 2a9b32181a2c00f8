package controller

import (
	"cmp"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// timers holds the controller's time-based state: retry delays, grace periods and event rate limits.
// It is kept only in memory, so every timer restarts when a leader is elected.
type timers struct {
	mu           sync.Mutex
	retries      map[string]retryTimer           // saga backoffs, by saga ID
	unusedSince  map[string]time.Time            // when each revision became unused
	straySince   map[string]map[string]time.Time // when each unassigned process was first seen, by revision UID and slot
	exitEvents   map[string]map[string]exitCount // process exits already in the event history, by revision and slot key
	exitEventAt  map[string]time.Time            // when each service's exits were last recorded
	hostContacts map[string]gatewayContact       // when a gateway last saw each host
	scaledAt     map[string]time.Time            // when the autoscaler last changed each revision
}

// gatewayContact records which gateway last saw a host, and when.
type gatewayContact struct {
	gateway string
	at      time.Time
}

// exitCount tracks how many of a slot's process exits have been added to the event history.
type exitCount struct {
	recorded int
	at       time.Time // time of the last event, if any
}

// retryTimer tracks when a saga that failed may run again.
type retryTimer struct {
	attempt       int32
	undoing       bool      // the saga is undoing its steps
	generation    int32     // generation of the desired state at the last undo attempt
	unreachable   int       // the service's instances that were on unreachable hosts at the last check
	storedRetryAt time.Time // from the saga's record; used only to detect a new failure
	backoffEnd    time.Time // when the saga may run again, by this leader's clock
}

func newTimers() timers {
	return timers{
		retries: map[string]retryTimer{}, unusedSince: map[string]time.Time{}, exitEvents: map[string]map[string]exitCount{},
		straySince: map[string]map[string]time.Time{}, exitEventAt: map[string]time.Time{},
		hostContacts: map[string]gatewayContact{}, scaledAt: map[string]time.Time{},
	}
}

// retryDue reports whether a failed saga may be retried now. Its backoff starts at the first call
// after the failure. generation is the service's current generation, and unreachable counts its instances on
// unreachable hosts.
func (t *timers) retryDue(r saga.Record, generation int32, unreachable int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	w, ok := t.retries[r.ID]
	if !ok || w.attempt != r.Attempt || !w.storedRetryAt.Equal(r.RetryAt) {
		if !w.undoing {
			w.generation = generation
		}
		// w.unreachable is kept, because a host may have returned between the failure and this call.
		w.attempt, w.undoing, w.storedRetryAt, w.backoffEnd = r.Attempt, r.State == saga.Compensating, r.RetryAt, time.Now().Add(r.Backoff)
		if !ok && r.Code == service.FailureHostUnreachable {
			w.unreachable = 1
		}
	}
	// A failed undo or deletion blocks new requests, so each new generation or returning host triggers one
	// immediate retry.
	if (w.undoing || r.Kind == service.WorkDelete) && (generation > w.generation || unreachable < w.unreachable) {
		w.generation, w.backoffEnd = generation, time.Now()
	}
	if !service.IsReleaseFailure(r.Code) && unreachable < w.unreachable { // the host may have been the cause, or the only place for a volume
		w.backoffEnd = time.Now()
	}
	w.unreachable = unreachable
	t.retries[r.ID] = w
	return !time.Now().Before(w.backoffEnd)
}

// postpone makes a suspended saga due after the delay.
func (t *timers) postpone(r saga.Record, delay time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.retries[r.ID] = retryTimer{attempt: r.Attempt, storedRetryAt: r.RetryAt, backoffEnd: time.Now().Add(delay)}
}

// retryTime returns when the saga will be retried, or zero if no retry is scheduled.
func (t *timers) retryTime(sagaID string) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.retries[sagaID].backoffEnd
}

// retryUndosNow makes every saga whose undo failed due for an immediate retry.
func (t *timers) retryUndosNow() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, w := range t.retries {
		if w.undoing {
			w.backoffEnd = time.Now()
			t.retries[id] = w
		}
	}
}

// UnusedDuration returns how long the revision has been unused. The first call starts the timer.
func (t *timers) UnusedDuration(revision string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return sinceFirstSeen(t.unusedSince, revision)
}

// sinceFirstSeen returns how long key has been in seen, and adds it if it is new.
func sinceFirstSeen(seen map[string]time.Time, key string) time.Duration {
	if since, ok := seen[key]; ok {
		return time.Since(since)
	}
	seen[key] = time.Now()
	return 0
}

// warmKeyPrefix precedes, in timers.unusedSince, the name of a revision kept running for a fast
// rollback. The trailing space prevents collisions with the other keys, which are revision names.
const warmKeyPrefix = "warm "

// StrayDuration returns how long a host has been running an instance that is not assigned to it.
func (t *timers) StrayDuration(slotKey string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	slot, uid, _ := strings.Cut(slotKey, " ")
	return sinceFirstSeen(innerMap(t.straySince, uid), slot)
}

// endStrayGrace makes the processes of a slot count as unassigned for [service.StrayGracePeriod] already.
func (t *timers) endStrayGrace(slot, revisionUID string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	innerMap(t.straySince, revisionUID)[slot] = time.Now().Add(-service.StrayGracePeriod)
}

// exitCountsLocked returns the exit counts of the slot's revision.
func (t *timers) exitCountsLocked(slotKey string) map[string]exitCount {
	slot, _, _ := strings.Cut(slotKey, " ")
	revision := slot[:max(strings.LastIndexByte(slot, '.'), 0)]
	return innerMap(t.exitEvents, revision)
}

// innerMap returns m[key], which it creates if necessary.
func innerMap[V any](m map[string]map[string]V, key string) map[string]V {
	if m[key] == nil {
		m[key] = map[string]V{}
	}
	return m[key]
}

// unrecordedExits returns how many of a slot's process exits should now be added to the event
// history. It returns zero within service.ExitEventInterval of the last such event. A previous
// leader may have recorded them.
func (t *timers) unrecordedExits(slotKey string, totalExits int) int {
	t.mu.Lock()
	defer t.mu.Unlock()
	counts := t.exitCountsLocked(slotKey)
	e := counts[slotKey]
	if totalExits < e.recorded { // the count was reset, e.g. by a restart command
		e = exitCount{at: e.at}
		counts[slotKey] = e
	}
	if !e.at.IsZero() && time.Since(e.at) < service.ExitEventInterval {
		return 0
	}
	return totalExits - e.recorded
}

// markExitsRecorded notes that the service's event history now covers the exits, and restarts the timers
// that rate-limit such events.
func (t *timers) markExitsRecorded(serviceName string, exits []service.SlotExit) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range exits {
		key, count := service.SlotKey(e.Slot.ID, e.Revision.UID), exitCount{recorded: e.Total}
		if e.New > 0 {
			count.at, t.exitEventAt[serviceName] = time.Now(), time.Now()
		}
		t.exitCountsLocked(key)[key] = count
	}
}

// RecentExitEvents reports whether exits of the service were recorded within the period.
func (t *timers) RecentExitEvents(serviceName string, period time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.exitEventAt[serviceName]) < period
}

// markScaled notes that the autoscaler is about to assign slots of the revision.
func (t *timers) markScaled(revision string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.scaledAt[revision] = time.Now()
}

// RecentlyScaled reports whether hosts may not have reported the slots that the autoscaler assigned.
func (t *timers) RecentlyScaled(revision string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	at, ok := t.scaledAt[revision]
	return ok && time.Since(at) < reportTimeout
}

// refreshHostContacts notes which hosts are connected to the gateways now. It returns a map from each
// host to a gateway that has seen it within gatewayContactTTL.
func (t *timers) refreshHostContacts(gateways []service.KnownGateway) map[string]string {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	for host, gateway := range service.GatewaysByHost(gateways) {
		t.hostContacts[host] = gatewayContact{gateway: gateway, at: now}
	}
	out := map[string]string{}
	for host, p := range t.hostContacts {
		if now.Sub(p.at) < gatewayContactTTL { // gives hosts time to reconnect to a restarted gateway
			out[host] = p.gateway
		} else {
			delete(t.hostContacts, host)
		}
	}
	return out
}

// clearObsolete cancels a service's cleanup timers for revisions and processes that are needed again
// or already cleaned up. It also drops the retry delays of finished sagas.
func (t *timers) clearObsolete(s *service.Snapshot) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range s.Revisions {
		if strays := t.straySince[r.Value.UID]; len(strays) > 0 {
			for _, slot := range r.Value.Slots {
				delete(strays, slot.ID)
			}
		}
		if s.Catalog.Value.Warm != r.Value.Name {
			delete(t.unusedSince, warmKeyPrefix+r.Value.Name)
		}
		if s.RetentionReason(r.Value) != "" || r.Value.State == service.RevisionRetired && len(r.Value.Slots)+len(r.Value.Leaving) == 0 {
			delete(t.unusedSince, r.Value.Name)
		}
	}
	for _, r := range s.Sagas {
		if !r.Value.Open() {
			delete(t.retries, r.Value.ID)
		}
	}
}

// prune deletes the timers of revisions and sagas that no longer exist.
func (t *timers) prune(revisionExists, sagaExists func(name string) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.unusedSince, func(name string, _ time.Time) bool { return !revisionExists(strings.TrimPrefix(name, warmKeyPrefix)) })
	maps.DeleteFunc(t.straySince, func(_ string, strays map[string]time.Time) bool {
		// Expire by age; the host has stopped the process by then.
		maps.DeleteFunc(strays, func(_ string, since time.Time) bool { return time.Since(since) > absenceTimeout })
		return len(strays) == 0
	})
	maps.DeleteFunc(t.exitEvents, func(revision string, _ map[string]exitCount) bool { return !revisionExists(revision) })
	maps.DeleteFunc(t.exitEventAt, func(_ string, at time.Time) bool { return time.Since(at) >= service.ExitEventInterval })
	maps.DeleteFunc(t.scaledAt, func(_ string, at time.Time) bool { return time.Since(at) >= reportTimeout })
	maps.DeleteFunc(t.retries, func(id string, _ retryTimer) bool { return !sagaExists(id) })
}

// passiveObserver reads the timers without starting them.
type passiveObserver struct{ *observer }

func (o passiveObserver) ExitsToRecord(string, int) int { return 0 }

func (o passiveObserver) RetryDue(r saga.Record) bool {
	at := o.retryTime(r.ID)
	return !at.IsZero() && !time.Now().Before(at) && !time.Now().Before(r.RetryAt)
}

func (o passiveObserver) WarmExpired(revision string) bool {
	return o.UnusedDuration(warmKeyPrefix+revision) >= o.rollbackWindow
}

func (o passiveObserver) UnusedDuration(revision string) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	return time.Since(cmp.Or(o.unusedSince[revision], time.Now()))
}

func (o passiveObserver) StrayDuration(slotKey string) time.Duration {
	o.mu.Lock()
	defer o.mu.Unlock()
	slot, uid, _ := strings.Cut(slotKey, " ")
	return time.Since(cmp.Or(o.straySince[uid][slot], time.Now()))
}
