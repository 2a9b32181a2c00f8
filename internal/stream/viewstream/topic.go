package viewstream

import (
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// topic holds a service's subscriptions, its newest view, and the history from which deltas are built.
type topic struct {
	name          string
	subscriptions subscriptionList
	denied        map[*subscriber]struct{} // subscribers that may not call the service

	// mu guards the following fields and the acknowledged versions of denied subscribers. It is not needed
	// while the server-wide lock, index.mu, is held for writing.
	mu          sync.Mutex
	newest      *view.Service
	publishedAt time.Duration // uptime at which newest was set
	history     viewdiff.History
	updateCache map[frameKey]*frame
}

func (t *topic) setNewestView(v *view.Service, kind viewdiff.ChangeKind, uptime time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.newest, t.publishedAt = v, uptime
	t.history.Add(v, kind)
	clear(t.updateCache)
}

// newestView returns the newest view or nil, for callers that hold index.mu only for reading.
func (t *topic) newestView() *view.Service {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.newest
}

// advance returns the update that brings a subscription to the newest view, and records it as sent. It
// returns nil if there is nothing to send. Subscribers that have the same view share the update.
func (t *topic) advance(h *subscription, epoch view.Epoch) *frame {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.newest == nil || h.version == t.newest.Version && h.digest == t.history.Digest() {
		return nil
	}
	if h.version.Compare(t.newest.Version) == view.Newer {
		return nil // the subscriber would reject an older view
	}
	key := frameKey{h.version, h.digest}
	f := t.updateCache[key]
	if f == nil {
		f = t.newFrameLocked(key, h.sent, epoch)
	}
	h.sent, h.version, h.digest = t.newest, t.newest.Version, t.history.Digest()
	return f
}

// newFrameLocked returns and caches the update from the view that key identifies. sent is that view, or
// nil if this server did not send it.
func (t *topic) newFrameLocked(key frameKey, sent *view.Service, epoch view.Epoch) *frame {
	base, target, ok := t.history.Excerpts(key.base, key.digest)
	if !ok {
		base, target = sent, t.newest
	}
	f := &frame{base: base, target: target, epoch: epoch, kind: viewdiff.Adds, awaited: true}
	if base != nil {
		f.kind, f.removed = t.history.Since(key.base)
		f.awaited = f.kind&viewdiff.Removes != 0 || !viewdiff.EqualAttributes(&base.Attributes, &target.Attributes)
	} else if key = (frameKey{}); t.updateCache[key] != nil {
		return t.updateCache[key]
	}
	if len(t.updateCache) < maxCachedUpdates || key == (frameKey{}) {
		t.updateCache[key] = f
	}
	return f
}

// maxCachedUpdates limits a topic's cache, because subscribers can claim to have any version.
const maxCachedUpdates = 256

// subscriptionList holds a service's subscriptions in no particular order. A loop that runs backward
// may remove its current element.
type subscriptionList struct {
	items          []*subscription
	deniedAtRelays int // the sum of the items' deniedAtRelay
}

func (l *subscriptionList) len() int { return len(l.items) }

func (l *subscriptionList) add(h *subscription) {
	if !h.listed {
		h.listed, h.position, l.items = true, int32(len(l.items)), append(l.items, h)
		l.deniedAtRelays += int(h.deniedAtRelay)
	}
}

func (l *subscriptionList) remove(h *subscription) {
	if !h.listed {
		return
	}
	last := len(l.items) - 1
	moved := l.items[last]
	l.items[h.position], moved.position = moved, h.position
	l.items, h.listed = slices.Delete(l.items, last, last+1), false
	l.deniedAtRelays -= int(h.deniedAtRelay)
}

// setDeniedAtRelay records how many clients of the relay that holds h may not call the service.
func (l *subscriptionList) setDeniedAtRelay(h *subscription, n int32) {
	if h.listed {
		l.deniedAtRelays += int(n - h.deniedAtRelay)
	}
	h.deniedAtRelay = n
}
