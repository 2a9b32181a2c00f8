package viewstream

import (
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/view"
)

// topic is one service's views: the newest, and earlier ones that subscribers
// may come back with.
type topic struct {
	// mu guards frames and the versions of barred subscribers while index.mu is held for reading.
	mu sync.Mutex

	name    string
	newest  *view.Service
	digest  viewdiff.Digest // of newest
	at      time.Duration   // when newest was published
	recent  []retained      // the newest is last
	frames  map[frameKey]*frame
	holders holders
	barred  map[*subscriber]struct{} // that hold nothing, by its policy
}

type retained struct {
	view   *view.Service
	digest viewdiff.Digest
	nature viewdiff.ChangeKind // of the way from the one before
}

func (t *topic) publish(v *view.Service, digest viewdiff.Digest, nature viewdiff.ChangeKind, now time.Duration) {
	t.newest, t.digest, t.at = v, digest, now
	t.recent = viewwatch.TrimHistory(append(t.recent, retained{v, digest, nature}),
		func(r retained) *view.Service { return r.view })
	clear(t.frames)
}

// base is the view that a subscriber says it holds; nil where its content is
// not at hand. Who holds the content of the newest needs only the new number.
func (t *topic) base(v view.Version, digest viewdiff.Digest) *view.Service {
	if v.Zero() || v.Against(t.newest.Version) == view.Foreign || v.Against(t.newest.Version) == view.Newer {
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

// frame is the change from a view that is at hand, or from nothing.
func (t *topic) frame(base *view.Service, digest viewdiff.Digest, under view.Epoch) *frame {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := frameKey{}
	if base != nil {
		key = frameKey{base.Version, digest}
	}
	f := t.frames[key]
	if f == nil {
		f = &frame{base: base, to: t.newest, under: under}
		f.nature, f.removed = t.since(base)
		t.frames[key] = f
	}
	return f
}

// since returns the combined kind, and the removals, of the retained versions after base.
func (t *topic) since(base *view.Service) (kind viewdiff.ChangeKind, removed []view.Removal) {
	if base == nil {
		return viewdiff.Adds, nil
	}
	i := len(t.recent)
	for i > 0 && t.recent[i-1].view.Version.Against(base.Version) == view.Newer {
		i--
	}
	for _, r := range t.recent[i:] {
		kind |= r.nature
		removed = append(removed, r.view.Removed...)
	}
	return kind, removed
}
