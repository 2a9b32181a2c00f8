package acks

import (
	"maps"
	"slices"
	"sort"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

// SubscriberCounts holds the number of subscribers to a service, in total and by view version.
type SubscriberCounts struct {
	Subscribers int
	// Versions counts subscribers by acknowledged version. It omits those that have no view.
	Versions map[slo.VersionKey]int
	// Polled is set once a subscriber has had a CacheTime.
	Polled bool
}

// countAtLeast counts the subscribers that have acknowledged minVersion or a later version.
func (c SubscriberCounts) countAtLeast(minVersion slo.VersionKey) (total int) {
	for version, count := range c.Versions {
		if !version.Before(minVersion) {
			total += count
		}
	}
	return total
}

// countAtLeastFunc returns a function that counts the subscribers that have acknowledged a given
// version or a later one. The counts are precomputed.
func (c SubscriberCounts) countAtLeastFunc() func(slo.VersionKey) int {
	versions, sums := c.NewestFirst(), []int{0}
	for i, v := range versions {
		sums = append(sums, sums[i]+c.Versions[v])
	}
	return func(n slo.VersionKey) int {
		return sums[sort.Search(len(versions), func(i int) bool { return versions[i].Before(n) })]
	}
}

// NewestFirst returns the keys of Versions in descending order.
func (c SubscriberCounts) NewestFirst() []slo.VersionKey {
	return slices.SortedFunc(maps.Keys(c.Versions), func(a, b slo.VersionKey) int { return b.Compare(a) })
}

// RelayReport describes a relay's subscribers to one service, for the leader. It has their current
// counts, and the connects and disconnects since the previous report.
type RelayReport struct {
	SubscriberCounts
	Service                                  string
	Subscribed, Unsubscribed, ConnectionLost []uint64 // IDs of sessions with that event
	Held                                     slo.HeldAcks
}

// relayState is what a relay has reported about its subscribers to one service.
type relayState struct {
	counts      SubscriberCounts
	connections map[uint64]int // number of open connections, by client session ID
}

// RelayedCounts returns the client counts that the subscriber last reported, if it is a relay.
func (s *Subscription) RelayedCounts() SubscriberCounts {
	if s.relay == nil {
		return SubscriberCounts{}
	}
	return s.relay.counts
}

// extraGrace returns the additional time that the subscriber, or a client of it, has to acknowledge a removal.
func (s *Subscription) extraGrace() time.Duration {
	if s.RelayedCounts().Polled {
		return PollerGrace
	}
	return s.sub.ExtraGrace
}

// CountSubscribers counts a service's subscribers, replacing each relay by the clients behind it.
func (t *Tracker) CountSubscribers(service string) SubscriberCounts {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if svc := t.services[service]; svc != nil {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		return t.countLocked(svc)
	}
	return SubscriberCounts{}
}

// countLocked counts the service's subscribers. A client that has moved away from an unresponsive relay is
// not counted at that relay. Elsewhere, equal session IDs can be those of different xDS clients.
func (t *Tracker) countLocked(svc *serviceState) SubscriberCounts {
	counts := SubscriberCounts{Subscribers: svc.subscriberCount, Versions: svc.members.countByVersion(), Polled: svc.maxCacheTime > 0}
	for _, s := range svc.members.special {
		if s.relay == nil || t.Now() < s.sub.responsiveUntil.load() {
			continue
		}
		moved := 0
		for id, here := range s.relay.connections {
			moved += min(here, t.sessions[svc.name].connections[id]-here)
		}
		counts.Subscribers -= min(moved, s.relay.counts.Subscribers)
		for version, n := range s.relay.counts.Versions {
			n = min(n, moved)
			if counts.Versions[version], moved = counts.Versions[version]-n, moved-n; counts.Versions[version] == 0 {
				delete(counts.Versions, version)
			}
		}
	}
	return counts
}

// relaySilence is shorter than the time after which clients leave a server that sends nothing.
const relaySilence = 2 * time.Second

// RecordMessage records that a relay has sent a message, and is therefore responsive.
func (t *Tracker) RecordMessage(relay *Subscriber) {
	relay.responsiveUntil.extend(t.Now(), relaySilence)
}

// ApplyReports applies the reports in one message from a relay to that relay's subscriptions.
func (t *Tracker) ApplyReports(reports map[*Subscription]RelayReport) {
	lost := map[uint64]bool{}
	for _, r := range reports {
		for _, id := range r.ConnectionLost {
			lost[id] = true
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now, group := t.Now(), t.joinReconnectGroupLocked(len(lost))
	for s, r := range reports {
		if svc := s.service; svc != nil {
			before, missing := s.relay.counts, s.applyConnectionEvents(r, t.ensureSessionsLocked(svc.name), group, now)
			departures := max(0, before.Subscribers-r.Subscribers-missing)
			svc.ackLatency.AcknowledgeTotals(before.countAtLeastFunc(), r.countAtLeastFunc(), r.Held, departures, now)
			svc.changed.Store(true)
			svc.subscriberCount += r.Subscribers - before.Subscribers
			s.relay.counts = r.SubscriberCounts
			if r.Polled {
				svc.maxExtraGrace, svc.maxCacheTime = max(svc.maxExtraGrace, PollerGrace), ConsulCacheTime
			}
		}
	}
}

// newRelayClientDisconnection returns the state needed to wait for a client to reconnect to the relay
// that s belongs to. group supplies the reconnect deadline. If group is nil, the result is nil.
func (s *Subscription) newRelayClientDisconnection(group *reconnectGroup, uptime time.Duration) *disconnection {
	if group == nil {
		return nil
	}
	a, counts := &disconnection{name: "at " + s.sub.Identity(), disconnectedAt: uptime, group: group}, s.relay.counts
	// Relays do not report versions per client, so assume the oldest.
	if v := counts.NewestFirst(); len(v) > 0 && counts.countAtLeast(slo.VersionKey{}) == counts.Subscribers {
		a.applied, a.lastMeasured = v[len(v)-1], v[len(v)-1]
	}
	return a
}

// maxRelayedSessions limits how many client processes are tracked per service and relay.
const maxRelayedSessions = 1 << 18

// applyConnectionEvents applies the connects and disconnects in a relay's report to sessions. It
// returns how many clients lost their last connection. Those clients share group's reconnect
// deadline.
func (s *Subscription) applyConnectionEvents(r RelayReport, sessions *sessionSet, group *reconnectGroup, uptime time.Duration) (disconnected int) {
	connections := s.relay.connections
	remove := func(id uint64, a *disconnection) {
		if connections[id]--; connections[id] == 0 {
			delete(connections, id)
		}
		if sessions.disconnect(id, a) {
			disconnected++
		}
	}
	for _, id := range r.Unsubscribed {
		if connections[id] > 0 {
			remove(id, nil)
		} else if lastMeasured, wasAwaited := sessions.stopAwaiting(id, true); wasAwaited { // closed while the relay was cut off
			s.service.ackLatency.RecordDepartures(lastMeasured, 1, uptime)
		}
	}
	for _, id := range r.Subscribed {
		if len(connections) < maxRelayedSessions {
			connections[id]++
			sessions.connect(id, true, uptime)
		}
	}
	a := s.newRelayClientDisconnection(group, uptime)
	for _, id := range r.ConnectionLost {
		if connections[id] > 0 {
			remove(id, a)
		}
	}
	return disconnected
}

// disconnectRelayClients records that all clients of a relay have gone. s is the relay's
// subscription.
func (s *Subscription) disconnectRelayClients(sessions *sessionSet, uptime time.Duration) {
	a, missing := s.newRelayClientDisconnection(s.sub.reconnectGroup, uptime), 0
	for id, connections := range s.relay.connections {
		for range connections {
			if sessions.disconnect(id, a) {
				missing++
			}
		}
	}
	s.service.subscriberCount -= s.relay.counts.Subscribers
	s.service.ackLatency.RecordDepartures(slo.VersionKey{}, max(0, s.relay.counts.Subscribers-missing), uptime)
}

// maxConnectionEvents limits the client connects and disconnects that a relay reports in one message,
// to stay well below gRPC's size limit.
const maxConnectionEvents = 50_000

// HasNewSubscribers reports whether a client has subscribed since the last call to TakeReports.
func (t *Tracker) HasNewSubscribers() bool { return t.joined.Load() }

// TakeReports returns the subscriber reports that this relay sends to the leader, for the services whose
// subscribers have changed and for those in also. Each client connect or disconnect is returned only once.
func (t *Tracker) TakeReports(also ...string) (reports []RelayReport) {
	t.joined.Store(false)
	names := slices.Clone(also)
	t.mu.RLock()
	for name, svc := range t.services {
		if svc.changed.Swap(false) {
			names = append(names, name)
		}
	}
	t.mu.RUnlock()
	slices.Sort(names)
	limit := maxConnectionEvents
	for _, name := range slices.Compact(names) {
		r := RelayReport{Service: name}
		t.mu.RLock() // per service, so that publishing does not wait for the whole scan
		if svc := t.services[name]; svc != nil {
			svc.mu.Lock()
			r.SubscriberCounts, r.Held, svc.heldAcks = t.countLocked(svc), svc.heldAcks, nil
			svc.mu.Unlock()
			if limit -= svc.takeConnectionEvents(&r, limit); limit == 0 { // it may have more
				svc.changed.Store(true)
			}
		}
		t.mu.RUnlock()
		reports = append(reports, r)
	}
	return reports
}

// takeConnectionEvents moves up to limit unreported client connects and disconnects into report. It
// returns how many it moved.
func (svc *serviceState) takeConnectionEvents(report *RelayReport, limit int) int {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	left := limit
	take := func(ids *[]uint64) (taken []uint64) {
		n := min(len(*ids), left)
		taken, *ids, left = (*ids)[:n:n], (*ids)[n:], left-n
		return taken
	}
	report.ConnectionLost, report.Unsubscribed = take(&svc.connectionLost), take(&svc.unsubscribed)
	for i := len(svc.members.all) - 1; left > 0 && svc.unreported > 0; i-- { // new clients tend to be last
		if s := svc.members.all[i]; s.isUnreported() {
			s.sentToLeader, report.Subscribed = true, append(report.Subscribed, s.sub.Session)
			left--
			svc.unreported--
		}
	}
	return limit - left
}

// isUnreported reports whether a relay has yet to report the subscription to the leader.
func (s *Subscription) isUnreported() bool {
	return !s.sentToLeader && s.sub.Role != RoleGateway && !s.sub.IsRelay()
}

// ResetReports makes TakeReports report every connected client again. A relay calls it after
// reconnecting to the leader, which considers the relay's clients disconnected until they are
// reported.
func (t *Tracker) ResetReports() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, svc := range t.services {
		svc.connectionLost, svc.heldAcks = nil, nil
		svc.changed.Store(true)
		for _, s := range svc.members.all {
			if s.sentToLeader {
				s.sentToLeader = false
				svc.unreported++
			}
		}
	}
}
