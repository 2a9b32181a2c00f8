package controller

import (
	"maps"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// hostUsage totals the slots and the memory that stored revisions and runs occupy on each host. It is
// safe for concurrent use.
type hostUsage struct {
	mu           sync.Mutex
	slots        map[string]int // by host, including those that are marked to stop
	reservations *service.Reservations
	// planned holds, by service, the slots that a deploy has chosen but not stored yet. Without them,
	// concurrent deploys would all choose the same hosts.
	planned map[string][]service.Slot
}

func newHostUsage() *hostUsage {
	return &hostUsage{slots: map[string]int{}, reservations: service.NewReservations(), planned: map[string][]service.Slot{}}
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
	for _, list := range [][]service.Slot{r.Slots, r.Leaving} {
		for _, s := range list {
			if u.slots[s.Host] += sign; u.slots[s.Host] == 0 {
				delete(u.slots, s.Host)
			}
		}
	}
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
