package viewclient

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/view"
)

// confirmationTime is how long a view must be current to vouch for an address that refused a connection.
// The control plane needs up to 13 s to notice that it cannot read a Kubernetes cluster.
const confirmationTime = 15 * time.Second

// Refusals remembers the ephemeral endpoints of one service that refused a connection. While their source
// cannot confirm them, whatever answers at such an address may be another application. The zero value is
// ready to use. It is not safe for concurrent use.
type Refusals struct {
	byID map[string]refusal
}

type refusal struct {
	doubtedAt  time.Duration // the latest refusal, or the latest time at which the view was not current
	distrusted bool
}

// Record notes a refused connection to an endpoint of v, and reports whether it is the first. Call Update
// after that, and then regularly while Pending is true.
func (r *Refusals) Record(v *view.Service, id string, uptime time.Duration) (first bool) {
	if e, _ := v.Endpoint(id); !e.Ephemeral {
		return false
	}
	if r.byID == nil {
		r.byID = map[string]refusal{}
	}
	old, known := r.byID[id]
	r.byID[id] = refusal{uptime, old.distrusted}
	return !known
}

// Pending reports whether any refusal is remembered.
func (r *Refusals) Pending() bool { return len(r.byID) > 0 }

// Update returns the sorted IDs of the endpoints that must get no requests, not even as a last resort.
// stale is set if v is not being updated.
func (r *Refusals) Update(v *view.Service, stale bool, uptime time.Duration) (distrusted []string) {
	for id, x := range r.byID {
		if _, listed := v.Endpoint(id); listed && (stale || v.Unconfirmed) {
			x = refusal{uptime, true}
		}
		if r.byID[id] = x; uptime-x.doubtedAt > confirmationTime {
			delete(r.byID, id)
		} else if x.distrusted {
			distrusted = append(distrusted, id)
		}
	}
	slices.Sort(distrusted)
	return distrusted
}

// EntryWithout returns v without the endpoints that have the given sorted IDs. It does not modify v.
func EntryWithout(v *view.Service, ids []string) *view.Service {
	if v == nil || len(ids) == 0 {
		return v
	}
	out := *v
	out.Endpoints = slices.DeleteFunc(slices.Clone(v.Endpoints), func(e view.Endpoint) bool {
		_, found := slices.BinarySearch(ids, e.ID)
		return found
	})
	out.Standby, out.Sum = EntryWithout(v.Standby, ids), [2]uint64{}
	return &out
}
