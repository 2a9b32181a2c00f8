package shim

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// sendStopSignal asks the workload to exit, and resumes it if it is suspended.
func (s *shim) sendStopSignal() {
	if s.mainIsInit {
		for _, pid := range stopTargets(s.status.PID, s.stopSignal) {
			_ = syscall.Kill(pid, s.stopSignal) // it may have exited
		}
	} else {
		s.children.signalGroup(s.status.PID, s.stopSignal)
	}
	s.children.signalGroup(s.status.PID, syscall.SIGCONT)
}

// stopTargets returns the processes to signal in the tree rooted at pid. One that handles sig is
// responsible for its descendants. Wrappers are skipped, because they would exit before the
// application and end the PID namespace.
func stopTargets(pid int, sig syscall.Signal) (targets []int) {
	// npm handles signals, but only passes them to the shell that runs its script.
	if !HandlesSignal(pid, sig) || strings.HasPrefix(readProc(pid, "comm"), "npm ") {
		for _, child := range Children(pid) {
			targets = append(targets, stopTargets(child, sig)...)
		}
	}
	if len(targets) == 0 {
		return []int{pid}
	}
	return targets
}

// HandlesSignal reports whether a process catches, blocks or may be waiting for sig.
func HandlesSignal(pid int, sig syscall.Signal) bool {
	return inSignalMask(pid, sig, "SigCgt", "SigBlk") ||
		strings.Contains(readProc(pid, "wchan"), "sigtimedwait") // sigwait unblocks its signals
}

// IgnoresSignal reports whether a process has chosen to ignore sig.
func IgnoresSignal(pid int, sig syscall.Signal) bool { return inSignalMask(pid, sig, "SigIgn") }

func inSignalMask(pid int, sig syscall.Signal, masks ...string) bool {
	for line := range strings.Lines(readProc(pid, "status")) {
		if name, value, _ := strings.Cut(line, ":"); slices.Contains(masks, name) {
			if mask, _ := strconv.ParseUint(strings.TrimSpace(value), 16, 64); mask&(1<<(sig-1)) != 0 {
				return true
			}
		}
	}
	return false
}

// readProc returns a file in /proc/PID, or "" if the process has exited.
func readProc(pid int, name string) string {
	data, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + name)
	return string(data)
}
