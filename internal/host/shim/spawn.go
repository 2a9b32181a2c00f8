package shim

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// startProcess starts cmd with outputFD as its standard output and error, followed by readyFD. No
// other goroutine may wait for child processes meanwhile.
//
// A process can be created directly in a cgroup only with cgroup v2. Tracing works with both
// versions: it stops the process before its first instruction, so that it can be moved.
func startProcess(cmd Command, outputFD, readyFD uintptr) (int, error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, err
	}
	defer null.Close()
	inputFD := closedFD
	if cmd.Input != nil {
		r, w, err := os.Pipe()
		if err != nil {
			return 0, err
		}
		defer r.Close()
		inputFD = r.Fd()
		go func() {
			defer w.Close()
			_, _ = w.Write(cmd.Input) // the command need not read it
		}()
	}
	attr := &syscall.ProcAttr{
		Dir: cmd.Dir, Files: []uintptr{null.Fd(), outputFD, outputFD, readyFD, inputFD},
		Sys: &syscall.SysProcAttr{
			Setsid: true, Credential: cmd.Credential, Pdeathsig: syscall.SIGKILL, Ptrace: len(cmd.Cgroups) > 0,
		},
	}
	for i, f := range cmd.stdio {
		attr.Files[i] = f.Fd()
	}
	attr.Sys.Setctty = cmd.Terminal
	for _, v := range cmd.Env {
		attr.Env = append(attr.Env, string(v))
	}
	runtime.LockOSThread() // the tracer is a thread
	defer runtime.UnlockOSThread()
	pid, err := forkExec(cmd, attr)
	if err != nil || !attr.Sys.Ptrace {
		return pid, err
	}
	if err := resumeInCgroups(pid, cmd.Cgroups); err != nil {
		return 0, errors.Join(err, syscall.Kill(pid, syscall.SIGKILL))
	}
	return pid, nil
}

func forkExec(cmd Command, attr *syscall.ProcAttr) (int, error) {
	// Executing a newly written file fails with ETXTBSY while a fork of the host still has it open.
	for wait := time.Millisecond; ; wait *= 2 {
		pid, err := syscall.ForkExec(cmd.Path, cmd.Args, attr)
		switch {
		case err == nil:
			return pid, nil
		case errors.Is(err, syscall.ETXTBSY) && wait < time.Second:
			time.Sleep(wait)
		case errors.Is(err, syscall.EPERM) && attr.Sys.Ptrace:
			return 0, fmt.Errorf("cannot start %s with resource limits, which need ptrace: %w", cmd.name(), err)
		case errors.Is(err, syscall.EACCES) && cmd.Credential != nil:
			const cause = "the service runs as its own user (ID %d), which must be able to run this file and its interpreter"
			return 0, &Failure{Message: fmt.Sprintf("cannot start %s: %v; "+cause, cmd.name(), err, cmd.Credential.Uid), BadCommand: true}
		default:
			shortage := errors.Is(err, syscall.EAGAIN) || errors.Is(err, syscall.ENOMEM)
			return 0, &Failure{Message: fmt.Sprintf("cannot start %s: %v", cmd.name(), err), BadCommand: !shortage}
		}
	}
}

// resumeInCgroups waits for a new, traced process to stop, moves it, and ends the tracing.
func resumeInCgroups(pid int, dirs []string) error {
	if _, err := syscall.Wait4(pid, nil, 0, nil); err != nil {
		return fmt.Errorf("cannot wait for process %d to start: %w", pid, err)
	}
	if err := joinCgroups(pid, dirs); err != nil {
		return err
	}
	return os.NewSyscallError("ptrace", syscall.PtraceDetach(pid))
}

func joinCgroups(pid int, dirs []string) error {
	for _, dir := range dirs {
		if err := os.WriteFile(dir+"/cgroup.procs", []byte(strconv.Itoa(pid)), 0o600); err != nil {
			return fmt.Errorf("cannot apply resource limits: %w", err)
		}
	}
	return nil
}
