package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// killOrphans kills the processes of an instance whose shim has died or does not respond. It repeats
// its scan of /proc until it finds none, because a process may fork before it is killed.
func (inst *Instance) killOrphans() error {
	for deadline := time.Now().Add(shim.KillTimeout); ; {
		orphans, err := inst.findOrphans()
		if err != nil || len(orphans) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s (pid %d) is still running after SIGKILL", orphans[0].Name, orphans[0].PID)
		}
		for _, p := range orphans {
			p.kill(deadline) // the next scan finds survivors
		}
	}
}

// envStateDir is the environment variable that tells [KillAbandoned] where a shim's state directory was.
const envStateDir = "FAIRLEAD_SHIM_DIR"

// KillAbandoned kills the shims whose state directories were below parent and have been deleted or moved, and their
// instances, which no host can adopt or stop. It spares those for whose present directory hasHost is true. It returns
// the former directories, relative to parent.
func KillAbandoned(parent string, hasHost func(stateDir string) bool) (names []string, _ error) {
	all, err := List()
	deadline := time.Now().Add(shim.KillTimeout)
	for _, p := range all {
		env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", p.PID))
		_, name, found := strings.Cut(string(env), "\x00"+envStateDir+"="+parent+"/")
		name, _, _ = strings.Cut(name, "\x00")
		// A path that is missing here may exist in the shim's mount namespace, if its host runs in a container.
		if !found || !isMissing(filepath.Join(parent, name)) || !isMissing(fmt.Sprintf("/proc/%d/root%s/%s", p.PID, parent, name)) {
			continue
		}
		if dir := presentStateDir(p.PID); dir != "" && hasHost(dir) {
			continue
		}
		for _, pid := range slices.Backward(withDescendants(p.PID)) { // the shim last, because it adopts orphans
			if process, err := Stat(pid); err == nil {
				process.kill(deadline)
			}
		}
		names = append(names, name)
	}
	return names, err
}

// presentStateDir returns where a shim's state directory is now, or "" if it has been deleted. The shim keeps a
// file in it open.
func presentStateDir(pid int) string {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	for _, fd := range descriptors {
		if target, _ := os.Readlink(fd); filepath.Base(target) == fileExit {
			return filepath.Dir(target)
		}
	}
	return ""
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, os.ErrNotExist)
}

// recordSteps stores the identities of the steps' processes. Nothing else identifies one that
// is exiting: it has lost its environment, but may still hold locks and ports.
func (inst *Instance) recordSteps() {
	var text strings.Builder
	boot, _ := BootID() // a host does not start without it
	pids := inst.stepPIDs()
	for _, s := range inst.status.Sidecars { // none has started, so none has exited
		pids = append(pids, s.PID)
	}
	for _, pid := range pids {
		if p, err := Stat(pid); err == nil {
			fmt.Fprintln(&text, p.identity(boot))
		}
	}
	// Without this file, as on a full disk, findOrphans still has its other criteria.
	_ = os.WriteFile(filepath.Join(inst.ref.StateDir, fileSteps), []byte(text.String()), 0o600)
}

// stepPIDs returns the main and helper processes, if the shim has reported them to this host process.
func (inst *Instance) stepPIDs() []int { return append([]int{inst.status.PID}, inst.status.Helpers...) }

// identity distinguishes a process from later ones with the same PID, even across reboots.
func (i Info) identity(bootID string) string {
	return fmt.Sprintf("%s/%d/%d", bootID, i.PID, i.Start)
}

// findOrphans returns the recorded steps, the processes that have the instance's Unix session, output
// pipe or ID, and their descendants.
func (inst *Instance) findOrphans() ([]Info, error) {
	all, err := List()
	boot, _ := BootID()
	pipe, _ := os.ReadFile(filepath.Join(inst.ref.StateDir, filePipe))
	recorded, _ := os.ReadFile(filepath.Join(inst.ref.StateDir, fileSteps))
	steps, sessions := strings.Fields(string(recorded)), inst.stepPIDs()
	found := map[int]bool{}
	for _, p := range all {
		if slices.Contains(steps, p.identity(boot)) ||
			p.session != 0 && slices.Contains(sessions, p.session) ||
			len(pipe) > 0 && (pipeID(p.PID, 1) == string(pipe) || pipeID(p.PID, 2) == string(pipe)) ||
			p.HasInstanceID(inst.ref.ID) {
			for _, pid := range withDescendants(p.PID) {
				found[pid] = true
			}
		}
	}
	return slices.DeleteFunc(all, func(p Info) bool { return !found[p.PID] || p.Exited() }), err
}

// pipeID identifies the pipe at a process's file descriptor, even across reboots. It returns "" if
// there is none.
func pipeID(pid int, fd uintptr) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
	if !strings.HasPrefix(name, "pipe:") {
		return ""
	}
	boot, _ := BootID() // a host does not start without it
	return boot + " " + name
}

// HasInstanceID reports whether the process's environment is readable and has the instance's ID.
func (i Info) HasInstanceID(id string) bool {
	env, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", i.PID))
	return strings.Contains("\x00"+string(env), "\x00"+driver.EnvInstance+"="+id+"\x00")
}

// withDescendants returns pid and its descendants, parents first.
func withDescendants(pid int) []int {
	pids := []int{pid}
	for i := 0; i < len(pids); i++ {
		pids = append(pids, shim.Children(pids[i])...)
	}
	return pids
}
