package host

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// A sleeping slot keeps its assignment but runs no process. The leader puts it to sleep, and the host
// wakes it as soon as a gateway reports queued requests for its request group. See docs/adr/0052.

// reasonSleep is the reason for stopping the instances of a sleeping slot.
const reasonSleep = "scaled to zero"

var wakeLatencyOpts = prometheus.HistogramOpts{
	Name:    "fairlead_host_wake_seconds",
	Help:    "Time from a request for a dormant slot until its instance is offered to gateways.",
	Buckets: prometheus.ExponentialBuckets(0.01, 2, 13),
}

func (s *slot) asleep() bool { return s.rec.Assignment.Sleep.Asleep() }

func isDormant(inst *instance) bool { return inst.state == fleet.InstanceDormant }

// wakeGroup makes the sleeping slots of a request group check for queued requests.
func (sv *supervisor) wakeGroup(group string) {
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	for _, s := range sv.table.slots {
		if s.asleep() && s.rec.Assignment.Group == group {
			sv.updateSleepLocked(s)
		}
	}
}

// updateSleepLocked wakes the slot if requests are queued for it, and makes its instances show its
// state to the leader. It must be called whenever the slot or its instances change, because gateways do
// not repeat their demand.
func (sv *supervisor) updateSleepLocked(s *slot) {
	a := &s.rec.Assignment
	switch {
	case !s.asleep() || s.rec.Stop != nil || sv.table.closing:
	case sv.credits.HasDemand(a.Group):
		sv.log.Info("waking a slot for a request", "slot", s.name)
		a.Sleep, s.wokeAt, s.wakeUnsaved = a.Sleep.Wake(), time.Now(), true
		s.notBefore = time.Time{}
		s.wakeSupervisor()
	case !slices.ContainsFunc(s.instances, func(inst *instance) bool { return inst.running() || isDormant(inst) }):
		sv.markDormantLocked(s)
	}
	for _, inst := range s.instances {
		if inst.sleep != a.Sleep {
			inst.sleep = a.Sleep
			sv.table.pending.markChangedLocked(inst)
		}
	}
}

// markDormantLocked makes the slot's last instance stand for the slot, which keeps its log readable.
// If there is none, as after a reboot, it adds one that never had a process.
func (sv *supervisor) markDormantLocked(s *slot) {
	if n := len(s.instances); n == 0 || !sameRevisionUID(s.rec.Assignment, s.instances[n-1].rec.Assignment) {
		inst := sv.launcher.newInstance(s.rec.nextInstance(sv.cfg.Name, sv.bootID))
		close(inst.done)
		sv.table.instances[inst.rec.ID], s.instances = inst, append(s.instances, inst)
	}
	inst := s.instances[len(s.instances)-1]
	inst.state, inst.stopping, inst.failedCheck = fleet.InstanceDormant, true, ""
	sv.table.pending.markChangedLocked(inst)
}

// sleepActionLocked returns the next step in stopping the processes of a sleeping slot.
func (s *slot) sleepActionLocked() slotAction {
	for _, inst := range s.instances {
		switch {
		case inst.state == fleet.InstanceExited:
			return slotAction{remove: inst}
		case !inst.stopping:
			return slotAction{stop: inst, drain: drainTimeout(inst), reason: reasonSleep}
		}
	}
	return slotAction{}
}

// drainsForSleep reports whether the instance is stopping only because its slot went to sleep. A
// request that arrived at the last moment may then take any time, unless it would block the next
// process.
func (t *slotTable) drainsForSleep(inst *instance) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, a := t.slots[inst.slotID()], inst.rec.Assignment
	if s == nil || s.rec.Stop != nil || t.closing || inst.failedCheck != "" || a.Template.Exclusive() {
		return false
	}
	now := s.rec.Assignment
	return s.countStoppingLocked() == 1 && a.Sleep < now.Sleep && a.RestartGeneration == now.RestartGeneration && sameRevisionUID(a, now)
}

// countStoppingLocked returns how many of the slot's processes are being stopped.
func (s *slot) countStoppingLocked() (n int) {
	for _, inst := range s.instances {
		if inst.running() && inst.stopping {
			n++
		}
	}
	return n
}

// delaysWakeUp reports whether removing inst would compete for the disk with current, its successor,
// while requests wait for that to start.
func delaysWakeUp(inst, current *instance) bool {
	return isDormant(inst) && current != nil && current.state == fleet.InstanceStarting && current.rec.Restarts == inst.rec.Restarts
}

// isWaking reports whether a request is waiting for the instance to start.
func (t *slotTable) isWaking(inst *instance) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.slots[inst.slotID()]
	return s != nil && !s.wokeAt.IsZero()
}

// recordAwakeLocked measures the wake-up, if any, that ended when inst became live.
func (sv *supervisor) recordAwakeLocked(inst *instance) {
	if s := sv.table.slots[inst.slotID()]; s != nil && !s.wokeAt.IsZero() {
		sv.wakeLatency.Observe(time.Since(s.wokeAt).Seconds())
		s.wokeAt = time.Time{}
	}
}

// saveWakeUp records in the slot's file that a request woke it. This is not done before the process
// starts, to spare the request a write. Until then, the record of the new instance shows the wake-up.
func (sf *slotFiles) saveWakeUp(s *slot) {
	defer sf.lock(s.name)()
	sf.table.mu.Lock()
	rec, unsaved := s.rec, s.wakeUnsaved
	s.wakeUnsaved = false
	sf.table.mu.Unlock()
	if !unsaved {
		return
	}
	if err := sf.dir.Write(slotFile(s.name), rec); err != nil {
		sf.log.Error("cannot record that a slot woke up", "slot", s.name, "error", err)
	}
}

// restoreWakeUps wakes the slots whose instances were started by a wake-up that was never saved.
func (sf *slotFiles) restoreWakeUps(found []foundInstance) {
	for _, f := range found {
		a := f.rec.Assignment
		sf.table.mu.Lock()
		s := sf.table.slots[a.Slot]
		woke := s != nil && sameRevisionUID(a, s.rec.Assignment) && a.Sleep > s.rec.Assignment.Sleep
		if woke {
			s.rec.Assignment.Sleep, s.wakeUnsaved = a.Sleep, true
		}
		sf.table.mu.Unlock()
		if woke {
			sf.saveWakeUp(s)
		}
	}
}
