package viewstream

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

const (
	// MaxQueryResults limits the subscriptions returned by one query.
	MaxQueryResults = 1000
	// rosterTimeout limits the wait for relays to return their subscriber lists.
	rosterTimeout = 2 * time.Second
)

// rosterQuery collects rosters: each relay's list of subscribers to a service.
type rosterQuery struct {
	pending map[*subscriber]bool // relays that have not responded
	results []routing.Subscription
	omitted int           // subscriptions left out because of the result limit
	lost    []string      // relays that disconnected before responding
	done    chan struct{} // closed when pending is empty
}

// Subscriptions returns up to limit subscriptions to a service, including those of relays, with the
// most outdated first.
func (in *Inspector) Subscriptions(ctx context.Context, service string, limit int) routing.Subscriptions {
	limit = min(cmp.Or(max(limit, 0), MaxQueryResults), MaxQueryResults)
	out, a, number := in.startQuery(service, limit)
	if a != nil {
		select {
		case <-a.done:
		case <-time.After(rosterTimeout):
		case <-ctx.Done():
		}
		in.index.mu.Lock()
		out.Subscribers, out.Omitted = append(out.Subscribers, a.results...), out.Omitted+a.omitted
		out.UnreachableRelays = a.lost
		for sub := range a.pending {
			out.UnreachableRelays = append(out.UnreachableRelays, sub.Identity())
		}
		delete(in.queries, number)
		in.index.mu.Unlock()
		slices.Sort(out.UnreachableRelays)
	}
	return mostOutdated(out, limit)
}

// mostOutdated sorts the subscribers in s by lag, and omits those beyond limit.
func mostOutdated(s routing.Subscriptions, limit int) routing.Subscriptions {
	slices.SortFunc(s.Subscribers, func(a, b routing.Subscription) int {
		return cmp.Or(cmp.Compare(b.Behind, a.Behind), cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})
	if over := len(s.Subscribers) - limit; over > 0 {
		s.Subscribers, s.Omitted = s.Subscribers[:limit], s.Omitted+over
	}
	return s
}

// startQuery returns up to limit of this server's subscriptions to a service, and asks relays for
// theirs. The replies arrive in query, which is nil if no relay has subscribers.
func (in *Inspector) startQuery(service string, limit int) (local routing.Subscriptions, query *rosterQuery, queryID uint64) {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	local = in.directSubscriptionsLocked(service, limit)
	t := in.index.topics[service]
	if t == nil {
		return local, nil, 0
	}
	query = &rosterQuery{pending: map[*subscriber]bool{}, done: make(chan struct{})}
	in.lastQueryID++
	for _, h := range slices.Backward(t.subscriptions.items) {
		if sub := h.sub; sub.IsRelay() && h.progress.RelayedCounts().Subscribers+int(h.deniedAtRelay) > 0 {
			query.pending[sub] = true
			sub.rosterRequests = append(sub.rosterRequests, &pb.RosterRequest{RequestId: in.lastQueryID, Service: service, Limit: uint32(limit)})
			sub.wakeSender()
		}
	}
	if len(query.pending) == 0 {
		return local, nil, 0
	}
	in.queries[in.lastQueryID] = query
	return local, query, in.lastQueryID
}

// directSubscriptionsLocked lists the service's subscribers that are not behind a relay.
func (in *Inspector) directSubscriptionsLocked(service string, maxResults int) routing.Subscriptions {
	at := in.clock()
	out := routing.Subscriptions{Service: service}
	t := in.index.topics[service]
	if t != nil {
		if t.newest != nil {
			out.Published = t.newest.Version
		}
		all := in.acks.CountSubscribers(service)
		out.Callers, out.Denied = all.Subscribers, t.deniedCountLocked(service)
		for _, n := range all.NewestFirst() {
			x := routing.VersionCount{Version: in.index.fullVersion(n), Subscribers: all.Versions[n]}
			if t.newest != nil && n.Before(slo.VersionKeyOf(t.newest.Version)) {
				x.Behind = in.acks.Lag(service, n)
			}
			out.Versions = append(out.Versions, x)
		}
	}
	for _, sub := range in.index.subscribers {
		if h := sub.subscriptions[service]; h != nil && !sub.IsRelay() && !sub.isHost() && (!h.denied || in.deniedDurationLocked(sub, t, h) > 0) {
			out.Subscribers = append(out.Subscribers, in.subscriptionStatusLocked(sub, t, h, at))
		}
	}
	out.Subscribers = append(out.Subscribers, in.downstreamLocked(service, at)...)
	return mostOutdated(out, maxResults)
}

func (in *Inspector) subscriptionStatusLocked(sub *subscriber, t *topic, h *subscription, now time.Time) routing.Subscription {
	out := routing.Subscription{
		Role: sub.Role, Name: sub.Name, Library: sub.hello.GetLibrary(), Connected: sub.open, Version: h.progress.Applied(), NackReason: h.nackReason,
		SinceLastSeen: now.Sub(sub.lastSeen), DeniedFor: in.deniedDurationLocked(sub, t, h), Outage: outageFromProto(sub.hello.GetOutage()),
		Session: sub.Session, ExpectedWithin: in.acks.ReconnectTimeLeft(h.topic.name, sub.Session),
	}
	in.setLag(&out, t)
	return out
}

// setLag sets s.Current and s.Behind by comparing s.Version with the newest view of t, which may be nil.
func (in *Inspector) setLag(s *routing.Subscription, t *topic) {
	if t != nil && t.newest != nil {
		if s.Current = t.newest.Version == s.Version; !s.Current {
			s.Behind = in.acks.Lag(t.name, slo.VersionKeyOf(s.Version))
		}
	}
}

// Roster returns a relay's response to a request for its subscriber list.
func (in *Inspector) Roster(request *pb.RosterRequest) *pb.Roster {
	limit := min(cmp.Or(int(request.GetLimit()), MaxQueryResults), MaxQueryResults)
	in.index.mu.Lock()
	all := in.directSubscriptionsLocked(request.GetService(), limit)
	in.index.mu.Unlock()
	out := &pb.Roster{RequestId: request.GetRequestId(), Service: request.GetService(), Omitted: uint32(all.Omitted)}
	for _, r := range all.Subscribers {
		out.Entries = append(out.Entries, &pb.RosterEntry{
			Role: r.Role, Name: r.Name, Library: r.Library, Epoch: r.Version.Epoch, Counter: r.Version.Counter, Connected: r.Connected,
			BehindMs: uint64(r.Behind.Milliseconds()), LastSeenAgeMs: uint64(r.SinceLastSeen.Milliseconds()), NackReason: r.NackReason,
			Session: r.Session, Outage: outageProto(r.Outage), DeniedMs: uint64((r.DeniedFor + time.Millisecond - 1).Milliseconds()),
		})
	}
	return out
}

// handleRosterLocked adds a relay's subscriber list to the query that requested it, if any.
func (in *Inspector) handleRosterLocked(relay *subscriber, m *pb.Roster) {
	a := in.queries[m.GetRequestId()]
	if a == nil || !a.pending[relay] {
		return
	}
	t := in.index.topics[m.GetService()]
	for _, e := range m.GetEntries()[:min(len(m.GetEntries()), MaxQueryResults)] {
		row := routing.Subscription{
			Role: e.GetRole(), Name: e.GetName(), Via: relay.Name, Library: e.GetLibrary(), Connected: e.GetConnected(),
			Behind: durationFromMillis(e.GetBehindMs()), SinceLastSeen: durationFromMillis(e.GetLastSeenAgeMs()), NackReason: e.GetNackReason(),
			DeniedFor: durationFromMillis(e.GetDeniedMs()), Outage: outageFromProto(e.GetOutage()),
			Session: e.GetSession(), ExpectedWithin: in.acks.ReconnectTimeLeft(m.GetService(), e.GetSession()),
		}
		if e.GetCounter() > 0 {
			row.Version = in.index.fullVersion(slo.VersionKey{Epoch: e.GetEpoch(), Counter: e.GetCounter()})
		}
		row.Current = t != nil && t.newest != nil && row.Version == t.newest.Version
		a.results = append(a.results, row)
	}
	a.omitted += int(min(m.GetOmitted(), 1<<24))
	a.stopWaitingLocked(relay)
}

func outageProto(a *routing.OutageReport) *pb.OutageReport {
	if a == nil {
		return nil
	}
	return &pb.OutageReport{DurationMs: uint64(a.Duration.Milliseconds()), Calls: a.Calls, Failed: a.Failed, Unroutable: a.Unroutable}
}

func durationFromMillis(n uint64) time.Duration {
	return time.Duration(min(n, 1<<40)) * time.Millisecond
}

// stopWaitingLocked removes relay from the pending set, and completes the query if none remain.
func (q *rosterQuery) stopWaitingLocked(relay *subscriber) {
	if !q.pending[relay] {
		return
	}
	if delete(q.pending, relay); len(q.pending) == 0 {
		close(q.done)
	}
}

// markRelayLostLocked stops pending queries from waiting for a relay that has disconnected.
func (in *Inspector) markRelayLostLocked(relay *subscriber) {
	for _, a := range in.queries {
		if a.pending[relay] {
			a.lost = append(a.lost, relay.Identity())
			a.stopWaitingLocked(relay)
		}
	}
}
