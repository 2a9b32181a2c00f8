package viewstream

import (
	"iter"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// topic holds a service's subscriptions, its newest view, and recent views that serve as delta bases.
type topic struct {
	// mu guards frames and the versions of denied subscribers while index.mu is held for reading.
	mu sync.Mutex

	name          string
	newest        *view.Service
	digest        viewdiff.Digest // of newest
	publishedAt   time.Duration
	recent        []recentView // the newest is last
	frames        map[frameKey]*frame
	subscriptions subscriptionList
	denied        map[*subscriber]struct{} // denied by the caller policy
}

// recentView is a recent view, kept so that subscribers that have it can be sent a delta.
type recentView struct {
	view   *view.Service
	digest viewdiff.Digest
	kind   viewdiff.ChangeKind // relative to the previous view
}

func (t *topic) publish(v *view.Service, digest viewdiff.Digest, kind viewdiff.ChangeKind, now time.Duration) {
	t.newest, t.digest, t.publishedAt = v, digest, now
	t.recent = viewwatch.TrimHistory(append(t.recent, recentView{v, digest, kind}),
		func(r recentView) *view.Service { return r.view })
	clear(t.frames)
}

// base returns the recent view with version v and digest, to compute a subscriber's delta from, or
// nil if none is kept. If digest matches the newest view, it returns that view relabeled as v.
func (t *topic) base(v view.Version, digest viewdiff.Digest) *view.Service {
	if v.IsZero() || v.Compare(t.newest.Version) == view.Incomparable || v.Compare(t.newest.Version) == view.Newer {
		return nil
	}
	if digest == t.digest {
		same := *t.newest
		same.Version = v
		return &same
	}
	for _, r := range t.recent {
		if r.view.Version == v && r.digest == digest {
			return r.view
		}
	}
	return nil
}

// frame returns the cached update from base, which has digest, to the newest view. A nil base gives
// the full view. epoch is the leader term announced to the subscribers.
func (t *topic) frame(base *view.Service, digest viewdiff.Digest, epoch view.Epoch) *frame {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := frameKey{}
	if base != nil {
		key = frameKey{base.Version, digest}
	}
	f := t.frames[key]
	if f == nil {
		f = &frame{base: base, to: t.newest, epoch: epoch}
		f.kind, f.removed = t.since(base)
		t.frames[key] = f
	}
	return f
}

// since returns the kinds of change and the endpoint removals in the recent views after base.
func (t *topic) since(base *view.Service) (kind viewdiff.ChangeKind, removed []view.Removal) {
	if base == nil {
		return viewdiff.Adds, nil
	}
	i := len(t.recent)
	for i > 0 && t.recent[i-1].view.Version.Compare(base.Version) == view.Newer {
		i--
	}
	for _, r := range t.recent[i:] {
		kind |= r.kind
		removed = append(removed, r.view.Removed...)
	}
	return kind, removed
}

// subscriptionList is an intrusive list of a service's subscriptions in arrival order. Streams that
// share a connection tend to be adjacent, so their writes coalesce.
type subscriptionList struct {
	first, last *subscription
	count       int
}

func (l *subscriptionList) add(h *subscription) {
	if h.listed {
		return
	}
	if h.listed, h.prev = true, l.last; l.last == nil {
		l.first = h
	} else {
		l.last.next = h
	}
	l.last = h
	l.count++
}

func (l *subscriptionList) remove(h *subscription) {
	if !h.listed {
		return
	}
	if h.prev == nil {
		l.first = h.next
	} else {
		h.prev.next = h.next
	}
	if h.next == nil {
		l.last = h.prev
	} else {
		h.next.prev = h.prev
	}
	h.prev, h.next, h.listed = nil, nil, false
	l.count--
}

// all iterates over the list. The current element may be removed during iteration.
func (l *subscriptionList) all() iter.Seq[*subscription] {
	return func(yield func(*subscription) bool) {
		for h := l.first; h != nil; {
			next := h.next
			if !yield(h) {
				return
			}
			h = next
		}
	}
}
