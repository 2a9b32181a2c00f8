package acks

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/model/slo"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// rotationLog records when endpoints left a service's rotation, oldest first. It computes the same
// result as routing.FirstViewWithout, but does not retain the views.
type rotationLog []rotationEntry

// rotationEntry describes one published view.
type rotationEntry struct {
	version slo.VersionKey
	at      time.Duration
	left    []string // sorted IDs of the endpoints that were in rotation until this view
}

// add records that v replaced previous, which may be nil.
func (l *rotationLog) add(previous, v *view.Service, uptime time.Duration) {
	e := rotationEntry{version: slo.VersionKeyOf(v.Version), at: uptime}
	if previous != nil {
		for before, after := range viewdiff.ChangedEndpoints(previous.Endpoints, v.Endpoints) {
			if before != nil && before.InRotation() && (after == nil || !after.InRotation()) {
				e.left = append(e.left, before.ID)
			}
		}
	}
	if len(*l) == viewdiff.MaxHistoryViews {
		*l = slices.Delete(*l, 0, 1)
	}
	*l = append(*l, e)
}

// firstWithout returns the view that ended traffic to instances, or the oldest view in the log if that
// was earlier. ok is false if newest, the last view added, still routes to any of them.
func (l rotationLog) firstWithout(newest *view.Service, instances []string) (first rotationEntry, ok bool) {
	for _, id := range instances {
		if e, _ := newest.Endpoint(id); e.InRotation() {
			return first, false
		}
	}
	for _, e := range slices.Backward(l) {
		for _, id := range instances {
			if _, left := slices.BinarySearch(e.left, id); left {
				return e, true
			}
		}
	}
	return l[0], true
}
