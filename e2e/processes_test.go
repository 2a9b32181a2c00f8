//go:build slow

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// instanceProcesses returns the command lines, by PID, of the cluster's processes other than daemons.
// It finds workloads by their environment, shims and network helpers by their open logs, and zombies
// by their parent.
func (w *fixture) instanceProcesses(daemons []*process) map[int]string {
	pids := processesOf(w.data)
	descriptors, _ := filepath.Glob("/proc/[0-9]*/fd/*") // the pattern is valid
	for _, link := range descriptors {
		if file, _ := os.Readlink(link); strings.HasPrefix(file, w.data+"/") {
			if pid, _ := strconv.Atoi(strings.Split(link, "/")[2]); pid != os.Getpid() {
				pids = append(pids, pid)
			}
		}
	}
	found := map[int]string{}
	for i := 0; i < len(pids); i++ {
		if command, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pids[i])); err == nil {
			found[pids[i]] = strings.ReplaceAll(string(command), "\x00", " ")
			pids = append(pids, shim.Children(pids[i])...)
		}
	}
	for _, d := range daemons {
		delete(found, d.cmd.Process.Pid)
		// A host's current agent is a daemon too. The host may have its own mounts.
		locks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/root%s/host/*/agent/lock", d.cmd.Process.Pid, w.data))
		for _, lock := range locks {
			content, _ := os.ReadFile(lock)
			pid, _ := strconv.Atoi(strings.TrimSpace(string(content)))
			delete(found, pid)
		}
	}
	return found
}

// awaitProcesses waits until the cluster has exactly want() processes other than daemons.
func (w *fixture) awaitProcesses(daemons []*process, want func() int) {
	w.t.Helper()
	for deadline := time.Now().Add(hangTimeout); ; time.Sleep(250 * time.Millisecond) {
		n := want()
		found := w.instanceProcesses(daemons)
		if len(found) == n {
			return
		}
		if time.Now().After(deadline) {
			w.t.Fatalf("instances have %d processes, want %d: %#v", len(found), n, found)
		}
	}
}

// deleteAndCheckProcesses deletes the cluster's only service, and waits until only daemons are running.
func (w *fixture) deleteAndCheckProcesses(service string, daemons ...*process) {
	w.t.Helper()
	w.must("delete", service)
	w.awaitProcesses(daemons, func() int { return 0 })
}
