package host

import (
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
)

// recovery reconstructs corrupt slot and instance records at startup, from the remaining records
// and the environments of running processes. Its Locked methods need the supervisor's lock.
type recovery struct {
	log             *slog.Logger
	dir             *statedir.Dir
	bootID, userDir string
	records         map[string]instanceRecord          // intact records by instance ID
	mainProcs       map[string]process.InstanceProcess // main processes by instance ID
	slots           map[string]*slot
	corruptSlots    map[string]bool
	adoptLocked     func(instanceRecord) (inst *instance, running bool)
}

// findMainProcesses returns the main process of each of a host's instances, by instance ID. The main
// process is the instance's oldest Unix session leader.
func findMainProcesses(hostID string) (map[string]process.InstanceProcess, error) {
	all, err := process.Discover()
	mainProcs := map[string]process.InstanceProcess{}
	for _, p := range slices.Backward(all) {
		id := p.Env[process.EnvInstance]
		if p.SessionLeader && p.Env[process.EnvHost] == hostID && statedir.SafeName.MatchString(id) {
			mainProcs[id] = p
		}
	}
	return mainProcs, err
}

// rebuildSlotsLocked restores slots whose files are corrupt or missing. It copies each slot's
// assignment from the slot's newest instance.
func (rc *recovery) rebuildSlotsLocked() {
	found := map[string]slotRecord{} // keyed by slot
	started := map[string]uint64{}   // start time of the process behind each found record
	consider := func(r instanceRecord) {
		best, ok := found[r.Assignment.Slot]
		newer := r.Assignment.RestartGeneration > best.Assignment.RestartGeneration
		if ok && !sameRevisionUID(r.Assignment, best.Assignment) {
			newer = r.Start > started[r.Assignment.Slot]
		}
		if !ok || newer {
			found[r.Assignment.Slot] = slotRecord{Assignment: r.Assignment, Restarts: r.Restarts, Port: r.Port}
			started[r.Assignment.Slot] = r.Start
		}
	}
	for id, r := range rc.records {
		_, running := rc.mainProcs[id]
		if rc.corruptSlots[r.Assignment.Slot] || running {
			consider(r)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(rc.mainProcs)) {
		if slot := rc.mainProcs[id].Env[envSlot]; rc.corruptSlots[slot] && rc.records[id].ID == "" {
			if r, err := rc.rebuildRecord(id, rc.mainProcs[id]); err == nil {
				consider(r)
			}
		}
	}
	for name, r := range found {
		if rc.slots[name] != nil {
			continue
		}
		rc.log.Warn("rebuilt a slot's record from its instances", "slot", name, "revision", r.Assignment.Revision)
		if err := rc.dir.Write(slotFile(name), r); err != nil {
			rc.log.Error("cannot save a rebuilt slot record", "slot", name, "error", err)
		}
		rc.slots[name] = newSlot(r)
	}
}

// adoptUnrecordedLocked takes over running instances whose PID is not on disk. It returns those that
// it kept and those that have just exited. Instances that no slot needs are scheduled to stop.
func (rc *recovery) adoptUnrecordedLocked() (kept, exited []*instance) {
	for _, id := range slices.Sorted(maps.Keys(rc.mainProcs)) {
		if rc.records[id].Pid != 0 {
			continue // already adopted, or its main process has exited
		}
		p := rc.mainProcs[id]
		r, err := rc.rebuildRecord(id, p)
		s := rc.slots[r.Assignment.Slot]
		belongs := err == nil && s != nil && len(s.instances) < 2 && s.rec.Assignment.Revision == r.Assignment.Revision &&
			sameRevisionUID(r.Assignment, s.rec.Assignment)
		if !belongs {
			rc.log.Warn("stopping an orphaned process", "pid", p.PID, "program", p.Name, "instance", id, "slot", r.Assignment.Slot, "error", err)
			r.Assignment.Slot = "stray-" + id
			s = newSlot(slotRecord{Assignment: r.Assignment, Stop: &service.Stop{Slot: r.Assignment.Slot, Reason: "the process belongs to no slot"}})
			rc.slots[s.id()] = s
		}
		switch inst, running := rc.adoptLocked(r); {
		case !running:
			exited = append(exited, inst)
		case belongs:
			kept = append(kept, inst)
		}
	}
	return kept, exited
}

// saveRebuilt persists rebuilt instance records. Errors are only logged, because the next startup can
// rebuild them again.
func (rc *recovery) saveRebuilt(list []*instance) {
	for _, inst := range list {
		if err := rc.dir.Write(instanceFile(inst.rec.ID), inst.rec); err != nil {
			rc.log.Error("cannot save a rebuilt instance record", "instance", inst.rec.ID, "error", err)
		}
	}
}

// rebuildRecord reconstructs an instance's record from its running process. On error, it returns a
// partial record.
func (rc *recovery) rebuildRecord(id string, p process.InstanceProcess) (instanceRecord, error) {
	r := instanceRecord{ID: id, Boot: rc.bootID, Pid: p.PID, Start: p.Start, Announced: true, Dir: rc.findInstanceDir(id)}
	if stored, ok := rc.records[id]; ok {
		stored.Pid, stored.Start = p.PID, p.Start
		return stored, nil
	}
	env := p.Env // it does not show whether gateways know the instance, so Offered assumes that they do
	r.Port, _ = strconv.Atoi(env[envPort])
	generation, _ := strconv.ParseInt(env[envRestartGeneration], 10, 32)
	r.Assignment = service.Assignment{
		Slot: env[envSlot], Service: env[envService], Revision: env[envRevision], RevisionUID: env[envRevisionUID], Group: env[envRevision], RestartGeneration: int32(generation),
		Token: env[envToken],
	}
	a := &r.Assignment
	if !statedir.SafeName.MatchString(a.Slot) || a.Service == "" || a.Revision == "" || r.Port <= 0 || r.Port > 65535 {
		if r.Port <= 0 || r.Port > 65535 {
			r.Port, r.Announced = 0, false // it cannot have been offered without a port
		}
		return r, fmt.Errorf("the process environment lacks a valid slot, service, revision or port")
	}
	if known, ok := rc.findAssignment(*a); ok {
		a.Group, a.Template, a.MinReady = known.Group, known.Template, known.MinReady
	} else {
		a.Template = inferTemplate(p, r)
	}
	if s := rc.slots[a.Slot]; s != nil {
		r.Restarts = s.rec.Restarts
	}
	return r, nil
}

// findAssignment returns a stored assignment with target's revision, preferably for the same slot.
func (rc *recovery) findAssignment(target service.Assignment) (service.Assignment, bool) {
	if s := rc.slots[target.Slot]; s != nil && s.rec.Assignment.Revision == target.Revision && sameRevisionUID(target, s.rec.Assignment) {
		return s.rec.Assignment, true
	}
	for _, s := range rc.slots {
		if o := s.rec.Assignment; o.Service == target.Service && o.Revision == target.Revision && sameRevisionUID(target, o) {
			return o, true
		}
	}
	for _, r := range rc.records {
		if o := r.Assignment; o.Service == target.Service && o.Revision == target.Revision && sameRevisionUID(target, o) {
			return o, true
		}
	}
	return service.Assignment{}, false
}

// inferTemplate reconstructs a running process's command, environment and directory, so that the host
// can restart it even before the control plane resends those settings.
func inferTemplate(p process.InstanceProcess, r instanceRecord) service.Template {
	t := service.Template{Env: map[string]string{}}
	args, dir := p.Command()
	for _, arg := range args {
		t.Command = append(t.Command, strings.ReplaceAll(strings.ReplaceAll(arg, "$", "$$"), strconv.Itoa(r.Port), "$(PORT)"))
	}
	reserved := []string{envPort, envService, envRevision, envRevisionUID, envSlot, envRestartGeneration, envToken, process.EnvInstance, process.EnvHost, "HOME", "TMPDIR", "PATH", "LANG"}
	for k, v := range p.Env {
		if !slices.Contains(reserved, k) {
			t.Env[k] = v
		}
	}
	if dir != filepath.Join(r.Dir, "dir") {
		t.Dir = dir
	}
	return t
}

// findInstanceDir returns an instance's directory, or "" if it does not exist.
func (rc *recovery) findInstanceDir(id string) string {
	for _, dir := range []string{rc.dir.Path(dirWork, id), filepath.Join(rc.userDir, id)} {
		if exists(dir) {
			return dir
		}
	}
	return ""
}
