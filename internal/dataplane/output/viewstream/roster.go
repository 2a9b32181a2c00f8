package viewstream

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/slo"
)

const (
	// MaxRows limits the subscriptions returned by one query.
	MaxRows = 1000
	// rosterTimeout limits the wait for relays to respond.
	rosterTimeout = 2 * time.Second
)

// rosterQuery collects rosters: each relay's list of subscribers to a service.
type rosterQuery struct {
	pending map[*subscriber]bool // relays that have not responded
	rows    []routing.Subscription
	omitted int           // subscriptions beyond the row limit
	lost    []string      // relays that disconnected before responding
	done    chan struct{} // closed when pending is empty
}

// Subscriptions returns up to limit subscriptions to a service, including those of relays, with the
// most outdated first.
func (in *Inspector) Subscriptions(ctx context.Context, service string, limit int) routing.Subscriptions {
	limit = min(cmp.Or(max(limit, 0), MaxRows), MaxRows)
	out, a, number := in.queryRelays(service, limit)
	if a != nil {
		select {
		case <-a.done:
		case <-time.After(rosterTimeout):
		case <-ctx.Done():
		}
		in.index.mu.Lock()
		out.Rows, out.Omitted = append(out.Rows, a.rows...), out.Omitted+a.omitted
		out.UnreachableRelays = a.lost
		for sub := range a.pending {
			out.UnreachableRelays = append(out.UnreachableRelays, sub.Identity())
		}
		delete(in.queries, number)
		in.index.mu.Unlock()
		slices.Sort(out.UnreachableRelays)
	}
	slices.SortFunc(out.Rows, compareByLag)
	if over := len(out.Rows) - limit; over > 0 {
		out.Rows, out.Omitted = out.Rows[:limit], out.Omitted+over
	}
	return out
}

// queryRelays returns up to limit local subscriptions to a service, and asks relays for theirs. It
// also returns the pending query (nil if no relay has subscribers) and its ID.
func (in *Inspector) queryRelays(service string, limit int) (out routing.Subscriptions, query *rosterQuery, queryID uint64) {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	out = in.subscriptionsLocked(service, limit)
	t := in.index.topics[service]
	if t == nil {
		return out, nil, 0
	}
	query = &rosterQuery{pending: map[*subscriber]bool{}, done: make(chan struct{})}
	in.lastQueryID++
	for h := range t.subscriptions.all() {
		if sub := h.sub; sub.IsRelay() && h.progress.Relayed().Subscribers+int(h.deniedAtRelay) > 0 {
			query.pending[sub] = true
			sub.rosterRequests = append(sub.rosterRequests, &pb.RosterRequest{RequestId: in.lastQueryID, Service: service, Limit: uint32(limit)})
			sub.wakeSender()
		}
	}
	if len(query.pending) == 0 {
		return out, nil, 0
	}
	in.queries[in.lastQueryID] = query
	return out, query, in.lastQueryID
}

func (in *Inspector) subscriptionsLocked(service string, limit int) routing.Subscriptions {
	at := in.clock()
	out := routing.Subscriptions{Service: service}
	t := in.index.topics[service]
	if t != nil {
		if t.newest != nil {
			out.Published = t.newest.Version
		}
		all := in.acks.Tally(service)
		out.Callers, out.Denied = all.Subscribers, t.deniedCountLocked(service)
		for _, n := range all.NewestFirst() {
			x := routing.VersionCount{Version: in.index.fullVersion(n), Subscribers: all.Versions[n]}
			if t.newest != nil && n.Before(slo.NumberOf(t.newest.Version)) {
				x.Behind = in.acks.Lag(service, n)
			}
			out.Versions = append(out.Versions, x)
		}
	}
	for _, sub := range in.index.subscribers {
		if h := sub.subscriptions[service]; h != nil && !sub.IsRelay() && (!h.denied || in.deniedForLocked(sub, t, h) > 0) {
			out.Rows = append(out.Rows, in.rowLocked(sub, t, h, at))
		}
	}
	slices.SortFunc(out.Rows, compareByLag)
	if over := len(out.Rows) - limit; over > 0 {
		out.Rows, out.Omitted = out.Rows[:limit], over
	}
	return out
}

// rowLocked describes one subscription for status output, as of the given time.
func (in *Inspector) rowLocked(sub *subscriber, t *topic, h *subscription, at time.Time) routing.Subscription {
	out := routing.Subscription{
		Role: sub.Role, Name: sub.Name, Library: sub.hello.GetLibrary(), Connected: sub.open, Version: h.progress.Applied(), NackReason: h.nackReason,
		SinceLastSeen: at.Sub(sub.lastSeen), DeniedFor: in.deniedForLocked(sub, t, h), Outage: outageFromProto(sub.hello.GetOutage()),
		Session: sub.Session, ExpectedWithin: in.acks.ExpectedWithin(h.topic.name, sub.Session),
	}
	if t != nil && t.newest != nil {
		if out.Current = t.newest.Version == h.progress.Applied(); !out.Current {
			out.Behind = in.acks.Lag(t.name, slo.NumberOf(h.progress.Applied()))
		}
	}
	return out
}

// compareByLag orders subscriptions by descending lag, then by role and name.
func compareByLag(a, b routing.Subscription) int {
	return cmp.Or(cmp.Compare(b.Behind, a.Behind), cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
}

// Roster returns a relay's response to a request for its subscriber list.
func (in *Inspector) Roster(request *pb.RosterRequest) *pb.Roster {
	limit := min(cmp.Or(int(request.GetLimit()), MaxRows), MaxRows)
	in.index.mu.Lock()
	all := in.subscriptionsLocked(request.GetService(), limit)
	in.index.mu.Unlock()
	out := &pb.Roster{RequestId: request.GetRequestId(), Service: request.GetService(), Omitted: uint32(all.Omitted)}
	for _, r := range all.Rows {
		out.Entries = append(out.Entries, &pb.RosterEntry{
			Role: r.Role, Name: r.Name, Library: r.Library, Epoch: r.Version.Epoch, Counter: r.Version.Counter, Connected: r.Connected,
			BehindMs: uint64(r.Behind.Milliseconds()), LastSeenAgeMs: uint64(r.SinceLastSeen.Milliseconds()), NackReason: r.NackReason,
			Session: r.Session, Outage: outageProto(r.Outage), DeniedMs: uint64((r.DeniedFor + time.Millisecond - 1).Milliseconds()),
		})
	}
	return out
}

// handleRosterLocked adds a relay's subscriber list to the query that requested it, if any.
func (in *Inspector) handleRosterLocked(sub *subscriber, m *pb.Roster) {
	a := in.queries[m.GetRequestId()]
	if a == nil || !a.pending[sub] {
		return
	}
	t := in.index.topics[m.GetService()]
	for _, e := range m.GetEntries()[:min(len(m.GetEntries()), MaxRows)] {
		row := routing.Subscription{
			Role: e.GetRole(), Name: e.GetName(), Via: sub.Name, Library: e.GetLibrary(), Connected: e.GetConnected(),
			Behind: durationFromMillis(e.GetBehindMs()), SinceLastSeen: durationFromMillis(e.GetLastSeenAgeMs()), NackReason: e.GetNackReason(),
			DeniedFor: durationFromMillis(e.GetDeniedMs()), Outage: outageFromProto(e.GetOutage()),
			Session: e.GetSession(), ExpectedWithin: in.acks.ExpectedWithin(m.GetService(), e.GetSession()),
		}
		if e.GetCounter() > 0 {
			row.Version = in.index.fullVersion(slo.Number{Epoch: e.GetEpoch(), Counter: e.GetCounter()})
		}
		row.Current = t != nil && t.newest != nil && row.Version == t.newest.Version
		a.rows = append(a.rows, row)
	}
	a.omitted += int(min(m.GetOmitted(), 1<<24))
	a.answeredLocked(sub)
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

// answeredLocked stops waiting for relay sub, and completes the query if it was the last.
func (q *rosterQuery) answeredLocked(sub *subscriber) {
	if !q.pending[sub] {
		return
	}
	if delete(q.pending, sub); len(q.pending) == 0 {
		close(q.done)
	}
}

// abandonQueriesLocked marks disconnected relay sub as lost in pending subscriber-list queries.
func (in *Inspector) abandonQueriesLocked(sub *subscriber) {
	for _, a := range in.queries {
		if a.pending[sub] {
			a.lost = append(a.lost, sub.Identity())
			a.answeredLocked(sub)
		}
	}
}
