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

// adopt takes over what an earlier process of this host left running, notes
// what has ended since, and retires what belongs to nothing. A damaged record
// ends no process: what it said is told by the other records, or by the
// process itself.
func (sv *supervisor) adopt(damagedSlots map[string]bool) error {
	records, _, err := statedir.ReadAll[record](sv.dir, dirInstances)
	if err != nil {
		return err
	}
	carried, err := findMainProcesses(sv.launcher.marker)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	rc := recovery{
		log: sv.log, dir: sv.dir, boot: sv.boot, userDir: sv.cfg.UserDir, records: records, leaders: carried,
		slots: sv.slots, damagedSlots: damagedSlots, adoptLocked: sv.adoptLocked,
	}
	rc.rebuildSlotsLocked()
	var lost []*instance
	for id, r := range records {
		if _, runs := carried[id]; r.Pid == 0 && runs {
			continue // made, and not recorded before its host died: adopted below
		}
		if in, running := sv.adoptLocked(r); !running {
			lost = append(lost, in)
		}
	}
	rebuilt, ended := rc.adoptCarriersLocked()
	lost = append(lost, ended...)
	for _, s := range sv.slots {
		slices.SortFunc(s.instances, func(a, b *instance) int { return cmp.Compare(a.rec.Start, b.rec.Start) })
	}
	known := map[string]bool{} // :: instance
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
	rc.keepRebuilt(rebuilt)
	if err := killOrphans(sv.launcher.marker, adopted, sv.log); err != nil {
		return err
	}
	for _, in := range lost {
		sv.clean(in)
	}
	if err := sv.launcher.sweep(known); err != nil {
		return err
	}
	return sv.ports.KeepOnly(known)
}

// adoptLocked takes one recorded process over, or returns it as lost: its boot,
// number and start time do not all match what runs.
func (sv *supervisor) adoptLocked(r record) (in *instance, running bool) {
	in = sv.launcher.newInstance(r)
	in.adopted = true
	in.wasLive, in.heard = r.Offered, time.Now()
	if s := sv.slots[in.slot()]; r.Boot == sv.boot && r.Pid != 0 && s != nil {
		if proc, err := process.Adopt(r.ID, r.Pid, r.Start); err == nil {
			in.proc = proc
			sv.renewTokenLocked(in, s.rec.Assignment)
			sv.instances[r.ID] = in
			s.instances = append(s.instances, in)
			sv.log.Info("instance is adopted", "instance", r.ID, "slot", in.slot(), "pid", r.Pid)
			sv.tend(in)
			return in, true
		}
		if s.rec.Stop == nil && r.Assignment.Round == s.rec.Assignment.Round && sameLife(r.Assignment, s.rec.Assignment) {
			s.rec.Restarts = max(s.rec.Restarts, r.Restarts+1)
		}
	}
	sv.log.Info("instance has ended while the host was away", "instance", r.ID, "slot", in.slot())
	sv.credits.Exited(r.ID, r.Port, r.Offered)
	return in, false
}

// killOrphans kills this host's processes that outlived the main process of their instance.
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
