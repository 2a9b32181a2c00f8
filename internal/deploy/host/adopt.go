package host

import (
	"cmp"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
)

// adoptInstances takes over the instances that a previous host process left running. It records those
// that have exited, and stops those no longer assigned. It first rebuilds the records of the slots in
// corruptSlots.
func (sv *supervisor) adoptInstances(corruptSlots map[string]bool) error {
	records, _, err := statedir.ReadAll[instanceRecord](sv.dir, dirInstances)
	if err != nil {
		return err
	}
	mainProcs, err := findMainProcesses(sv.launcher.hostID)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	rc := recovery{
		log: sv.log, dir: sv.dir, bootID: sv.bootID, userDir: sv.cfg.UserDir, records: records, mainProcs: mainProcs,
		slots: sv.slots, corruptSlots: corruptSlots, adoptLocked: sv.adoptLocked,
	}
	rc.rebuildSlotsLocked()
	var lost []*instance
	for id, r := range records {
		if _, runs := mainProcs[id]; r.Pid == 0 && runs {
			continue // the host crashed before recording the PID; adopted below
		}
		if inst, running := sv.adoptLocked(r); !running {
			lost = append(lost, inst)
		}
	}
	rebuilt, gone := rc.adoptUnrecordedLocked()
	lost = append(lost, gone...)
	for _, s := range sv.slots {
		slices.SortFunc(s.instances, func(a, b *instance) int { return cmp.Compare(a.rec.Start, b.rec.Start) })
	}
	known := map[string]bool{} // instance IDs
	exited, _ := sv.credits.PendingExits()
	for _, id := range exited {
		known[id] = true
	}
	for id := range sv.instances {
		known[id] = true
	}
	for id := range records {
		known[id] = true
	}
	adopted := maps.Clone(sv.instances)
	sv.mu.Unlock()
	rc.saveRebuilt(rebuilt)
	if err := killOrphans(sv.launcher.hostID, adopted, sv.log); err != nil {
		return err
	}
	for _, inst := range lost {
		sv.removeInstanceFiles(inst)
	}
	if err := sv.launcher.removeOrphanedFiles(known); err != nil {
		return err
	}
	return sv.ports.ReleaseUnknown(known)
}

// adoptLocked resumes supervising the process that r describes. If that process is gone, it records
// the exit instead.
func (sv *supervisor) adoptLocked(r instanceRecord) (inst *instance, running bool) {
	inst = sv.launcher.newInstance(r)
	inst.adopted = true
	inst.wasLive, inst.lastListening = r.Announced, time.Now()
	if s := sv.slots[inst.slotID()]; r.Boot == sv.bootID && r.Pid != 0 && s != nil {
		if proc, err := process.Adopt(r.ID, r.Pid, r.Start); err == nil {
			inst.proc = proc
			sv.renewTokenLocked(inst, s.rec.Assignment)
			sv.instances[r.ID] = inst
			s.instances = append(s.instances, inst)
			sv.log.Info("resumed supervising a running instance", "instance", r.ID, "slot", inst.slotID(), "pid", r.Pid)
			sv.startMonitoring(inst)
			return inst, true
		}
		if s.rec.Stop == nil && r.Assignment.RestartGeneration == s.rec.Assignment.RestartGeneration && sameRevisionUID(r.Assignment, s.rec.Assignment) {
			s.rec.Restarts = max(s.rec.Restarts, r.Restarts+1)
		}
	}
	sv.log.Info("instance exited while the host was down", "instance", r.ID, "slot", inst.slotID())
	sv.credits.RecordExit(r.ID, r.Port, r.Announced)
	return inst, false
}

// killOrphans kills processes that have hostID in their environment but no adopted instance.
func killOrphans(hostID string, adopted map[string]*instance, log *slog.Logger) error {
	all, err := process.Discover()
	for _, p := range all {
		if id := p.Env[process.EnvInstance]; p.Env[process.EnvHost] == hostID && adopted[id] == nil {
			log.Warn("killing a process that outlived its instance", "pid", p.PID, "program", p.Name, "instance", id)
			err = errors.Join(err, p.Kill(time.Now()))
		}
	}
	return err
}
