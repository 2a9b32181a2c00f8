package shim

import (
	"encoding/json"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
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
	if run() != nil {
		syscall.Exit(1)
	}
	syscall.Exit(0)
}

// shim supervises one instance.
type shim struct {
	spec     Spec
	status   Status // constant once the instance has started
	children *reaper
	output   *outputCopier
	exitFile *os.File

	stopSignal   syscall.Signal
	mainIsInit   bool
	mainExited   <-chan syscall.WaitStatus
	helperFailed chan string // receives a description
	stops        chan Op     // OpTerminate or OpKill

	mu       sync.Mutex
	watchers map[*os.File]bool // connections that await the Exit
}

func run() error {
	// Signals meant for the host, as from pkill, must not end the instance. They are caught rather than
	// ignored, because the workload would inherit ignored signals.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM)
	_ = os.WriteFile("/proc/self/comm", []byte("instance-shim"), 0) // only for display

	s := &shim{stops: make(chan Op), watchers: map[*os.File]bool{}}
	listener, err := inherit(listenerFD)
	if err != nil {
		return err
	}
	host, err := accept(listener)
	if err != nil {
		return err
	}
	requests := json.NewDecoder(host)
	if err := requests.Decode(&s.spec); err != nil {
		return err
	}
	if err := s.open(); err != nil {
		return reply(host, Status{Failure: asFailure(err)})
	}
	if err := s.start(); err != nil {
		_ = s.children.killAll() // the first error is more useful
		s.output.finish()
		return reply(host, Status{Failure: asFailure(err)})
	}
	s.watch(host)
	go s.serve(host, requests)
	go s.acceptAll(listener)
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
	s.output = copyOutput(pipe, &logWriter{path: s.spec.LogPath, maxSize: s.spec.MaxLogSize})
	return nil
}

// awaitExit handles requests to stop, and returns when the main process has exited. After
// OpTerminate it also waits for the rest of the process group, because a wrapper such as sh or npm
// may exit long before the application.
func (s *shim) awaitExit() (exit Exit) {
	var (
		pid            = s.status.PID
		graceEnd       <-chan time.Time // nil until OpTerminate
		exited, killed bool
	)
	kill := func() {
		killed = true
		s.children.signalGroup(pid, syscall.SIGKILL)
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
				graceEnd = time.After(s.spec.GracePeriod)
				s.sendStopSignal()
			}
		case <-graceEnd:
			exit.GraceExpired = groupExists(pid)
			kill()
		case exit.Detail = <-s.helperFailed:
			kill()
		}
	}
	if exit.Status.Signal() != syscall.SIGKILL {
		exit.Detail = "" // a helper may exit because the workload did
	}
	if graceEnd == nil && exit.Status == 0 {
		exit.Detail = s.children.describeDaemon()
	}
	return exit
}

// finish kills the remaining processes, completes the log, and then records and reports the exit.
func (s *shim) finish(exit Exit) error {
	if err := s.children.killAll(); err != nil {
		exit.Detail = err.Error()
	}
	s.output.finish()
	err := s.saveExit(exit)
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.watchers {
		_ = reply(conn, exit) // a host that misses it reads the file
	}
	return err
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
