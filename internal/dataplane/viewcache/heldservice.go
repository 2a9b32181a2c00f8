// Package viewcache holds a client's last-known-good view of a service and applies updates to it,
// subject to epoch fencing and the shrink cap.
package viewcache

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/fence"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// HeldService is what a client holds of one service's view: what it was told,
// and what it picks by. It is immutable; the nil HeldService holds nothing.
//
// What is told is picked by at once, but for what would leave the client with
// too little, and was not explained:
//
//   - An empty set empties nothing unless it says that the service is deleted
//     or has no instances by intent.
//   - Health removals (endpoints listed with weight 0) within ten minutes cannot take the
//     service below the view's [GuardFloor]. An endpoint that is no longer listed was removed by
//     its source or by plan: it leaves at once and does not count towards the floor. The
//     same applies to an endpoint removed by an override.
//   - Under another incarnation nothing is explained by its absence.
//   - What another region says is not taken: its callers are others.
type HeldService struct {
	told, serving *view.Service
	left          map[string]time.Duration // :: endpoint → when health took it out of rotation
	tops          []view.Version           // the highest taken of each incarnation, the one heard last is last
	objection     string
	// inherited holds the IDs of endpoints from an earlier incarnation that the current one has
	// never listed. Their absence is not a removal.
	inherited map[string]bool
}

// takenWindow is for how long what health took counts.
const takenWindow = 10 * time.Minute

// Told is the view as the plane sent it; nil is none.
func (h *HeldService) Told() *view.Service {
	if h == nil {
		return nil
	}
	return h.told
}

// Serving is the view to pick by, under the version of Told; nil is none.
func (h *HeldService) Serving() *view.Service {
	if h == nil {
		return nil
	}
	return h.serving
}

// Objection says why Serving is not what was told; empty where it is.
func (h *HeldService) Objection() string {
	if h == nil {
		return ""
	}
	return h.objection
}

// Take makes what is held after c, which came under an epoch that was heeded.
// Now is of any monotonic clock. On an error h stands: one that wraps ErrBase
// or ErrDigest is answered by asking for the whole view, any other by leaving
// the sender.
func (h *HeldService) Take(c viewdiff.Change, now time.Duration) (*HeldService, error) {
	if c.Service == "" || c.To.Incarnation == "" || c.To.Incarnation != c.Epoch.Incarnation || c.To.Epoch != c.Epoch.Number {
		return h, fmt.Errorf("cannot take the view %s of %q under the epoch %s: %w", c.To, c.Service, c.Epoch, viewdiff.ErrMalformed)
	}
	if told := h.Told(); told != nil && told.Version.Region != "" && c.To.Region != told.Version.Region {
		return h, fmt.Errorf("cannot take the view %s of %s: %w (%s)", c.To, c.Service, fence.ErrOtherRegion, told.Version.Region)
	}
	if top, known := h.top(c.To.Incarnation); known && c.To.Against(top) == view.Older {
		return h, fmt.Errorf("cannot take the view %s of %s: %w (%s)", c.To, c.Service, fence.ErrOlderVersion, top)
	}
	if !c.Full() && c.To.Against(c.Base) == view.Foreign {
		return h, fmt.Errorf("cannot take the view %s of %s from %s: %w", c.To, c.Service, c.Base, viewdiff.ErrBase)
	}
	told, err := viewdiff.Apply(h.Told(), c)
	if err != nil {
		return h, err
	}
	next := &HeldService{told: told, tops: h.topped(c.To)}
	next.guard(h, now)
	return next, nil
}

// guard works out what to pick by, after before.
func (h *HeldService) guard(before *HeldService, now time.Duration) {
	h.serving = h.told
	was := before.Serving()
	if was == nil || h.told.Deleted || h.told.Empty {
		return
	}
	h.inherit(before)
	if len(h.told.Endpoints) == 0 && was.InRotation() > 0 {
		h.left = before.left
		h.keep(slices.DeleteFunc(slices.Clone(was.Endpoints), func(e view.Endpoint) bool { return !e.In() }))
		h.objection = "it names no instance, and does not say that there are none: those before stay"
		return
	}
	taken := h.taken(before, now)
	in := h.told.InRotation()
	var kept []view.Endpoint
	for _, e := range taken {
		floor := h.told.GuardFloor
		if h.inherited[e.ID] { // not a health removal, so the policy does not apply
			floor = view.DefaultFraction
		}
		if in+len(kept) < floor.Of(in+len(h.left)) {
			kept = append(kept, e)
		}
	}
	if len(kept) > 0 {
		h.objection = fmt.Sprintf("health would leave %d in rotation, and take %d within ten minutes: %d of these stay", in, len(h.left), len(kept))
		h.keep(kept)
		for _, e := range kept {
			delete(h.left, e.ID)
		}
	}
}

// inherit computes h.inherited from the previous state.
func (h *HeldService) inherit(before *HeldService) {
	foreign := before.told.Version.Against(h.told.Version) == view.Foreign
	if !foreign && len(before.inherited) == 0 {
		return
	}
	h.inherited = map[string]bool{}
	add := func(id string) {
		if _, listed := h.told.Endpoint(id); !listed && (foreign || before.inherited[id]) {
			h.inherited[id] = true
		}
	}
	for _, e := range before.serving.Endpoints {
		add(e.ID)
	}
	for id := range before.left {
		add(id)
	}
}

// taken are the endpoints that were in rotation and are not, without that
// being explained; those of the last ten minutes are noted.
func (h *HeldService) taken(before *HeldService, now time.Duration) (taken []view.Endpoint) {
	h.left = map[string]time.Duration{}
	explained := func(id string) bool {
		// A listed endpoint with a missing or unrecognized reason counts as a health removal.
		e, listed := h.told.Endpoint(id)
		return e.RemovalReason == view.RemovedByOverride || !listed && !h.inherited[id]
	}
	for id, at := range before.left {
		if t, _ := h.told.Endpoint(id); !t.In() && !explained(id) && now-at <= takenWindow {
			h.left[id] = at
		}
	}
	for was, is := range viewdiff.Differing(before.serving.Endpoints, h.told.Endpoints) {
		if was != nil && was.In() && (is == nil || !is.In()) && !explained(was.ID) {
			taken = append(taken, *was)
			h.left[was.ID] = now
		}
	}
	return taken
}

// keep leaves endpoints in rotation though they were not told to be.
func (h *HeldService) keep(kept []view.Endpoint) {
	serving := *h.told
	serving.Endpoints = viewdiff.Merge(h.told.Endpoints, kept, nil)
	viewdiff.Seal(&serving, h.told)
	h.serving = &serving
}

func (h *HeldService) top(incarnation string) (view.Version, bool) {
	if h == nil {
		return view.Version{}, false
	}
	i := slices.IndexFunc(h.tops, func(v view.Version) bool { return v.Incarnation == incarnation })
	if i < 0 {
		return view.Version{}, false
	}
	return h.tops[i], true
}

func (h *HeldService) topped(v view.Version) (out []view.Version) {
	if h != nil {
		out = slices.DeleteFunc(slices.Clone(h.tops), func(t view.Version) bool { return t.Incarnation == v.Incarnation })
	}
	out = append(out, v)
	return out[max(0, len(out)-fence.MaxMarks):]
}

// ServiceSnapshot is what a client writes to its disk of one service's view.
type ServiceSnapshot struct {
	Told view.Service `json:"told"`
	// Kept endpoints are in rotation though they were told to be out.
	Kept []view.Endpoint `json:"kept,omitempty"`
	// Left are those that health took out of rotation of late, sorted.
	Left      []string       `json:"left,omitempty"`
	Objection string         `json:"objection,omitempty"`
	Tops      []view.Version `json:"tops"`
	// Inherited lists the endpoints known only from an earlier incarnation, sorted.
	Inherited []string `json:"inherited,omitempty"`
}

// Snapshot makes what RestoreService reads; h is not nil.
func (h *HeldService) Snapshot() ServiceSnapshot {
	s := ServiceSnapshot{Told: *h.told, Left: slices.Sorted(maps.Keys(h.left)), Objection: h.objection, Tops: h.tops}
	s.Inherited = slices.Sorted(maps.Keys(h.inherited))
	for _, e := range h.serving.Endpoints {
		if t, told := h.told.Endpoint(e.ID); !told || t != e {
			s.Kept = append(s.Kept, e)
		}
	}
	return s
}

// RestoreService makes what was held when s was written. Who restarts forgets
// nothing that health took: it counts as if it had been taken now, since no
// clock says how long ago it was.
func RestoreService(s ServiceSnapshot, now time.Duration) *HeldService {
	h := &HeldService{told: &s.Told, serving: &s.Told, left: make(map[string]time.Duration, len(s.Left)), objection: s.Objection, tops: s.Tops}
	for _, id := range s.Left {
		h.left[id] = now
	}
	h.inherited = make(map[string]bool, len(s.Inherited))
	for _, id := range s.Inherited {
		h.inherited[id] = true
	}
	if len(s.Kept) > 0 {
		h.keep(s.Kept)
	}
	return h
}
