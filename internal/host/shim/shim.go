package shim

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/container/pid1"
)

// The file descriptors that a shim inherits.
const (
	outputReadFD  = 0 // the pipe that carries the instance's output
	outputWriteFD = 1
	listenerFD    = 3
)

// exitFileSize is the disk space, in bytes, that is reserved for the exit status.
const exitFileSize = 1024

func init() {
	if len(os.Args) == 0 || os.Args[0] != Name {
		return
	}
	main := run
	if os.Args[len(os.Args)-1] == ArgCheck {
		main = printNetworkProblem
	}
	if main() != nil {
		syscall.Exit(1)
	}
	syscall.Exit(0)
}

// shim supervises one instance.
type shim struct {
	spec     Spec
	status   Status // constant once the instance has started
	children *reaper
	log      *logWriter
	group    group
	exitFile *os.File

	finishMainOutput func()
	runningHelpers   int

	stopSignal  syscall.Signal
	mainIsInit  bool
	mainExited  <-chan syscall.WaitStatus
	helperExits chan string   // receives a description of each
	stops       chan Op       // OpTerminate or OpKill
	fatalSignal atomic.Uint32 // the signal in place of which the main process was killed

	mu       sync.Mutex
	watchers map[*os.File]bool    // connections that await the Exit
	exposed  map[string]io.Closer // listeners by [Exposure.IP]
}

func run() error {
	// Signals meant for the host, as from pkill, must not end the instance. They are caught rather than
	// ignored, because the workload would inherit ignored signals.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	_ = os.WriteFile("/proc/self/comm", []byte("instance-shim"), 0) // only for display

	s := &shim{stops: make(chan Op), watchers: map[*os.File]bool{}, exposed: map[string]io.Closer{}}
	listener, err := inherit(listenerFD)
	if err != nil {
		return err
	}
	fd, err := accept(listener)
	if err != nil {
		return err
	}
	host := os.NewFile(uintptr(fd), "host")
	requests := json.NewDecoder(host)
	if err := requests.Decode(&s.spec); err != nil {
		return err
	}
	if err := s.open(); err != nil {
		return reply(host, Status{Failure: asFailure(err)})
	}
	if err := s.start(); err != nil {
		_ = s.children.killAll() // the first error is more useful
		s.finishOutput()
		return reply(host, Status{Failure: asFailure(err)})
	}
	s.watch(host)
	go func() {
		if s.serve(host, requests); s.spec.Transient {
			s.stops <- OpKill
		}
	}()
	go acceptEach(listener, func(fd int) {
		conn := os.NewFile(uintptr(fd), "host")
		go s.serve(conn, json.NewDecoder(conn))
	})
	return s.finish(s.awaitExit())
}

// open acquires everything that the shim needs to record the instance's output and exit.
func (s *shim) open() (err error) {
	if s.children, err = newReaper(); err != nil {
		return err
	}
	if s.exitFile, err = os.OpenFile(s.spec.ExitPath, os.O_WRONLY|os.O_CREATE, 0o600); err != nil {
		return err
	}
	_, _ = s.exitFile.Write(make([]byte, exitFileSize)) // a full disk must not prevent the start
	pipe, err := inherit(outputReadFD)
	if err != nil {
		return err
	}
	s.log = &logWriter{file: LogFile{Path: s.spec.LogPath, Limits: s.spec.LogLimits}}
	if slices.ContainsFunc(s.spec.Steps, func(step Step) bool { return step.Name != "" }) {
		s.finishMainOutput = copyLines(pipe, s.log, "")
	} else {
		s.finishMainOutput = copyOutput(pipe, s.log).finish
	}
	s.children.network, err = startNetwork(s.spec.Network)
	return err
}

// awaitExit handles requests to stop, and returns when the main process has exited. After
// OpTerminate it also waits for the rest of the process group, because a wrapper such as sh or npm
// may exit long before the application. It then stops the sidecars.
func (s *shim) awaitExit() (exit Exit) {
	var (
		pid            = s.status.PID
		graceEnd       <-chan time.Time // nil until OpTerminate
		exited, killed bool
		failed         *member // the sidecar that began the stop
	)
	kill := func() {
		killed = true
		s.group.stopping.Store(true)
		s.children.signalGroup(pid, syscall.SIGKILL)
	}
	terminate := func() {
		graceEnd = time.After(s.spec.GracePeriod)
		s.group.stopping.Store(true)
		s.sendStopSignal()
	}
	for !exited || graceEnd != nil && !killed && groupExists(pid) {
		select {
		case exit.Status = <-s.mainExited:
			exited = true
		case <-s.children.reaped:
		case op := <-s.stops:
			if op == OpKill {
				kill()
			} else if graceEnd == nil {
				terminate()
			}
		case m := <-s.group.failed:
			if graceEnd == nil && !killed {
				failed = m
				terminate()
			}
		case <-graceEnd:
			exit.GraceExpired = groupExists(pid)
			kill()
		case exit.Detail = <-s.helperExits:
			s.runningHelpers--
			kill()
		}
	}
	if exit.Status.Signal() != syscall.SIGKILL {
		exit.Detail = "" // a helper may exit because the workload did
	} else if sig := s.fatalSignal.Load(); sig != 0 {
		exit.Status, exit.Detail = syscall.WaitStatus(sig), ""
	}
	if graceEnd == nil && exit.Status == 0 {
		exit.Detail = s.children.describeDaemon()
	}
	if !killed {
		s.stopSidecars(cmp.Or(graceEnd, time.After(s.spec.GracePeriod)))
	}
	if failed != nil {
		return failed.exit()
	}
	return exit
}

// finish kills the remaining processes, completes the log, and then records and reports the exit.
func (s *shim) finish(exit Exit) error {
	ctx, cancel := drainContext(exit)
	defer cancel()
	s.finishHelpers(ctx)
	if err := s.children.killAll(); err != nil {
		exit.Detail = err.Error()
	}
	if n := s.children.network; n != nil {
		n.Drain(ctx)
	}
	s.finishOutput()
	err := s.saveExit(exit)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, listener := range s.exposed { // the slot's next process may want the port
		listener.Close()
	}
	for conn := range s.watchers {
		_ = reply(conn, exit) // a host that misses it reads the file
	}
	return err
}

// finishHelpers lets the helpers complete their work, until ctx is done. Any sidecar that is left is killed first.
func (s *shim) finishHelpers(ctx context.Context) {
	if s.runningHelpers == 0 {
		return
	}
	for _, pid := range Children(os.Getpid()) {
		if slices.Contains(s.status.Helpers, pid) {
			s.children.signalGroup(pid, FinishSignal)
		} else {
			s.children.signalGroup(pid, syscall.SIGKILL)
		}
	}
	for ; s.runningHelpers > 0; s.runningHelpers-- {
		select {
		case <-s.helperExits:
		case <-ctx.Done():
			return
		}
	}
}

func (s *shim) saveExit(exit Exit) error {
	b, err := json.Marshal(exit)
	if err != nil {
		return err
	}
	if _, err := s.exitFile.WriteAt(b, 0); err != nil {
		return err
	}
	return s.exitFile.Sync()
}

// ReadExit reads the file at [Spec.ExitPath]. It fails unless the shim has recorded an exit.
func ReadExit(path string) (exit Exit, err error) {
	f, err := os.Open(path)
	if err != nil {
		return exit, err
	}
	defer f.Close()
	err = json.NewDecoder(f).Decode(&exit)
	return exit, err
}

// inherit returns an inherited descriptor as a non-blocking file that child processes do not get.
func inherit(fd int) (*os.File, error) {
	syscall.CloseOnExec(fd)
	if err := syscall.SetNonblock(fd, true); err != nil {
		return nil, fmt.Errorf("cannot use file descriptor %d: %w", fd, err)
	}
	return os.NewFile(uintptr(fd), "inherited"), nil
}

// sendStopSignal asks the workload to exit, and resumes it if it is suspended.
func (s *shim) sendStopSignal() {
	if !s.mainIsInit {
		s.children.signalGroup(s.status.PID, s.stopSignal)
		s.children.signalGroup(s.status.PID, syscall.SIGCONT)
	} else if m := s.group.members[""]; s.stopContainer(s.status.PID, s.stopSignal, m == nil || m.started.Load()) {
		s.fatalSignal.Store(uint32(s.stopSignal))
	}
}

// stopTargets returns the processes to signal in the tree rooted at pid. One that handles sig is
// responsible for its descendants. Wrappers are skipped, because they would exit before the
// application and end the PID namespace.
func stopTargets(pid int, sig syscall.Signal) (targets []int) {
	// These handle signals, but only pass them to their child, which may be a shell.
	name := strings.TrimSpace(readProc(pid, "comm"))
	passesOn := name == pid1.Name || strings.HasPrefix(name, "npm ")
	if passesOn || !HandlesSignal(pid, sig) {
		for _, child := range liveChildren(pid) {
			targets = append(targets, stopTargets(child, sig)...)
		}
	}
	if len(targets) == 0 {
		return []int{pid}
	}
	return targets
}

// liveChildren omits zombies, which can no longer pass a signal on by exiting.
func liveChildren(pid int) []int {
	return slices.DeleteFunc(Children(pid), func(child int) bool {
		status := readProc(child, "status")
		// A process whose first thread has exited looks like a zombie, but still has others.
		return strings.Contains(status, "\nState:\tZ") && strings.Contains(status, "\nThreads:\t1\n")
	})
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
