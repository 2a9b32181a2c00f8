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
	// MostRows of one answer about who holds a view.
	MostRows = 1000
	// rosterWait bounds how long relays are waited for.
	rosterWait = 2 * time.Second
)

// ask waits for the rosters of relays.
type ask struct {
	from map[*subscriber]bool // who has not answered
	rows []routing.ViewHolder
	more int
	lost []string      // who left instead
	done chan struct{} // closed when nobody is left
}

// Holding says who holds a service's view, and at which version: those here
// and, by their relays' word, those there.
func (in *Inspector) Holding(ctx context.Context, of string, most int) routing.Holding {
	most = min(cmp.Or(max(most, 0), MostRows), MostRows)
	out, a, number := in.askRelays(of, most)
	if a != nil {
		timer := time.NewTimer(rosterWait)
		defer timer.Stop()
		select { // all have answered, or have had their time
		case <-a.done:
		case <-timer.C:
		case <-ctx.Done():
		}
		in.index.mu.Lock()
		out.Rows, out.More = append(out.Rows, a.rows...), out.More+a.more
		out.Unheard = a.lost
		for sub := range a.from {
			out.Unheard = append(out.Unheard, sub.Identity())
		}
		delete(in.asks, number)
		in.index.mu.Unlock()
		slices.Sort(out.Unheard)
	}
	slices.SortFunc(out.Rows, behindFirst)
	if over := len(out.Rows) - most; over > 0 {
		out.Rows, out.More = out.Rows[:most], out.More+over
	}
	return out
}

// askRelays is what is known here; ask is nil where no relay is to be asked.
func (in *Inspector) askRelays(of string, most int) (out routing.Holding, a *ask, number uint64) {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	out = in.holdingLocked(of, most)
	t := in.index.topics[of]
	if t == nil {
		return out, nil, 0
	}
	a = &ask{from: map[*subscriber]bool{}, done: make(chan struct{})}
	in.asked++
	for h := range t.holders.all() {
		if sub := h.sub; sub.IsRelay() && h.progress.Relayed().Subscribers+int(h.refusedAtRelay) > 0 {
			a.from[sub] = true
			sub.asks = append(sub.asks, &pb.RosterWanted{Ask: in.asked, Service: of, Most: uint32(most)})
			sub.stir()
		}
	}
	if len(a.from) == 0 {
		return out, nil, 0
	}
	in.asks[in.asked] = a
	return out, a, in.asked
}

func (in *Inspector) holdingLocked(of string, most int) routing.Holding {
	at := in.clock()
	out := routing.Holding{Service: of}
	t := in.index.topics[of]
	if t != nil {
		if t.newest != nil {
			out.Published = t.newest.Version
		}
		all := in.acks.Tally(of)
		out.Callers, out.Refused = all.Subscribers, t.refusedLocked(of)
		for _, n := range all.NewestFirst() {
			x := routing.VersionHeld{Version: in.index.version(n), Holders: all.Versions[n]}
			if t.newest != nil && n.Before(slo.NumberOf(t.newest.Version)) {
				x.Behind = in.acks.Behind(of, n)
			}
			out.Versions = append(out.Versions, x)
		}
	}
	for _, sub := range in.index.subscribers {
		if h := sub.holds[of]; h != nil && !sub.IsRelay() && (!h.barred || in.refusedLocked(sub, t, h) > 0) {
			out.Rows = append(out.Rows, in.rowLocked(sub, t, h, at))
		}
	}
	slices.SortFunc(out.Rows, behindFirst)
	if over := len(out.Rows) - most; over > 0 {
		out.Rows, out.More = out.Rows[:most], over
	}
	return out
}

func (in *Inspector) rowLocked(sub *subscriber, t *topic, h *holding, at time.Time) routing.ViewHolder {
	out := routing.ViewHolder{
		Role: sub.Role, Name: sub.Name, Library: sub.hello.GetLibrary(), Connected: sub.open, Version: h.progress.Applied(), Objection: h.objection,
		Silent: at.Sub(sub.heard), Refused: in.refusedLocked(sub, t, h), Away: awayOf(sub.hello.GetAway()),
		Session: sub.Session, Awaited: in.acks.Awaited(h.topic.name, sub.Session),
	}
	if t != nil && t.newest != nil {
		if out.Current = t.newest.Version == h.progress.Applied(); !out.Current {
			out.Behind = in.acks.Behind(t.name, slo.NumberOf(h.progress.Applied()))
		}
	}
	return out
}

// behindFirst are who is behind, the longest first, then all others by name.
func behindFirst(a, b routing.ViewHolder) int {
	return cmp.Or(cmp.Compare(b.Behind, a.Behind), cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
}

// Roster is what a relay answers when it is asked who its subscribers are.
func (in *Inspector) Roster(wanted *pb.RosterWanted) *pb.Roster {
	most := min(cmp.Or(int(wanted.GetMost()), MostRows), MostRows)
	in.index.mu.Lock()
	all := in.holdingLocked(wanted.GetService(), most)
	in.index.mu.Unlock()
	out := &pb.Roster{Ask: wanted.GetAsk(), Service: wanted.GetService(), More: uint32(all.More)}
	for _, r := range all.Rows {
		out.Entries = append(out.Entries, &pb.RosterEntry{
			Role: r.Role, Name: r.Name, Library: r.Library, Epoch: r.Version.Epoch, Counter: r.Version.Counter, Connected: r.Connected,
			BehindMs: uint64(r.Behind.Milliseconds()), SilentMs: uint64(r.Silent.Milliseconds()), Objection: r.Objection,
			Session: r.Session, Away: awayProto(r.Away), RefusedMs: uint64((r.Refused + time.Millisecond - 1).Milliseconds()),
		})
	}
	return out
}

// rosterLocked takes a relay's answer. One that nobody asked for is passed over.
func (in *Inspector) rosterLocked(sub *subscriber, m *pb.Roster) {
	a := in.asks[m.GetAsk()]
	if a == nil || !a.from[sub] {
		return
	}
	t := in.index.topics[m.GetService()]
	for _, e := range m.GetEntries()[:min(len(m.GetEntries()), MostRows)] {
		row := routing.ViewHolder{
			Role: e.GetRole(), Name: e.GetName(), Via: sub.Name, Library: e.GetLibrary(), Connected: e.GetConnected(),
			Behind: millis(e.GetBehindMs()), Silent: millis(e.GetSilentMs()), Objection: e.GetObjection(),
			Refused: millis(e.GetRefusedMs()), Away: awayOf(e.GetAway()),
			Session: e.GetSession(), Awaited: in.acks.Awaited(m.GetService(), e.GetSession()),
		}
		if e.GetCounter() > 0 {
			row.Version = in.index.version(slo.Number{Epoch: e.GetEpoch(), Counter: e.GetCounter()})
		}
		row.Current = t != nil && t.newest != nil && row.Version == t.newest.Version
		a.rows = append(a.rows, row)
	}
	a.more += int(min(m.GetMore(), 1<<24))
	a.answeredLocked(sub)
}

func awayProto(a *routing.Away) *pb.AwayReport {
	if a == nil {
		return nil
	}
	return &pb.AwayReport{AwayMs: uint64(a.For.Milliseconds()), Calls: a.Calls, Failed: a.Failed, Unroutable: a.Unroutable}
}

func millis(n uint64) time.Duration { return time.Duration(min(n, 1<<40)) * time.Millisecond }

func (a *ask) answeredLocked(sub *subscriber) {
	if !a.from[sub] {
		return
	}
	if delete(a.from, sub); len(a.from) == 0 {
		close(a.done)
	}
}

// unaskLocked waits no longer for who has left.
func (in *Inspector) unaskLocked(sub *subscriber) {
	for _, a := range in.asks {
		if a.from[sub] {
			a.lost = append(a.lost, sub.Identity())
			a.answeredLocked(sub)
		}
	}
}
