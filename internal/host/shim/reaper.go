package shim

import (
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// KillTimeout is how long a shim waits for processes to exit after SIGKILL.
const KillTimeout = 10 * time.Second

const (
	killRetryDelay      = 50 * time.Millisecond
	prSetChildSubreaper = 36 // see prctl(2)
)

// reaper owns the shim's child processes. These include all orphaned descendants, because the shim is
// a subreaper. Children are reaped only with mu held, so their IDs cannot be reused while it is.
type reaper struct {
	reaped  chan struct{} // signaled after children exit
	network *network      // nil unless all children have one

	mu       sync.Mutex
	awaited  map[int]chan syscall.WaitStatus // by PID
	closed   bool                            // killAll has been called
	confined confinedThread                  // nil until a command needs it

	unclaimed map[int]syscall.WaitStatus // by PID; see keepExits
	keepers   int
}

func newReaper() (*reaper, error) {
	if _, _, errno := syscall.RawSyscall(syscall.SYS_PRCTL, prSetChildSubreaper, 1, 0); errno != 0 {
		return nil, fmt.Errorf("cannot become a subreaper: %w", errno)
	}
	if _, err := os.Stat("/proc/thread-self/children"); err != nil {
		return nil, fmt.Errorf("cannot track processes without the kernel option CONFIG_PROC_CHILDREN: %w", err)
	}
	r := &reaper{reaped: make(chan struct{}, 1), awaited: map[int]chan syscall.WaitStatus{}}
	exits := make(chan os.Signal, 1)
	signal.Notify(exits, syscall.SIGCHLD)
	go func() {
		for range exits {
			r.mu.Lock()
			r.reapLocked()
			r.mu.Unlock()
			select {
			case r.reaped <- struct{}{}:
			default:
			}
		}
	}()
	return r, nil
}

// reapLocked collects the children that have exited, and reports whether others remain.
func (r *reaper) reapLocked() bool {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG|syscall.WALL, nil)
		if pid <= 0 {
			return !errors.Is(err, syscall.ECHILD)
		}
		if exited := r.awaited[pid]; exited != nil && !status.Stopped() {
			exited <- status
			delete(r.awaited, pid)
		} else if r.keepers > 0 && !status.Stopped() {
			r.unclaimed[pid] = status
		}
	}
}

// spawn starts a child, and returns its ID and a channel that receives its exit status.
func (r *reaper) spawn(cmd Command, outputFD, readyFD uintptr) (int, <-chan syscall.WaitStatus, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return 0, nil, errors.New("the instance has exited")
	}
	stdio, closeStdio, err := OpenStdio(cmd.Stdio, cmd.Terminal) // here, because a confined thread may not see them
	if err != nil {
		return 0, nil, err
	}
	defer closeStdio()
	cmd.stdio = stdio
	pid, err := r.startLocked(cmd, outputFD, readyFD)
	if err != nil {
		return 0, nil, err
	}
	r.awaited[pid] = make(chan syscall.WaitStatus, 1)
	return pid, r.awaited[pid], nil
}

func (r *reaper) startLocked(cmd Command, outputFD, readyFD uintptr) (pid int, err error) {
	if cmd.PrivateTemp == "" && r.network == nil {
		return startProcess(cmd, outputFD, readyFD)
	}
	if r.confined == nil {
		if r.confined, err = newConfinedThread(cmd.PrivateTemp, cmd.Mounts, r.network); err != nil {
			return 0, err
		}
	}
	r.confined.run(func() { pid, err = startProcess(cmd, outputFD, readyFD) })
	return pid, err
}

// follow returns a channel that receives an orphan's exit status, or nil if pid is not a child.
func (r *reaper) follow(pid int) <-chan syscall.WaitStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	if status, ok := r.unclaimed[pid]; ok {
		exited := make(chan syscall.WaitStatus, 1)
		exited <- status
		return exited
	}
	if !slices.Contains(Children(os.Getpid()), pid) {
		return nil
	}
	r.awaited[pid] = make(chan syscall.WaitStatus, 1)
	return r.awaited[pid]
}

// signalGroup signals the process group that a child created, or else only the child.
func (r *reaper) signalGroup(pid int, sig syscall.Signal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if syscall.Kill(-pid, sig) != nil && r.awaited[pid] != nil {
		_ = syscall.Kill(pid, sig) // killAll reports survivors
	}
}

func groupExists(id int) bool { return !errors.Is(syscall.Kill(-id, 0), syscall.ESRCH) }

// killAll kills all descendants. Killing a child turns its children into the shim's, so it repeats
// until none are left.
func (r *reaper) killAll() error {
	for deadline := time.Now().Add(KillTimeout); r.killChildren(); {
		if time.Now().After(deadline) {
			return fmt.Errorf("processes %v are still running after SIGKILL", Children(os.Getpid()))
		}
		select {
		case <-r.reaped:
		case <-time.After(killRetryDelay):
		}
	}
	return nil
}

// killChildren sends SIGKILL to the process group of each child, which also stops processes that
// keep forking. It reports whether there were any children.
func (r *reaper) killChildren() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	if !r.reapLocked() {
		return false
	}
	for _, pid := range Children(os.Getpid()) {
		if group, err := syscall.Getpgid(pid); err == nil && group > 1 {
			_ = syscall.Kill(-group, syscall.SIGKILL) // the next pass finds survivors
		}
	}
	return true
}

// describeDaemon describes an orphan that is still running, or returns "" if there is none.
func (r *reaper) describeDaemon() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reapLocked()
	for _, pid := range Children(os.Getpid()) {
		name, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/comm")
		if err == nil && r.awaited[pid] == nil {
			return fmt.Sprintf("%s (pid %d) detached as a daemon; run it in the foreground", strings.TrimSpace(string(name)), pid)
		}
	}
	return ""
}

// Children returns the IDs of a process's children. It may miss some while others are exiting.
func Children(pid int) []int {
	dir := "/proc/" + strconv.Itoa(pid) + "/task/"
	threads, _ := os.ReadDir(dir) // a process or thread that has exited has no children
	var children []int
	for _, thread := range threads {
		list, _ := os.ReadFile(dir + thread.Name() + "/children")
		for field := range strings.FieldsSeq(string(list)) {
			if child, err := strconv.Atoi(field); err == nil {
				children = append(children, child)
			}
		}
	}
	return children
}
