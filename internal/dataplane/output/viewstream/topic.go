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
	// mu guards updateCache and the acknowledged versions of denied subscribers. It is not needed while
	// the server-wide lock, index.mu, is held for writing.
	mu sync.Mutex

	name          string
	newest        *view.Service
	newestDigest  viewdiff.Digest
	publishedAt   time.Duration // uptime at which newest was set
	recent        []recentView  // the newest is last
	updateCache   map[frameKey]*frame
	subscriptions subscriptionList
	denied        map[*subscriber]struct{} // subscribers that may not call the service
}

// recentView is a recent view, kept so that subscribers that have it can be sent a delta.
type recentView struct {
	view   *view.Service
	digest viewdiff.Digest
	kind   viewdiff.ChangeKind // relative to the previous view
}

func (t *topic) setNewestView(v *view.Service, digest viewdiff.Digest, kind viewdiff.ChangeKind, uptime time.Duration) {
	t.newest, t.newestDigest, t.publishedAt = v, digest, uptime
	t.recent = viewwatch.TrimHistory(append(t.recent, recentView{v, digest, kind}),
		func(r recentView) *view.Service { return r.view })
	clear(t.updateCache)
}

// deltaBase finds the view that a subscriber has, given its version and digest. It returns nil if no
// delta can be computed from that view.
func (t *topic) deltaBase(v view.Version, digest viewdiff.Digest) *view.Service {
	if v.IsZero() || v.Compare(t.newest.Version) == view.Incomparable || v.Compare(t.newest.Version) == view.Newer {
		return nil
	}
	if digest == t.newestDigest { // same content as the newest view, so only the version changes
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

// updateFrom returns the update that turns base into the newest view, and caches it for other
// subscribers. If base is nil, the update holds the full view.
func (t *topic) updateFrom(base *view.Service, baseDigest viewdiff.Digest, epoch view.Epoch) *frame {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := frameKey{}
	if base != nil {
		key = frameKey{base.Version, baseDigest}
	}
	f := t.updateCache[key]
	if f == nil {
		f = &frame{base: base, target: t.newest, epoch: epoch}
		f.kind, f.removed = t.changesSince(base)
		t.updateCache[key] = f
	}
	return f
}

// changesSince returns the kinds of change and the endpoint removals in the recent views after base.
func (t *topic) changesSince(base *view.Service) (kind viewdiff.ChangeKind, removed []view.Removal) {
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
