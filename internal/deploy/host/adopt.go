package host

import (
	"errors"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// adoptInstances takes over the instances that a previous host process left running. It records those
// that have exited, and stops those no longer assigned. It first rebuilds the records of the slots in
// corruptSlots. It deletes nothing, because that can take long: the caller runs cleanUp in the background.
func (sv *supervisor) adoptInstances(corruptSlots map[string]bool) (cleanUp func(), err error) {
	found, err := sv.launcher.findInstances(sv.bootID)
	if err != nil {
		return nil, err
	}
	sv.addMissingSlots(inferSlots(found, corruptSlots, sv.cfg.Name))
	sv.restoreWakeUps(found)
	known := map[string]bool{} // instance IDs
	var finished []*instance
	for _, f := range found {
		known[f.rec.ID] = true
		if f.running() {
			sv.adoptRunning(f)
		} else if inst, err := sv.adoptExited(f); err != nil {
			return nil, err
		} else if inst != nil {
			finished = append(finished, inst)
		}
	}
	exited, _ := sv.credits.PendingExits()
	for _, id := range exited {
		known[id] = true
	}
	orphans, listErr := sv.launcher.orphanedFiles(known) // now, before new instances add theirs
	return func() {
		err := errors.Join(listErr, sv.ports.ReleaseUnknown(known))
		for _, inst := range finished {
			if sv.ctx.Err() == nil { // otherwise the next start continues
				sv.removeInstanceFiles(inst)
			}
		}
		for _, path := range orphans {
			if sv.ctx.Err() == nil {
				err = errors.Join(err, removeTree(path))
			}
		}
		if err != nil {
			sv.log.Error("cannot remove the files or release the ports of old instances", "error", err)
		}
	}, nil
}

// addMissingSlots restores the slots whose files are corrupt or missing.
func (sv *supervisor) addMissingSlots(records map[string]slotRecord) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for name, r := range records {
		if sv.slots[name] != nil {
			continue
		}
		sv.log.Warn("rebuilt a slot's record from its instances", "slot", name, "revision", r.Assignment.Revision)
		if err := sv.dir.Write(slotFile(name), r); err != nil {
			sv.log.Error("cannot save a rebuilt slot record", "slot", name, "error", err)
		}
		sv.slots[name] = newSlot(r)
	}
}

// adoptRunning resumes supervising an instance. If it has no slot, it is drained and stopped.
func (sv *supervisor) adoptRunning(f foundInstance) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	r := &f.rec
	r.Pid = f.proc.PID()
	s := sv.slots[r.Assignment.Slot]
	if s == nil {
		sv.log.Warn("stopping an instance that has no slot", "instance", r.ID, "slot", r.Assignment.Slot)
		r.Assignment.Slot = "stray-" + r.ID
		stop := &service.Stop{Slot: r.Assignment.Slot, Reason: "the process belongs to no slot"}
		s = newSlot(slotRecord{Assignment: r.Assignment, Stop: stop})
		sv.slots[s.id()] = s
	} else if f.restored {
		if err := sv.dir.Write(instanceFile(r.ID), r); err != nil { // the next start can restore it again
			sv.log.Error("cannot save a restored instance record", "instance", r.ID, "error", err)
		}
	}
	sv.log.Info("resumed supervising a running instance", "instance", r.ID, "slot", s.id(), "pid", r.Pid)
	sv.startMonitoring(sv.addAdoptedLocked(s, f))
}

// adoptExited handles an instance that ended while the host was down. If it should still be running,
// it is reported and restarted like any other crash. Otherwise it is returned, to be cleaned up.
func (sv *supervisor) adoptExited(f foundInstance) (finished *instance, err error) {
	var exit driver.Exit
	if f.proc != nil {
		if exit, err = f.proc.Wait(sv.ctx); err != nil {
			return nil, err
		}
	}
	r := f.rec
	sv.log.Info("instance exited while the host was down", "instance", r.ID, "slot", r.Assignment.Slot)
	ranSinceBoot := f.proc != nil && (!exit.Unknown || r.Announced)
	taskRan := r.Assignment.RunsTasks() && (r.Announced || r.Task.Result != nil)
	if f.proc == nil {
		exit = driver.Exit{Unknown: true, Detail: "the machine restarted"}
	}
	sv.mu.Lock()
	s := sv.slots[r.Assignment.Slot]
	if !ranSinceBoot && !taskRan || s == nil {
		sv.credits.RecordExit(r.ID, r.Port, r.Announced)
		sv.mu.Unlock()
		inst := sv.launcher.newInstance(r)
		inst.adopted = true
		sv.launcher.queues.Add(inst.queueCaller())
		sv.launcher.queues.Exited(r.ID, s == nil, "the worker exited while its host was down")
		return inst, nil
	}
	inst := sv.addAdoptedLocked(s, f)
	inst.stopping = !s.wantsLocked(r.Assignment)
	sv.mu.Unlock()
	sv.handleExit(inst, exit)
	return nil, nil
}

func (sv *supervisor) addAdoptedLocked(s *slot, f foundInstance) *instance {
	inst := sv.launcher.newInstance(f.rec)
	inst.proc, inst.adopted = f.proc, true
	inst.wasLive = f.rec.Announced
	sv.renewTokenLocked(inst, s.rec.Assignment)
	sv.launcher.queues.Add(inst.queueCaller())
	sv.instances[f.rec.ID] = inst
	s.instances = append(s.instances, inst)
	if s.wantsLocked(f.rec.Assignment) {
		s.rec.Restarts, s.rec.FailedLaunches = max(s.rec.Restarts, f.rec.Restarts), max(s.rec.FailedLaunches, f.rec.FailedLaunches)
	}
	return inst
}

// wantsLocked reports whether an instance that was started for a should still run in the slot.
func (s *slot) wantsLocked(a service.Assignment) bool {
	current := s.rec.Assignment
	return s.rec.Stop == nil && !s.asleep() && a.RestartGeneration == current.RestartGeneration && sameRevisionUID(a, current)
}
