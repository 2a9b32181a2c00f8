// Package pid1 is the init process of a container that asks for one. It starts the container's program, forwards
// signals to it, reaps orphans, and exits as the program does.
//
// The process is this same executable, mounted at [Path]. It runs from an init function, and the package has few
// imports, so that the rest of the program is never initialized.
package pid1

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// Name is that of the process, as /proc shows it.
	Name = "fairlead-init"
	// Path is where a container has the executable.
	Path = "/dev/" + Name
	// Threads is the most that the process uses. They count toward a cgroup's limit on processes.
	Threads = 10
)

// programPrefix marks the variables of the program, which would otherwise configure the init's own Go runtime.
const programPrefix = "PROGRAM_"

// Wrap returns the arguments and variables of an init process that runs a program with the given ones.
func Wrap(args, env []string) (initArgs, initEnv []string) {
	initEnv = []string{"GOMAXPROCS=1"}
	for _, entry := range env {
		initEnv = append(initEnv, programPrefix+entry)
	}
	return append([]string{Path}, args...), initEnv
}

// unwrapEnv gives this process the program's variables in place of its own. It keeps the HOME that runc adds.
func unwrapEnv() error {
	wrapped, home := os.Environ(), os.Getenv("HOME")
	os.Clearenv()
	errs := []error{os.Setenv("HOME", home)}
	for _, entry := range wrapped {
		if entry, ok := strings.CutPrefix(entry, programPrefix); ok {
			name, value, _ := strings.Cut(entry, "=")
			errs = append(errs, os.Setenv(name, value))
		}
	}
	return errors.Join(errs...)
}

func init() {
	if len(os.Args) > 1 && os.Args[0] == Path {
		syscall.Exit(run(os.Args[1:]))
	}
}

// exitNotStarted is a shell's code for a command that it cannot find.
const exitNotStarted = 127

func run(args []string) (exitCode int) {
	_ = os.WriteFile("/proc/self/comm", []byte(Name), 0) // without it, a stop signal takes the ordinary way
	debug.SetGCPercent(-1)                               // the loop below allocates nothing
	// A flood of other signals must not crowd out the news of an exit.
	exits, signals := make(chan os.Signal, 1), make(chan os.Signal, 64)
	signal.Notify(exits, syscall.SIGCHLD)
	signal.Notify(signals)
	reserveThreads()
	program, err := start(args)
	if err != nil {
		fmt.Fprintf(os.Stderr, "fairlead: cannot start %s: %v\n", args[0], err)
		return exitNotStarted
	}
	for {
		select {
		case <-exits:
			if code, exited := reap(program); exited {
				return code
			}
		case sig := <-signals:
			if sig != syscall.SIGCHLD && sig != syscall.SIGURG { // the Go runtime sends itself the latter
				_ = syscall.Kill(program, sig.(syscall.Signal)) // it may have exited
			}
		}
	}
}

// reserveThreads leaves the Go runtime with idle threads. It would crash if it needed another one while the program
// has all the processes that the container may have.
func reserveThreads() {
	const spare = 2
	var locked, released sync.WaitGroup
	locked.Add(spare)
	for range spare {
		released.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			locked.Done()
			locked.Wait()
		})
	}
	released.Wait()
}

// start runs the program in a process group of its own, which gets the terminal if there is one.
func start(args []string) (pid int, _ error) {
	if err := unwrapEnv(); err != nil {
		return 0, err
	}
	path, err := exec.LookPath(args[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return 0, errors.Unwrap(err)
	}
	_, notTerminal := unix.IoctlGetInt(syscall.Stdin, unix.TIOCGPGRP)
	return syscall.ForkExec(path, args, &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2},
		Sys: &syscall.SysProcAttr{Setpgid: true, Foreground: notTerminal == nil},
	})
}

// reap collects the children that have exited, until it finds the program among them.
func reap(program int) (exitCode int, exited bool) {
	for {
		var status syscall.WaitStatus
		switch pid, _ := syscall.Wait4(-1, &status, syscall.WNOHANG, nil); {
		case pid <= 0:
			return 0, false
		case pid == program && status.Signaled():
			return 128 + int(status.Signal()), true
		case pid == program:
			return status.ExitStatus(), true
		}
	}
}
