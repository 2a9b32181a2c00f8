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
	log           *slog.Logger
	dir           *statedir.Dir
	boot, userDir string
	records       map[string]instanceRecord // intact records by instance ID
	leaders       map[string]process.Found  // main processes by instance ID
	slots         map[string]*slot
	corruptSlots  map[string]bool
	adoptLocked   func(instanceRecord) (in *instance, running bool)
}

// findMainProcesses returns the main process of each instance, by instance ID, on the host whose ID
// is marker. The main process is the instance's oldest session leader.
func findMainProcesses(marker string) (map[string]process.Found, error) {
	all, err := process.Discover()
	leaders := map[string]process.Found{}
	for _, p := range slices.Backward(all) {
		id := p.Env[process.EnvInstance]
		if p.SessionLeader && p.Env[process.EnvHost] == marker && statedir.SafeName.MatchString(id) {
			leaders[id] = p
		}
	}
	return leaders, err
}

// rebuildSlotsLocked recreates corrupt slot records from their instances' records or processes, and
// the missing slot record of any running instance with a valid record. If several instances claim a
// slot, it copies the assignment with the highest restart generation. If they belong to different
// revision UIDs, it copies that of the instance that started last.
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
		_, running := rc.leaders[id]
		if rc.corruptSlots[r.Assignment.Slot] || running {
			consider(r)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(rc.leaders)) {
		if slot := rc.leaders[id].Env[envSlot]; rc.corruptSlots[slot] && rc.records[id].ID == "" {
			if r, err := rc.rebuildRecord(id, rc.leaders[id]); err == nil {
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

// adoptUnrecordedLocked takes over running processes that have no complete record on disk. A process
// is kept if its slot is still assigned and has room, and is otherwise drained and stopped. rebuilt
// lists the instances that were kept, and lost lists those that exited in the meantime.
func (rc *recovery) adoptUnrecordedLocked() (rebuilt, lost []*instance) {
	for _, id := range slices.Sorted(maps.Keys(rc.leaders)) {
		if rc.records[id].Pid != 0 {
			continue // already adopted, or its main process has exited
		}
		p := rc.leaders[id]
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
		switch in, running := rc.adoptLocked(r); {
		case !running:
			lost = append(lost, in)
		case belongs:
			rebuilt = append(rebuilt, in)
		}
	}
	return rebuilt, lost
}

// saveRebuilt persists rebuilt instance records. Errors are only logged, because the next startup can
// rebuild them again.
func (rc *recovery) saveRebuilt(list []*instance) {
	for _, in := range list {
		if err := rc.dir.Write(instanceFile(in.rec.ID), in.rec); err != nil {
			rc.log.Error("cannot save a rebuilt instance record", "instance", in.rec.ID, "error", err)
		}
	}
}

// rebuildRecord reconstructs an instance's record from the environment of its process p, assuming
// that gateways know about the instance. Other settings are copied from another record of the same
// revision or, failing that, inferred. On error, it returns a partial record.
func (rc *recovery) rebuildRecord(id string, p process.Found) (instanceRecord, error) {
	r := instanceRecord{ID: id, Boot: rc.boot, Pid: p.PID, Start: p.Start, Offered: true, Dir: rc.findInstanceDir(id)}
	if stored, ok := rc.records[id]; ok {
		stored.Pid, stored.Start = p.PID, p.Start
		return stored, nil
	}
	env := p.Env
	r.Port, _ = strconv.Atoi(env[envPort])
	generation, _ := strconv.ParseInt(env[envRestartGeneration], 10, 32)
	r.Assignment = service.Assignment{
		Slot: env[envSlot], Service: env[envService], Revision: env[envRevision], RevisionUID: env[envRevisionUID], Group: env[envRevision], RestartGeneration: int32(generation),
		Token: env[envToken],
	}
	a := &r.Assignment
	if !statedir.SafeName.MatchString(a.Slot) || a.Service == "" || a.Revision == "" || r.Port <= 0 || r.Port > 65535 {
		if r.Port <= 0 || r.Port > 65535 {
			r.Port, r.Offered = 0, false // it cannot have been offered without a port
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

// findAssignment returns a stored assignment of a's revision, preferring that of the same slot.
func (rc *recovery) findAssignment(a service.Assignment) (service.Assignment, bool) {
	if s := rc.slots[a.Slot]; s != nil && s.rec.Assignment.Revision == a.Revision && sameRevisionUID(a, s.rec.Assignment) {
		return s.rec.Assignment, true
	}
	for _, s := range rc.slots {
		if o := s.rec.Assignment; o.Service == a.Service && o.Revision == a.Revision && sameRevisionUID(a, o) {
			return o, true
		}
	}
	for _, r := range rc.records {
		if o := r.Assignment; o.Service == a.Service && o.Revision == a.Revision && sameRevisionUID(a, o) {
			return o, true
		}
	}
	return service.Assignment{}, false
}

// inferTemplate reconstructs a running process's command, environment and directory, so that the host
// can restart it even before the control plane resends those settings.
func inferTemplate(p process.Found, r instanceRecord) service.Template {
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
