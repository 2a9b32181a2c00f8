// Package process runs instances as Linux processes: it starts, adopts, inspects and kills them.
// It is the only part of the host that reads /proc or sends signals. Start with [Tree].
package process

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Tree is an instance's main process, which leads a Unix session, and its descendants.
//
// Descendants are recorded periodically, because an orphan may have nothing left that links it to the
// instance. Making the host a subreaper would not show which instance an orphan belongs to, and would
// not survive a host restart.
type Tree struct {
	mainProc    *Handle
	child       *os.Process // the main process; nil if an earlier host process started it
	instance    string
	descendants atomic.Value // map[int]uint64: start times by PID, replaced as a whole

	// Used only by CheckListening.
	socket          *instanceSocket
	suspendedChecks int // consecutive checks that found the socket's process paused, as by SIGSTOP
}

// Start starts an instance's main process.
func Start(instance string, spec Spec) (*Tree, error) {
	child, err := spawn(spec)
	if err != nil {
		return nil, err
	}
	leader, err := openHandle(child.Pid, 0)
	if err != nil {
		killErr := child.Kill()
		_, waitErr := child.Wait()
		return nil, errors.Join(err, killErr, waitErr)
	}
	return &Tree{mainProc: leader, child: child, instance: instance}, nil
}

// Adopt takes over an instance's running main process, given its PID and start time from [Tree.ID].
func Adopt(instance string, pid int, start uint64) (*Tree, error) {
	leader, err := openHandle(pid, start)
	if err != nil {
		return nil, err
	}
	return &Tree{mainProc: leader, instance: instance}, nil
}

// ID returns the main process's PID and start time, which identify it until the next boot.
func (t *Tree) ID() (pid int, start uint64) { return t.mainProc.pid, t.mainProc.startTime }

// Terminate sends SIGTERM to the main process.
func (t *Tree) Terminate() error { return t.mainProc.signal(unix.SIGTERM) }

// Kill sends SIGKILL to the main process.
func (t *Tree) Kill() error { return t.mainProc.signal(unix.SIGKILL) }

// Wait blocks until the main process exits, after which the caller must call Reap. If ctx is done
// first, it returns false and leaves the processes running.
func (t *Tree) Wait(ctx context.Context) bool { return t.mainProc.Wait(ctx) }

// Reap kills the descendants and returns the main process's exit status, which is valid even on
// error. It reaps the main process last, so that its PID is not reused in the meantime.
func (t *Tree) Reap(timeout time.Duration) (status string, err error) {
	defer t.mainProc.Close()
	err = t.snapshot().killAll(timeout)
	if t.child == nil {
		return "unknown (adopted)", err
	}
	state, waitErr := t.child.Wait()
	if waitErr != nil {
		return fmt.Sprintf("unknown (%v)", waitErr), err
	}
	return state.String(), err
}

// Descendants returns the start times of the recorded descendants by PID. Do not modify the map.
func (t *Tree) Descendants() map[int]uint64 {
	known, _ := t.descendants.Load().(map[int]uint64)
	return known
}

func (t *Tree) setDescendants(procs []Info) {
	known := make(map[int]uint64, len(procs))
	for _, p := range procs {
		known[p.PID] = p.Start
	}
	t.descendants.Store(known)
}

// TrackDescendants records the current descendants of all trees with one scan of /proc.
func TrackDescendants(trees []*Tree) error {
	if len(trees) == 0 {
		return nil
	}
	all, err := List()
	if err != nil {
		return err
	}
	for _, t := range trees {
		t.setDescendants(t.snapshot().filterDescendants(all, nil))
	}
	return nil
}

func (t *Tree) snapshot() treeSnapshot { return treeSnapshot{t.mainProc, t.instance, t.Descendants()} }

// treeSnapshot holds what is needed to recognize an instance's processes during a scan of /proc.
type treeSnapshot struct {
	mainProc    *Handle
	instance    string
	descendants map[int]uint64 // start times of recorded descendants, by PID
}

// findDescendants scans /proc for the running descendants of the main process. It recognizes them by
// parent, by Unix session, by the instance ID in their environment, or from an earlier scan.
func (s treeSnapshot) findDescendants() (found []Info, err error) {
	// Repeat an empty scan: it misses the child of a process that forks and exits during the scan.
	for scan := 0; scan < 2 && len(found) == 0; scan++ {
		all, err := List()
		if err != nil {
			return nil, err
		}
		found = s.filterDescendants(all, envHasInstanceID)
	}
	return found, nil
}

// filterDescendants returns the running descendants of the main process among procs. envHasID tests
// for an instance ID in a process's environment; pass nil to skip that costly test.
func (s treeSnapshot) filterDescendants(procs []Info, envHasID func(Info, string) bool) []Info {
	reused := false // whether another process now has the main process's PID
	children := map[int][]Info{}
	for _, p := range procs {
		reused = reused || p.PID == s.mainProc.pid && p.Start != s.mainProc.startTime
		children[p.Parent] = append(children[p.Parent], p)
	}
	var out []Info
	seen := map[int]bool{os.Getpid(): true, 1: true, s.mainProc.pid: true}
	var add func(p Info)
	add = func(p Info) {
		if seen[p.PID] {
			return
		}
		seen[p.PID] = true
		if !p.Exited() {
			out = append(out, p)
		}
		for _, c := range children[p.PID] {
			add(c)
		}
	}
	if !reused {
		for _, c := range children[s.mainProc.pid] {
			add(c)
		}
	}
	for _, p := range procs {
		start, known := s.descendants[p.PID]
		if p.session == s.mainProc.pid && !reused || known && start == p.Start || envHasID != nil && !seen[p.PID] && envHasID(p, s.instance) {
			add(p)
		}
	}
	return out
}

// killAll sends SIGKILL to all descendants until none remain or the timeout expires. It rescans after
// each pass, because a process may fork before it is killed.
func (s treeSnapshot) killAll(timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	s.descendants = maps.Clone(s.descendants)
	if s.descendants == nil {
		s.descendants = map[int]uint64{}
	}
	for {
		remaining, err := s.findDescendants()
		if err != nil || len(remaining) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%d processes of instance %s are still running after SIGKILL, including pid %d (%s)", len(remaining), s.instance, remaining[0].PID, remaining[0].Name)
		}
		for _, p := range remaining {
			s.descendants[p.PID] = p.Start
		}
		for _, p := range remaining {
			_ = p.Kill(deadline) // the next scan finds survivors
		}
	}
}

// daemonizeWait is how long DescribeDaemon waits for a forked child to detach with setsid.
const daemonizeWait = 250 * time.Millisecond

// DescribeDaemon returns a message about a process that the main process left in the background. It
// returns "" if there is none or the main process failed. Call it between Wait and Reap.
func (t *Tree) DescribeDaemon() string {
	if p, err := Stat(t.mainProc.pid); err == nil && p.Start == t.mainProc.startTime && p.exit != 0 {
		return ""
	}
	for deadline := time.Now().Add(daemonizeWait); ; time.Sleep(daemonizeWait / 50) {
		procs, _ := t.snapshot().findDescendants() // Reap reports a failing scan
		for _, p := range procs {
			if p.session != t.mainProc.pid {
				return daemonizedMessage(p)
			}
		}
		if len(procs) == 0 {
			return ""
		}
		t.setDescendants(procs)
		if time.Now().After(deadline) {
			return fmt.Sprintf("%s (pid %d) kept running after the main process exited; run it in the foreground", procs[0].Name, procs[0].PID)
		}
	}
}

func daemonizedMessage(p Info) string {
	return fmt.Sprintf("%s (pid %d) detached as a daemon; run it in the foreground", p.Name, p.PID)
}
