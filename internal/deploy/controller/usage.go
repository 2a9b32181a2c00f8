package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// hostUsage totals the slots and the capacity that stored revisions and runs occupy on each host. It is
// safe for concurrent use.
type hostUsage struct {
	mu           sync.Mutex
	slots        map[string]int // by host, including those that are marked to stop
	reservations *service.Reservations
	// planned holds, by service, the slots that a deploy has chosen but not stored yet. Without them,
	// concurrent deploys would all choose the same hosts.
	planned map[string][]service.Slot
	tenures map[hostWorkload]tenure
}

type hostWorkload struct{ host, workload string }

// tenure counts a workload's slots on a host. The processes of removed slots have exited by stoppedBy.
type tenure struct {
	slots     int
	stoppedBy time.Time
}

func (t tenure) ended() bool { return t.slots == 0 && time.Now().After(t.stoppedBy) }

// longestStop bounds the time from the removal of a slot until its process exits.
func longestStop(t workload.Template) time.Duration {
	return t.ScaleDownDrainTime() + t.StopTime() + time.Minute
}

func newHostUsage() *hostUsage {
	return &hostUsage{
		slots: map[string]int{}, reservations: service.NewReservations(), planned: map[string][]service.Slot{},
		tenures: map[hostWorkload]tenure{},
	}
}

// replaceService accounts for a change to a service's records. Either snapshot may be nil.
func (u *hostUsage) replaceService(before, after *service.Snapshot) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if before != nil {
		for i := range before.Revisions {
			u.countLocked(&before.Revisions[i].Value, -1)
			u.reservations.Remove(before.Revisions[i].Value.Name)
		}
	}
	if after != nil {
		for i := range after.Revisions {
			u.countLocked(&after.Revisions[i].Value, 1)
		}
		u.reservations.AddService(after)
		delete(u.planned, after.Service)
	}
}

// replaceRun accounts for a change to a run's workers. Either revision may be the zero value.
func (u *hostUsage) replaceRun(before, after service.Revision) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.countLocked(&before, -1)
	u.reservations.Remove(before.Name)
	u.countLocked(&after, 1)
	u.reservations.Set(after, false)
}

func (u *hostUsage) countLocked(r *service.Revision, sign int) {
	var release []service.Slot
	if r.Release.MayRun() {
		release = []service.Slot{r.Release.Slot}
	}
	stoppedBy := time.Now().Add(longestStop(r.Template))
	for _, list := range [][]service.Slot{r.Slots, r.Leaving, release} {
		for _, s := range list {
			key := hostWorkload{s.Host, r.Service}
			t := u.tenures[key]
			if t.slots += sign; stoppedBy.After(t.stoppedBy) {
				t.stoppedBy = stoppedBy
			}
			u.tenures[key] = t
			if u.slots[s.Host] += sign; u.slots[s.Host] == 0 {
				delete(u.slots, s.Host)
			}
		}
	}
}

// mayRun reports whether the host has a slot of the workload, or may still be stopping one.
func (u *hostUsage) mayRun(host, workload string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return !u.tenures[hostWorkload{host, workload}].ended()
}

func (u *hostUsage) pruneTenures() {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.tenures, func(_ hostWorkload, t tenure) bool { return t.ended() })
}

// plan counts slots as assigned until the service's records change, or plan is called again.
func (u *hostUsage) plan(serviceName string, slots []service.Slot) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.planned[serviceName] = slots; len(slots) == 0 {
		delete(u.planned, serviceName)
	}
}

// assignedSlots returns the number of stored and planned slots on each host.
func (u *hostUsage) assignedSlots() map[string]int {
	u.mu.Lock()
	defer u.mu.Unlock()
	out := maps.Clone(u.slots)
	for _, slots := range u.planned {
		for _, s := range slots {
			out[s.Host]++
		}
	}
	return out
}

// storedSlotsOn counts the stored slots on a host, including those that are marked to stop.
func (u *hostUsage) storedSlotsOn(host string) int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.slots[host]
}

func (u *hostUsage) copyReservations() *service.Reservations {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.reservations.Clone()
}

// commitPlacement is like [writer.apply], but first checks that the slots that the staged writes add to s
// still fit on their hosts, and blocks other such placements meanwhile. Sagas choose hosts concurrently,
// so two can pick the same memory. The second to commit gets [saga.ErrStale], and chooses again.
func (o *operation) commitPlacement(ctx context.Context, s *service.Snapshot, staged ...any) (uint64, error) {
	var placed []service.Revision
	for _, item := range staged {
		w, ok := item.(store.Write)
		if !ok || w.Kind != service.KindRevision.Name || w.Delete {
			continue
		}
		before := s.Revision(w.Name).Value
		if before.Template.Reserved().IsZero() {
			continue
		}
		var r service.Revision
		if err := json.Unmarshal(w.Body, &r); err != nil {
			return 0, err
		}
		if !slices.Equal(r.Slots, before.Slots) {
			placed = append(placed, r)
		}
	}
	if len(placed) == 0 {
		return o.apply(ctx, staged...)
	}
	if err := o.cluster.placing.Acquire(ctx, 1); err != nil {
		return 0, err
	}
	defer o.cluster.placing.Release(1)
	state := o.clusterState()
	for _, r := range placed {
		if !placement.Fits(s.Revision(r.Name).Value, r, state) {
			return 0, fmt.Errorf("%w: the capacity for %s was reserved by another service", saga.ErrStale, r.Name)
		}
	}
	return o.apply(ctx, staged...)
}
