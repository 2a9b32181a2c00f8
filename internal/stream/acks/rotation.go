package acks

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// rotationLog records when endpoints left a service's rotation, oldest first.
//
// An ejected endpoint may still be in cached DNS answers, but subscribers wait for those to expire only
// when an endpoint is removed from the view. So an ejected endpoint counts as in use for
// routing.AckGracePeriod, and its removal during that time is logged too.
type rotationLog []rotationEntry

// rotationEntry describes one published view.
type rotationEntry struct {
	version slo.VersionKey
	at      time.Duration
	left    []string // sorted IDs of the endpoints that were in use until this view
	// unplanned is set if a source removed one of them. Subscribers acknowledge that without waiting for
	// cached answers to expire.
	unplanned bool
}

// add records that v replaced previous, which may be nil.
func (l *rotationLog) add(previous, v *view.Service, uptime time.Duration) {
	e := rotationEntry{version: slo.VersionKeyOf(v.Version), at: uptime}
	if previous != nil {
		for before, after := range viewdiff.ChangedEndpoints(previous.Endpoints, v.Endpoints) {
			if before != nil && (before.InRotation() && (after == nil || !after.InRotation()) || after == nil && l.leftRecently(before.ID, uptime)) {
				e.left = append(e.left, before.ID)
			}
		}
	}
	e.unplanned = slices.ContainsFunc(v.Removed, func(r view.Removal) bool { return r.Reason == view.RemovedBySource })
	if len(*l) == viewdiff.MaxHistoryViews {
		*l = slices.Delete(*l, 0, 1)
	}
	*l = append(*l, e)
}

func (l rotationLog) leftRecently(id string, uptime time.Duration) bool {
	e, found := l.lastLeft(id)
	return found && uptime-e.at < routing.AckGracePeriod
}

// lastLeft returns the latest view in which any of the instances left.
func (l rotationLog) lastLeft(instances ...string) (rotationEntry, bool) {
	for _, e := range slices.Backward(l) {
		for _, id := range instances {
			if _, left := slices.BinarySearch(e.left, id); left {
				return e, true
			}
		}
	}
	return rotationEntry{}, false
}

// firstWithout returns the view that ended traffic to instances, or the oldest view in the log if that
// was earlier. ok is false if newest, the last view added, still has any of them in use.
func (l rotationLog) firstWithout(newest *view.Service, instances []string, uptime time.Duration) (first rotationEntry, ok bool) {
	for _, id := range instances {
		if e, listed := newest.Endpoint(id); e.InRotation() || listed && l.leftRecently(id, uptime) {
			return first, false
		}
	}
	if e, found := l.lastLeft(instances...); found {
		return e, true
	}
	return l[0], true
}
