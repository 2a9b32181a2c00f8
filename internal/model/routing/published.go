package routing

import (
	"iter"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// Published is a view and its publication time on the publisher's clock.
type Published struct {
	View *view.Service
	At   time.Duration
}

// FirstViewWithout returns the earliest view from which on none of the instances is in rotation.
// newestFirst must have no gaps; views older than its last are assumed to list the instances. ok is
// false if there are no views or the newest has one of the instances in rotation.
func FirstViewWithout(newestFirst iter.Seq[Published], instances []string) (since Published, ok bool) {
	for p := range newestFirst {
		if anyInRotation(p.View, instances) {
			return since, ok
		}
		since, ok = p, true
	}
	return since, ok
}

func anyInRotation(v *view.Service, instances []string) bool {
	for _, id := range instances {
		if e, _ := v.Endpoint(id); e.InRotation() {
			return true
		}
	}
	return false
}
