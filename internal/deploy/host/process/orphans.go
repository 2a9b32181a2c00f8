package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/shim"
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
			_ = p.Kill(deadline) // the next scan finds survivors
		}
	}
}

// findOrphans returns the processes that have the instance's Unix session, output pipe or ID, and
// their descendants. It uses no stored PIDs, which may have been reused.
func (inst *Instance) findOrphans() ([]Info, error) {
	all, err := List()
	pipe, _ := os.ReadFile(filepath.Join(inst.ref.StateDir, filePipe))
	sessions := append([]int{inst.status.PID}, inst.status.Helpers...)
	found := map[int]bool{}
	for _, p := range all {
		if p.session != 0 && slices.Contains(sessions, p.session) ||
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
