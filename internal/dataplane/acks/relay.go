package acks

import (
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

// Tally counts the subscribers of a service.
type Tally struct {
	Subscribers int
	// Versions counts them by acknowledged version. Those without a view are in no entry.
	Versions map[slo.Number]int
}

// reached counts the subscribers that have acknowledged n or a later version.
func (t Tally) reached(n slo.Number) (total int) {
	for version, count := range t.Versions {
		if !version.Before(n) {
			total += count
		}
	}
	return total
}

// reachedFunc returns a fast lookup of how many subscribers acknowledged at least a given version.
func (t Tally) reachedFunc() func(slo.Number) int {
	versions, sums := t.NewestFirst(), []int{0}
	for i, v := range versions {
		sums = append(sums, sums[i]+t.Versions[v])
	}
	return func(n slo.Number) int {
		return sums[sort.Search(len(versions), func(i int) bool { return versions[i].Before(n) })]
	}
}

// NewestFirst returns the keys of Versions in descending order.
func (t Tally) NewestFirst() []slo.Number {
	return slices.SortedFunc(maps.Keys(t.Versions), func(a, b slo.Number) int { return b.Compare(a) })
}

// Report tells the leader about a relay's subscribers to one service: how many there are, and which
// have connected or disconnected since the previous report.
type Report struct {
	Tally
	Service              string
	Joined, Closed, Lost []uint64 // session IDs: connected, unsubscribed, connection lost
}

// relayState is what a relay has reported about its subscribers to one service.
type relayState struct {
	tally       Tally
	connections map[uint64]int // by session ID
}

// Relayed returns the subscriber counts last reported by relay s, or zero if s is not a relay.
func (s *Subscription) Relayed() Tally {
	if s.relay == nil {
		return Tally{}
	}
	return s.relay.tally
}

// Tally counts a service's subscribers. It counts the clients behind each relay, not the relay.
func (t *Tracker) Tally(service string) Tally {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if svc := t.services[service]; svc != nil {
		return svc.countSubscribersByVersion()
	}
	return Tally{}
}

func (svc *serviceState) countSubscribersByVersion() Tally {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	out := Tally{Subscribers: svc.callers, Versions: map[slo.Number]int{}}
	for _, s := range svc.subscriptions {
		if s.relay != nil {
			for version, count := range s.relay.tally.Versions {
				out.Versions[version] += count
			}
		} else if !s.applied.IsZero() {
			out.Versions[slo.NumberOf(s.applied)]++
		}
	}
	return out
}

// ApplyReports applies the reports in one message from a relay to that relay's subscriptions.
func (t *Tracker) ApplyReports(reports map[*Subscription]Report) {
	lost := map[uint64]bool{}
	for _, r := range reports {
		for _, id := range r.Lost {
			lost[id] = true
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now, w := t.Now(), t.joinReconnectGroupLocked(len(lost))
	for s, r := range reports {
		if svc := s.service; svc != nil {
			before, missing := s.relay.tally, s.applySessionChanges(r, t.ensureSessionsLocked(svc.name), w, now)
			svc.ledger.AcknowledgeTotals(before.reachedFunc(), r.reachedFunc(), max(0, before.Subscribers-r.Subscribers-missing), now)
			svc.callers += r.Subscribers - before.Subscribers
			s.relay.tally = r.Tally
		}
	}
}

// relayedDisconnection describes a client that lost its connection to relay s and should reconnect
// with group w. It returns nil if w is nil. Relays do not report versions per client, so the client
// is assumed to have the oldest view version that the relay reported.
func (s *Subscription) relayedDisconnection(w *reconnectGroup, now time.Duration) *disconnection {
	if w == nil {
		return nil
	}
	a, tally := &disconnection{name: "at " + s.sub.Identity(), since: now, wave: w}, s.relay.tally
	if v := tally.NewestFirst(); len(v) > 0 && tally.reached(slo.Number{}) == tally.Subscribers {
		a.applied, a.ledgerPos = v[len(v)-1], v[len(v)-1]
	}
	return a
}

// maxRelayedSessions bounds the sessions that are tracked for one service at one relay.
const maxRelayedSessions = 1 << 18

// applySessionChanges applies the connects and disconnects in a relay's report to x. It returns how
// many client sessions lost their last connection, and expects those to reconnect by w's deadline.
func (s *Subscription) applySessionChanges(r Report, x *sessions, w *reconnectGroup, now time.Duration) (missing int) {
	connections := s.relay.connections
	remove := func(id uint64, a *disconnection) {
		if connections[id]--; connections[id] == 0 {
			delete(connections, id)
		}
		if x.disconnect(id, a) {
			missing++
		}
	}
	for _, id := range r.Closed {
		if connections[id] > 0 {
			remove(id, nil)
		} else if ledgerPos, awaited := x.forget(id, true); awaited { // closed while the relay was cut off
			s.service.ledger.Leave(ledgerPos)
		}
	}
	for _, id := range r.Joined {
		if len(connections) < maxRelayedSessions {
			connections[id]++
			x.connect(id, true, now)
		}
	}
	a := s.relayedDisconnection(w, now)
	for _, id := range r.Lost {
		if connections[id] > 0 {
			remove(id, a)
		}
	}
	return missing
}

// disconnectRelayed marks all clients of relay s as disconnected in x.
func (s *Subscription) disconnectRelayed(x *sessions, now time.Duration) {
	a, missing := s.relayedDisconnection(s.sub.wave, now), 0
	for id, connections := range s.relay.connections {
		for range connections {
			if x.disconnect(id, a) {
				missing++
			}
		}
	}
	s.service.callers -= s.relay.tally.Subscribers
	s.service.ledger.LeaveAll(slo.Number{}, max(0, s.relay.tally.Subscribers-missing))
}

// maxSessionChanges keeps one relay tally well below gRPC's message size limit.
const maxSessionChanges = 50_000

// TakeReports returns the per-service subscriber reports that this relay sends to the leader. Each
// client connect or disconnect is returned only once.
func (t *Tracker) TakeReports() (reports []Report) {
	t.mu.RLock()
	names := slices.Sorted(maps.Keys(t.services))
	t.mu.RUnlock()
	limit := maxSessionChanges
	for _, name := range names {
		r := Report{Service: name}
		t.mu.RLock() // per service, so that publishing does not wait for the whole scan
		if svc := t.services[name]; svc != nil {
			r.Tally = svc.countSubscribersByVersion()
			limit -= svc.takeSessionChanges(&r, limit)
		}
		t.mu.RUnlock()
		reports = append(reports, r)
	}
	return reports
}

// takeSessionChanges moves up to limit unreported client connects and disconnects into out, and
// returns how many it moved.
func (svc *serviceState) takeSessionChanges(out *Report, limit int) int {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	left := limit
	take := func(ids *[]uint64) (taken []uint64) {
		n := min(len(*ids), left)
		taken, *ids, left = (*ids)[:n:n], (*ids)[n:], left-n
		return taken
	}
	out.Lost, out.Closed = take(&svc.lost), take(&svc.closed)
	for _, s := range svc.subscriptions {
		if left > 0 && !s.reported && s.sub.Role != RoleGateway && !s.sub.IsRelay() {
			s.reported, out.Joined = true, append(out.Joined, s.sub.Session)
			left--
		}
	}
	return limit - left
}

// ResetReports makes the next reports include all connected sessions again. A relay calls it for
// each new stream to the leader, which counts the relay's sessions as missing until then.
func (t *Tracker) ResetReports() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, svc := range t.services {
		svc.lost = nil
		for _, s := range svc.subscriptions {
			s.reported = false
		}
	}
}
