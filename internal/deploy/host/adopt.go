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

// adopt takes over the instances that a previous host process left running, records those that have
// exited, and stops those no longer assigned. corruptSlots names the slots with corrupt records,
// which are rebuilt from instance records or from the running processes.
func (sv *supervisor) adopt(corruptSlots map[string]bool) error {
	records, _, err := statedir.ReadAll[instanceRecord](sv.dir, dirInstances)
	if err != nil {
		return err
	}
	leaders, err := findMainProcesses(sv.launcher.marker)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	rc := recovery{
		log: sv.log, dir: sv.dir, boot: sv.boot, userDir: sv.cfg.UserDir, records: records, leaders: leaders,
		slots: sv.slots, corruptSlots: corruptSlots, adoptLocked: sv.adoptLocked,
	}
	rc.rebuildSlotsLocked()
	var lost []*instance
	for id, r := range records {
		if _, runs := leaders[id]; r.Pid == 0 && runs {
			continue // the host crashed before recording the PID; adopted below
		}
		if in, running := sv.adoptLocked(r); !running {
			lost = append(lost, in)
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
	if err := killOrphans(sv.launcher.marker, adopted, sv.log); err != nil {
		return err
	}
	for _, in := range lost {
		sv.removeInstanceFiles(in)
	}
	if err := sv.launcher.removeOrphanedFiles(known); err != nil {
		return err
	}
	return sv.ports.ReleaseUnknown(known)
}

// adoptLocked takes over a recorded process. If no process matches the record's boot ID, PID and
// start time, it records the exit and returns running == false.
func (sv *supervisor) adoptLocked(r instanceRecord) (in *instance, running bool) {
	in = sv.launcher.newInstance(r)
	in.adopted = true
	in.wasLive, in.lastListening = r.Offered, time.Now()
	if s := sv.slots[in.slot()]; r.Boot == sv.boot && r.Pid != 0 && s != nil {
		if proc, err := process.Adopt(r.ID, r.Pid, r.Start); err == nil {
			in.proc = proc
			sv.renewTokenLocked(in, s.rec.Assignment)
			sv.instances[r.ID] = in
			s.instances = append(s.instances, in)
			sv.log.Info("resumed supervising a running instance", "instance", r.ID, "slot", in.slot(), "pid", r.Pid)
			sv.monitor(in)
			return in, true
		}
		if s.rec.Stop == nil && r.Assignment.RestartGeneration == s.rec.Assignment.RestartGeneration && sameRevisionUID(r.Assignment, s.rec.Assignment) {
			s.rec.Restarts = max(s.rec.Restarts, r.Restarts+1)
		}
	}
	sv.log.Info("instance exited while the host was down", "instance", r.ID, "slot", in.slot())
	sv.credits.Exited(r.ID, r.Port, r.Offered)
	return in, false
}

// killOrphans kills processes that carry this host's ID (marker) but belong to no adopted instance.
func killOrphans(marker string, adopted map[string]*instance, log *slog.Logger) error {
	all, err := process.Discover()
	for _, p := range all {
		if id := p.Env[process.EnvInstance]; p.Env[process.EnvHost] == marker && adopted[id] == nil {
			log.Warn("killing a process that outlived its instance", "pid", p.PID, "program", p.Name, "instance", id)
			err = errors.Join(err, p.Kill(time.Now()))
		}
	}
	return err
}
