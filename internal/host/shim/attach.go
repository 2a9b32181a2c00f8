package shim

import (
	"encoding/json"
	"os"
	"syscall"
	"time"
)

// This file runs commands that a user is attached to.

// OpenStdio opens the files of [Command.Stdio]. It never waits for the other end of a FIFO.
func OpenStdio(paths []string, terminal bool) (files []*os.File, closeAll func(), err error) {
	closeAll = func() {
		for _, f := range files {
			f.Close()
		}
	}
	for i, path := range paths {
		mode := syscall.O_WRONLY
		if terminal {
			mode = syscall.O_RDWR
		} else if i == 0 {
			mode = syscall.O_RDONLY
		}
		fd, err := syscall.Open(path, mode|syscall.O_NONBLOCK|syscall.O_NOCTTY|syscall.O_CLOEXEC, 0)
		if err != nil {
			closeAll()
			return nil, nil, &os.PathError{Op: "open", Path: path, Err: err}
		}
		_ = syscall.SetNonblock(fd, false) // the descriptor is valid
		files = append(files, os.NewFile(uintptr(fd), path))
	}
	return files, closeAll, nil
}

// attach serves [OpAttach].
func (s *shim) attach(req Request, conn *os.File, requests *json.Decoder) (result ExecResult) {
	pid, exited, err := s.startAttached(req)
	if err != nil {
		return ExecResult{Failure: asFailure(err)}
	}
	defer s.children.killSession(pid)
	_ = reply(conn, ExecResult{}) // if the host has gone, the read below fails too
	go func() {
		defer s.children.killSession(pid)
		for req := (Request{}); requests.Decode(&req) == nil; {
			s.children.signalGroup(pid, req.Signal)
		}
	}()
	return ExecResult{Status: <-exited}
}

func (s *shim) startAttached(req Request) (int, <-chan syscall.WaitStatus, error) {
	if req.PIDFile == "" {
		return s.children.spawn(req.Command, closedFD, closedFD)
	}
	defer os.Remove(req.PIDFile)
	defer s.children.keepExits()() // the descendant is already running, and may exit before it is followed
	return s.runStep(Step{Command: req.Command, PIDFile: req.PIDFile}, time.Now().Add(StartTimeout))
}

// keepExits lets follow find orphans that have exited, until the result is called.
func (r *reaper) keepExits() (stop func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.keepers++; r.keepers == 1 {
		r.unclaimed = map[int]syscall.WaitStatus{}
	}
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.keepers--; r.keepers == 0 {
			r.unclaimed = nil
		}
	}
}

// killSession kills the descendants in the Unix session that pid created. These include a shell's jobs, which
// have their own process groups.
func (r *reaper) killSession(pid int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	killed := map[int]bool{}
	for before, passes := -1, 0; len(killed) > before && passes < 10; passes++ { // they may fork meanwhile
		before = len(killed)
		all := Children(os.Getpid())
		for i := 0; i < len(all); i++ {
			all = append(all, Children(all[i])...)
		}
		for _, p := range all {
			if session, _, errno := syscall.RawSyscall(syscall.SYS_GETSID, uintptr(p), 0, 0); errno == 0 && int(session) == pid {
				killed[p] = true
				_ = syscall.Kill(p, syscall.SIGKILL) // it may have exited
			}
		}
	}
}

// signalMain serves [OpSignal] for the main process. The kernel discards a signal that the first process of a PID
// namespace does not handle, so if that is alone, it is killed and the signal is reported as the cause.
func (s *shim) signalMain(req Request) {
	pid, sig := s.status.PID, req.Signal
	if s.mainIsInit && discardsSignal(pid, sig) {
		s.fatalSignal.Store(uint32(sig))
		s.children.signalGroup(pid, syscall.SIGKILL)
	} else if !req.Delivered {
		s.children.signalGroup(pid, sig)
	}
}
