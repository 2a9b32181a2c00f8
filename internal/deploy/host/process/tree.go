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

// Tree is an instance's main process, which leads a session, and its descendants.
//
// A descendant that clears its environment and leaves the session can be recognized only through
// its parent, so descendants are recorded while the parent is alive. Making the host a subreaper
// would not show which instance an orphan belongs to, and would not survive a host restart.
type Tree struct {
	leader      *Handle
	child       *os.Process // nil if adopted
	instance    string
	descendants atomic.Value // map[int]uint64, replaced as a whole

	// Used only by Inspect.
	socket        *ownSocket
	stoppedChecks int
}

// Start starts an instance's main process.
func Start(instance string, spec Spec) (*Tree, error) {
	child, err := spawn(spec)
	if err != nil {
		return nil, err
	}
	leader, err := hold(child.Pid, 0)
	if err != nil {
		killErr := child.Kill()
		_, waitErr := child.Wait()
		return nil, errors.Join(err, killErr, waitErr)
	}
	return &Tree{leader: leader, child: child, instance: instance}, nil
}

// Adopt takes over a running main process, given the values that ID returned.
func Adopt(instance string, pid int, start uint64) (*Tree, error) {
	leader, err := hold(pid, start)
	if err != nil {
		return nil, err
	}
	return &Tree{leader: leader, instance: instance}, nil
}

// ID returns the main process's PID and start time, which identify it until the next boot.
func (t *Tree) ID() (pid int, start uint64) { return t.leader.pid, t.leader.start }

// Terminate sends SIGTERM to the main process.
func (t *Tree) Terminate() error { return t.leader.signal(unix.SIGTERM) }

// Kill sends SIGKILL to the main process.
func (t *Tree) Kill() error { return t.leader.signal(unix.SIGKILL) }

// Wait blocks until the main process exits, after which the caller must call Reap. If ctx is done
// first, it returns false and leaves the processes running.
func (t *Tree) Wait(ctx context.Context) bool { return t.leader.Wait(ctx) }

// Reap kills the descendants and returns the main process's exit status, even with an error. The
// main process is reaped last, so that its PID cannot become another session's ID in the meantime.
func (t *Tree) Reap(timeout time.Duration) (status string, err error) {
	defer t.leader.Close()
	err = t.family().killAll(timeout)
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

func (t *Tree) record(members []Info) {
	known := make(map[int]uint64, len(members))
	for _, p := range members {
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
		t.record(t.family().among(all, nil))
	}
	return nil
}

func (t *Tree) family() family { return family{t.leader, t.instance, t.Descendants()} }

// family is a snapshot of the facts that identify the processes of a Tree.
type family struct {
	leader   *Handle
	instance string
	kin      map[int]uint64 // :: pid → start of descendants seen earlier
}

// members are the running processes of a family besides its leader: those of
// its session, those that left it but carry its identity or were seen to
// descend from it, and what descends from any of these.
//
// One look that finds none proves nothing: a process that is listed may fork
// and end before it is read, and its child is not in the list. The next look
// has that child.
func (f family) members() (found []Info, err error) {
	for look := 0; look < 2 && len(found) == 0; look++ {
		all, err := List()
		if err != nil {
			return nil, err
		}
		found = f.among(all, carries)
	}
	return found, nil
}

// among finds the members among all processes; carries may be nil, which spares
// reading every environment.
func (f family) among(all []Info, carries func(Info, string) bool) []Info {
	reused := false // the number of an ended, reaped leader belongs to someone else
	children := map[int][]Info{}
	for _, p := range all {
		reused = reused || p.PID == f.leader.pid && p.Start != f.leader.start
		children[p.Parent] = append(children[p.Parent], p)
	}
	var out []Info
	seen := map[int]bool{os.Getpid(): true, 1: true, f.leader.pid: true}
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
		for _, c := range children[f.leader.pid] {
			add(c)
		}
	}
	for _, p := range all {
		start, known := f.kin[p.PID]
		if p.session == f.leader.pid && !reused || known && start == p.Start || carries != nil && !seen[p.PID] && carries(p, f.instance) {
			add(p)
		}
	}
	return out
}

// killAll ends every member with SIGKILL and returns when none is left, or
// with an error after the given time. It looks again each time: a process may
// fork while it is being killed.
func (f family) killAll(most time.Duration) error {
	deadline := time.Now().Add(most)
	f.kin = maps.Clone(f.kin)
	if f.kin == nil {
		f.kin = map[int]uint64{}
	}
	for {
		left, err := f.members()
		if err != nil || len(left) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%d processes of instance %s do not end, %d (%s) among them", len(left), f.instance, left[0].PID, left[0].Name)
		}
		for _, p := range left {
			f.kin[p.PID] = p.Start
		}
		for _, p := range left {
			_ = p.Kill(deadline) // the next scan finds survivors
		}
	}
}

// settle is how long processes that are left when the first one ends well are
// given to show where they go: one that puts itself into the background first
// forks, and then leaves.
const settle = 250 * time.Millisecond

// Daemonized describes a process that keeps running after the main process exited with status 0,
// or returns "" if there is none. Call it between Wait and Reap.
func (t *Tree) Daemonized() string {
	if p, err := Stat(t.leader.pid); err == nil && p.Start == t.leader.start && p.exit != 0 {
		return ""
	}
	for deadline := time.Now().Add(settle); ; time.Sleep(settle / 50) {
		procs, _ := t.family().members() // Reap reports a failing scan
		for _, p := range procs {
			if p.session != t.leader.pid {
				return leftDetail(p)
			}
		}
		if len(procs) == 0 {
			return ""
		}
		t.record(procs)
		if time.Now().After(deadline) {
			return fmt.Sprintf("%s went on (pid %d) when its first process ended: run it in the foreground", procs[0].Name, procs[0].PID)
		}
	}
}

func leftDetail(p Info) string {
	return fmt.Sprintf("%s left its session (pid %d): run it in the foreground", p.Name, p.PID)
}
