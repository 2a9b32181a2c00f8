package viewstream

import (
	"cmp"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/view"
)

// Inspector answers queries about streams and subscriptions, asking relays where necessary.
type Inspector struct {
	index *index
	acks  *acks.Tracker
	clock func() time.Time

	// Guarded by index.mu.
	asks  map[uint64]*ask // unanswered roster requests, by number
	asked uint64
}

// Subscribers are those that are connected, and those that were within an
// hour, by role and name.
func (in *Inspector) Subscribers() []routing.Subscriber {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	now := in.clock()
	out := make([]routing.Subscriber, 0, len(in.index.subscribers))
	for _, sub := range in.index.subscribers {
		x := routing.Subscriber{
			Role: sub.Role, Name: sub.Name, Session: sub.hello.GetSession(), Library: sub.hello.GetLibrary(),
			Connected: sub.open, Silent: now.Sub(sub.heard), Views: len(sub.holds),
		}
		x.Away = awayOf(sub.hello.GetAway())
		for name, h := range sub.holds {
			if h.barred {
				x.Views--
				continue
			}
			if t := in.index.topics[name]; t != nil && t.newest != nil && h.progress.Applied() != t.newest.Version {
				x.Behind++
			}
		}
		out = append(out, x)
	}
	slices.SortFunc(out, func(a, b routing.Subscriber) int {
		return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})
	return out
}

func awayOf(a *pb.AwayReport) *routing.Away {
	if a == nil {
		return nil
	}
	return &routing.Away{For: millis(a.GetAwayMs()), Calls: a.GetCalls(), Failed: a.GetFailed(), Unroutable: a.GetUnroutable()}
}

// Published is the version of a service's newest view; zero is none.
func (in *Inspector) Published(of string) view.Version {
	if v, _ := in.Newest(of); v != nil {
		return v.Version
	}
	return view.Version{}
}

// Newest is a service's newest view, and since when it is; nil is none. It is
// not to be changed.
func (in *Inspector) Newest(of string) (v *view.Service, age time.Duration) {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	if t := in.index.topics[of]; t != nil && t.newest != nil {
		return t.newest, in.acks.Now() - t.at
	}
	return nil, 0
}

// Holders of a service's view, by role and name.
func (in *Inspector) Holders(of string) []routing.ViewHolder {
	in.index.mu.Lock()
	defer in.index.mu.Unlock()
	t := in.index.topics[of]
	var out []routing.ViewHolder
	for _, sub := range in.index.subscribers {
		h := sub.holds[of]
		if h == nil || h.barred && in.refusedLocked(sub, t, h) == 0 {
			continue
		}
		out = append(out, routing.ViewHolder{
			Refused: in.refusedLocked(sub, t, h),
			Role:    sub.Role, Name: sub.Name, Connected: sub.open, Version: h.progress.Applied(), Objection: h.objection,
			Current: t != nil && t.newest != nil && t.newest.Version == h.progress.Applied(),
		})
	}
	slices.SortFunc(out, func(a, b routing.ViewHolder) int {
		return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})
	return out
}

// refusedLocked is for how long a subscriber has been refused that may pick by
// what it held before; zero is one that is not, or holds nothing. One that left is
// asked for by the policy of now.
func (in *Inspector) refusedLocked(sub *subscriber, t *topic, h *holding) time.Duration {
	if !h.barred || h.progress.Applied().Zero() || !sub.open && (t == nil || t.newest == nil || authz.Check(sub.caller(), t.newest.Name, t.newest.Callers) == nil) {
		return 0
	}
	return max(in.acks.Now()-h.since, 1)
}

// Refused are how many callers the policy of a service refuses that may pick by
// the view that they held before, here and at relays.
func (in *Inspector) Refused(of string) int {
	in.index.mu.RLock()
	defer in.index.mu.RUnlock()
	if t := in.index.topics[of]; t != nil {
		return t.refusedLocked(of)
	}
	return 0
}
