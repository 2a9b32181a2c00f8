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
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// recovery reconstructs corrupt slot and instance records at startup, from the remaining records
// and the environments of running processes. Its Locked methods need the supervisor's lock.
type recovery struct {
	log           *slog.Logger
	dir           *statedir.Dir
	boot, userDir string
	records       map[string]record        // intact records by instance ID
	leaders       map[string]process.Found // main processes by instance ID
	slots         map[string]*slot
	damagedSlots  map[string]bool
	adoptLocked   func(record) (in *instance, running bool)
}

// findMainProcesses returns the oldest session leader of each instance of this host. A main process
// always leads a session, and any descendant that does so started later.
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

// rebuildSlotsLocked makes again the slots whose records are damaged: from a
// whole record of an instance in it, or else from its process: that of the
// highest round, of two lives of its name of the one that began last. A running
// process whose own record is whole keeps its slot though that one's is lost.
func (rc *recovery) rebuildSlotsLocked() {
	found := map[string]slotRecord{} // :: slot → its record
	started := map[string]uint64{}   // :: slot → start of the process that told of it
	offer := func(r record) {
		was, ok := found[r.Assignment.Slot]
		newer := r.Assignment.Round > was.Assignment.Round
		if ok && !sameLife(r.Assignment, was.Assignment) {
			newer = r.Start > started[r.Assignment.Slot]
		}
		if !ok || newer {
			found[r.Assignment.Slot] = slotRecord{Assignment: r.Assignment, Restarts: r.Restarts, Port: r.Port}
			started[r.Assignment.Slot] = r.Start
		}
	}
	for id, r := range rc.records {
		_, running := rc.leaders[id]
		if rc.damagedSlots[r.Assignment.Slot] || running {
			offer(r)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(rc.leaders)) {
		if slot := rc.leaders[id].Env[envSlot]; rc.damagedSlots[slot] && rc.records[id].ID == "" {
			if r, err := rc.recordOf(id, rc.leaders[id]); err == nil {
				offer(r)
			}
		}
	}
	for name, r := range found {
		if rc.slots[name] != nil {
			continue
		}
		rc.log.Warn("a slot is rebuilt from what runs in it", "slot", name, "revision", r.Assignment.Revision)
		if err := rc.dir.Write(slotFile(name), r); err != nil {
			rc.log.Error("a rebuilt slot is not recorded", "slot", name, "error", err)
		}
		rc.slots[name] = newSlot(r)
	}
}

// adoptCarriersLocked takes over processes that no whole record knows, each
// into its slot while that is assigned and has room for it, otherwise into a
// slot of its own that is being stopped: withdrawn, drained, then ended.
func (rc *recovery) adoptCarriersLocked() (rebuilt, lost []*instance) {
	for _, id := range slices.Sorted(maps.Keys(rc.leaders)) {
		if rc.records[id].Pid != 0 {
			continue // adopted, or left over from a first process that is known to have ended
		}
		p := rc.leaders[id]
		r, err := rc.recordOf(id, p)
		s := rc.slots[r.Assignment.Slot]
		belongs := err == nil && s != nil && len(s.instances) < 2 && s.rec.Assignment.Revision == r.Assignment.Revision &&
			sameLife(r.Assignment, s.rec.Assignment)
		if !belongs {
			rc.log.Warn("a stray process is withdrawn and drained", "pid", p.PID, "program", p.Name, "instance", id, "slot", r.Assignment.Slot, "error", err)
			r.Assignment.Slot = "stray-" + id
			s = newSlot(slotRecord{Assignment: r.Assignment, Stop: &service.Stop{Slot: r.Assignment.Slot, Reason: "it belongs to no slot"}})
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

// keepRebuilt puts the records of instances on disk that were damaged. A stray
// is recorded nowhere: until it has ended it is found as it was this time, as
// is one whose record cannot be written.
func (rc *recovery) keepRebuilt(list []*instance) {
	for _, in := range list {
		if err := rc.dir.Write(instanceFile(in.rec.ID), in.rec); err != nil {
			rc.log.Error("a rebuilt instance is not recorded", "instance", in.rec.ID, "error", err)
		}
	}
}

// recordOf is what the environment of a process says of its instance. Gateways
// may have been told of it. Its request group and limits are those of its
// revision as another record has them; when none does, the group that a
// revision has by default is assumed until control assigns. The error says what cannot be known; the record
// holds the rest.
func (rc *recovery) recordOf(id string, p process.Found) (record, error) {
	r := record{ID: id, Boot: rc.boot, Pid: p.PID, Start: p.Start, Offered: true, Folder: rc.folderOf(id)}
	if whole, ok := rc.records[id]; ok {
		whole.Pid, whole.Start = p.PID, p.Start
		return whole, nil
	}
	env := p.Env
	r.Port, _ = strconv.Atoi(env[envPort])
	round, _ := strconv.ParseInt(env[envRound], 10, 32)
	r.Assignment = service.Assignment{
		Slot: env[envSlot], Service: env[envService], Revision: env[envRevision], Minted: env[envMinted], Group: env[envRevision], Round: int32(round),
		Token: env[envToken],
	}
	a := &r.Assignment
	if !statedir.SafeName.MatchString(a.Slot) || a.Service == "" || a.Revision == "" || r.Port <= 0 || r.Port > 65535 {
		if r.Port <= 0 || r.Port > 65535 {
			r.Port, r.Offered = 0, false // no gateway can know it
		}
		return r, fmt.Errorf("its environment does not name its slot, service, revision and port")
	}
	if known, ok := rc.assignmentOfRevision(*a); ok {
		a.Group, a.Template, a.Dwell = known.Group, known.Template, known.Dwell
	} else {
		a.Template = templateOf(p, r)
	}
	if s := rc.slots[a.Slot]; s != nil {
		r.Restarts = s.rec.Restarts
	}
	return r, nil
}

// assignmentOfRevision finds a whole assignment of the same revision: its own
// slot's, or another's, which differs in slot and round only.
func (rc *recovery) assignmentOfRevision(a service.Assignment) (service.Assignment, bool) {
	if s := rc.slots[a.Slot]; s != nil && s.rec.Assignment.Revision == a.Revision && sameLife(a, s.rec.Assignment) {
		return s.rec.Assignment, true
	}
	for _, s := range rc.slots {
		if o := s.rec.Assignment; o.Service == a.Service && o.Revision == a.Revision && sameLife(a, o) {
			return o, true
		}
	}
	for _, r := range rc.records {
		if o := r.Assignment; o.Service == a.Service && o.Revision == a.Revision && sameLife(a, o) {
			return o, true
		}
	}
	return service.Assignment{}, false
}

// templateOf makes a template of what runs, when no record of its revision is
// whole: it starts the same program again until control assigns anew.
func templateOf(p process.Found, r record) service.Template {
	t := service.Template{Env: map[string]string{}}
	args, dir := p.Command()
	for _, arg := range args {
		t.Command = append(t.Command, strings.ReplaceAll(strings.ReplaceAll(arg, "$", "$$"), strconv.Itoa(r.Port), "$(PORT)"))
	}
	reserved := []string{envPort, envService, envRevision, envMinted, envSlot, envRound, envToken, process.EnvInstance, process.EnvHost, "HOME", "TMPDIR", "PATH", "LANG"}
	for k, v := range p.Env {
		if !slices.Contains(reserved, k) {
			t.Env[k] = v
		}
	}
	if dir != filepath.Join(r.Folder, "dir") {
		t.Dir = dir
	}
	return t
}

// folderOf finds the folder that an instance was given; empty when it is not there.
func (rc *recovery) folderOf(id string) string {
	for _, dir := range []string{rc.dir.Path(dirWork, id), filepath.Join(rc.userDir, id)} {
		if exists(dir) {
			return dir
		}
	}
	return ""
}
