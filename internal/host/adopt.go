package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// adoptInstances takes over the instances that a previous host process left running. It records those
// that have exited, and stops those no longer assigned. It first rebuilds the records of the slots in
// corruptSlots. It deletes nothing, because that can take long: the caller runs cleanUp in the background.
func (sv *supervisor) adoptInstances(ctx context.Context, corruptSlots map[string]bool) (cleanUp func(), err error) {
	found, err := sv.launcher.findInstances(ctx, sv.bootID, corruptSlots)
	if err != nil {
		return nil, err
	}
	// The instances of a deleted data directory would run beside their replacements, even those of an exclusive service.
	// Their host may have had another name, and so another subdirectory.
	hasHost := func(shimDir string) bool { return statedir.InUse(filepath.Dir(filepath.Dir(shimDir))) }
	if ids, err := process.KillAbandoned(filepath.Dir(sv.cfg.Dir), hasHost); len(ids) > 0 || err != nil {
		sv.log.Warn("killing the instances that were left running when the data directory was deleted", "instances", ids, "error", err)
	}
	sv.files.addMissingSlots(inferSlots(found, corruptSlots, sv.cfg.Name))
	sv.files.restoreWakeUps(found)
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
func (sf *slotFiles) addMissingSlots(records map[string]slotRecord) {
	sf.table.mu.Lock()
	defer sf.table.mu.Unlock()
	for name, r := range records {
		if sf.table.slots[name] != nil {
			continue
		}
		sf.log.Warn("rebuilt a slot's record from its instances", "slot", name, "revision", r.Assignment.Revision)
		if err := sf.dir.Write(slotFile(name), r); err != nil {
			sf.log.Error("cannot save a rebuilt slot record", "slot", name, "error", err)
		}
		sf.table.slots[name] = newSlot(r)
	}
}

// adoptRunning resumes supervising an instance. If it has no slot, it is drained and stopped.
func (sv *supervisor) adoptRunning(f foundInstance) {
	exposeErr := sv.launcher.exposeAtNewAddress(f)
	if exposeErr != nil {
		sv.log.Warn("replacing an instance that cannot be reached at the host's new address", "instance", f.rec.ID, "error", exposeErr)
	}
	sv.table.mu.Lock()
	defer sv.table.mu.Unlock()
	r := &f.rec
	r.Pid = f.proc.PID()
	s := sv.table.slots[r.Assignment.Slot]
	if s == nil {
		sv.log.Warn("stopping an instance that has no slot", "instance", r.ID, "slot", r.Assignment.Slot)
		if r.Boot != podBootID || r.Assignment.Slot == "" || r.OneOff { // a deleted pod lingers, and is reported in its former slot
			r.Assignment.Slot = "stray-" + r.ID
		}
		stop := &workload.Stop{Slot: r.Assignment.Slot, RevisionUID: r.Assignment.RevisionUID, Reason: "the process belongs to no slot"}
		s = newSlot(slotRecord{Assignment: r.Assignment, Stop: stop})
		sv.table.slots[s.name] = s
	} else if f.restored {
		if err := sv.dir.Write(instanceFile(r.ID), r); err != nil { // the next start can restore it again
			sv.log.Error("cannot save a restored instance record", "instance", r.ID, "error", err)
		}
	}
	sv.log.Info("resumed supervising a running instance", "instance", r.ID, "slot", s.name, "pid", r.Pid)
	inst := sv.addAdoptedLocked(s, f)
	inst.unreachable = exposeErr
	if exposeErr != nil && r.Assignment.Template.HasPort() {
		inst.disruption = "the host's address has changed"
	}
	// Its shim reaches the node proxy by the former path. A task is left to finish.
	if r.HostDir != "" && r.Assignment.Template.Kind != workload.JobWorkload && !sameDirectory(r.HostDir, sv.cfg.Dir) {
		inst.disruption = "the host's data directory was moved"
	}
	sv.startMonitoring(inst)
}

func sameDirectory(a, b string) bool {
	first, _ := os.Stat(a)
	second, _ := os.Stat(b)
	return a == b || os.SameFile(first, second)
}

// exposeAtNewAddress makes an instance that was started at another of the machine's addresses accept connections at the
// host's present one too, so that it need not be restarted.
func (l *launcher) exposeAtNewAddress(f foundInstance) error {
	r, addr := f.rec, netip.AddrPortFrom(l.cfg.Advertise, uint16(f.rec.Port))
	if !r.IP.IsValid() || r.IP == addr.Addr() {
		return nil
	} else if !r.Announced {
		return errors.New("it has yet to become ready") // and might find its port taken
	}
	if r.hasOwnTunnelPort() {
		return errors.New("its further ports cannot move to another address")
	}
	former, err := net.ListenTCP("tcp", &net.TCPAddr{IP: r.IP.AsSlice()})
	if err != nil {
		return fmt.Errorf("cannot use its former address: %w", err)
	}
	former.Close()
	if p, ok := f.proc.(*process.Instance); ok && r.BackendPort == 0 && p.ListensOnMachine(addr) {
		return nil // it listens on all addresses
	}
	return f.proc.(exposer).Expose(addr, r.IP)
}

// exposer is a process or a container; see [process.Instance.Expose].
type exposer interface {
	Expose(addr netip.AddrPort, target netip.Addr) error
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
	// If its shim died too, the program is no more to blame than for a reboot. The host's container may have been restarted.
	exitedByItself := f.proc != nil && !exit.Unknown
	taskRan := r.Assignment.RunsTasks() && (r.Announced || r.Task.Result != nil || r.Assignment.RunsRelease())
	if f.proc == nil {
		exit = driver.Exit{Unknown: true, Detail: "the machine restarted"}
	}
	sv.table.mu.Lock()
	s := sv.table.slots[r.Assignment.Slot]
	if !exitedByItself && !taskRan || s == nil {
		sv.credits.RecordExit(r.ID, r.Port, r.Announced)
		sv.table.mu.Unlock()
		inst := sv.launcher.newInstance(r)
		inst.adopted = true
		sv.launcher.attachLog(inst)
		sv.launcher.queues.Add(inst.queueCaller())
		sv.launcher.queues.Exited(r.ID, s == nil, "the worker exited while its host was down")
		return inst, nil
	}
	inst := sv.addAdoptedLocked(s, f)
	inst.stopping = r.Replaced || !s.wantsLocked(r.Assignment)
	sv.table.mu.Unlock()
	sv.handleExit(inst, exit)
	return nil, nil
}

func (sv *supervisor) addAdoptedLocked(s *slot, f foundInstance) *instance {
	inst := sv.launcher.newInstance(f.rec)
	inst.proc, inst.adopted = f.proc, true
	inst.wasLive = f.rec.Announced
	sv.launcher.attachLog(inst)
	sv.table.renewTokenLocked(inst, s.rec.Assignment)
	sv.launcher.queues.Add(inst.queueCaller())
	sv.table.instances[f.rec.ID] = inst
	s.instances = append(s.instances, inst)
	if s.wantsLocked(f.rec.Assignment) {
		s.rec.Restarts, s.rec.FailedLaunches = max(s.rec.Restarts, f.rec.Restarts), max(s.rec.FailedLaunches, f.rec.FailedLaunches)
	}
	return inst
}

// wantsLocked reports whether an instance that was started for a should still run in the slot.
func (s *slot) wantsLocked(a workload.Assignment) bool {
	current := s.rec.Assignment
	return s.rec.Stop == nil && !s.asleep() && a.RestartGeneration == current.RestartGeneration && sameRevisionUID(a, current)
}

// foundInstance is an instance that an earlier host process started.
type foundInstance struct {
	rec      instanceRecord
	restored bool            // its record on disk is missing or corrupt
	proc     driver.Instance // nil if the machine has restarted since
}

// running is true for any pod, because its Wait method decides whether it has ended.
func (f foundInstance) running() bool {
	return f.proc != nil && (f.proc.PID() != 0 || f.rec.Boot == podBootID)
}

// findInstances returns the instances that have a record or a shim's directory, oldest first.
func (l *launcher) findInstances(ctx context.Context, bootID string, lostSlots map[string]bool) ([]foundInstance, error) {
	records, _, err := statedir.ReadAll[instanceRecord](l.dir, dirInstances)
	if err != nil {
		return nil, err
	} else if l.pods != nil {
		return l.findPods(ctx, records, lostSlots)
	}
	shims, err := os.ReadDir(l.dir.Path(dirShims))
	if err != nil {
		return nil, fmt.Errorf("cannot list the shims of instances: %w", err)
	}
	restored := map[string]bool{}
	for _, e := range shims {
		if id := e.Name(); records[id].ID == "" && e.IsDir() {
			if records[id], err = l.restoreRecord(id, bootID); err != nil {
				return nil, err
			}
			restored[id] = true
		}
	}
	var found []foundInstance
	for _, id := range slices.Sorted(maps.Keys(records)) { // IDs begin with the time
		f := foundInstance{rec: records[id], restored: restored[id]}
		if f.rec.Boot == bootID {
			if f.proc, err = l.driverFor(f.rec.Assignment.Template).Adopt(l.ref(f.rec)); err != nil {
				return nil, err
			}
		}
		found = append(found, f)
	}
	return found, nil
}

// restoreRecord returns the copy of an instance's record that its shim holds. If the shim has exited,
// the record has no assignment, and serves only to clean up.
func (l *launcher) restoreRecord(id, bootID string) (instanceRecord, error) {
	r := instanceRecord{ID: id, Boot: bootID}
	b, err := process.ReadRecord(l.dir.Path(dirShims, id))
	if err != nil || b == nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("cannot restore the record of instance %s: %w", id, err)
	}
	r.Announced = true // the copy predates any offer to gateways
	return r, nil
}

// inferSlots returns, by slot ID, the records that the slots' newest instances imply. An instance
// shows that its slot is still assigned if the slot's record is corrupt, or if the instance is both
// running and recorded. instances must be ordered oldest first.
func inferSlots(instances []foundInstance, corruptSlots map[string]bool, host string) map[string]slotRecord {
	slots := map[string]slotRecord{}
	for _, f := range instances {
		a := f.rec.Assignment
		if f.rec.OneOff || !corruptSlots[a.Slot] && (f.restored || !f.running()) {
			continue
		}
		if best := slots[a.Slot].Assignment; !sameRevisionUID(a, best) || a.RestartGeneration >= best.RestartGeneration {
			slots[a.Slot] = slotRecord{
				Assignment: a, Restarts: f.rec.Restarts, FailedLaunches: f.rec.FailedLaunches, Port: f.rec.Port,
				Inheritable: len(f.rec.ID) == naming.InstanceIDLength && f.rec.ID == fleet.InheritableID(f.rec.ID, host, a.Service),
			}
		}
	}
	return slots
}
