package shim

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// This file supervises the containers of an instance that has sidecars. The steps create all of them, and the host
// then starts each in turn. Their shared fate and the order of their stop do not depend on the host.

// exitFailure is the status of a process that has exited with code 1.
const exitFailure = syscall.WaitStatus(1 << 8)

// member is a process that waits for [Step.Start].
type member struct {
	Step
	pid     int
	started atomic.Bool
	start   func() error // runs Start, once

	// These are only for sidecars.
	finishOutput func()
	done         chan struct{} // closed when it has exited, and status is set
	status       syscall.WaitStatus
}

// group holds the members of an instance. Its collections are constant once the instance has started.
type group struct {
	members  map[string]*member // by name
	sidecars []*member          // in order
	failed   chan *member       // receives the sidecars whose exit ends the instance
	stopping atomic.Bool
}

func (s *shim) addMember(step Step) *member {
	m := &member{Step: step, done: make(chan struct{})}
	m.start = sync.OnceValue(func() error {
		if s.group.stopping.Load() {
			return errors.New("the instance is stopping")
		}
		m.started.Store(true)
		command := Step{Command: *step.Start}
		_, exited, err := s.spawnWithOutput(command, closedFD)
		if err == nil {
			err = awaitSuccess(command, exited, time.Now().Add(StartTimeout))
		}
		if err != nil {
			s.children.signalChild(m.pid, syscall.SIGKILL) // which ends the instance
		}
		return err
	})
	s.group.members[step.Name] = m
	return m
}

// spawnSidecar starts a step whose output is logged with its name.
func (s *shim) spawnSidecar(step Step, extraFD uintptr) (int, <-chan syscall.WaitStatus, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return 0, nil, err
	}
	defer w.Close()
	m := s.addMember(step)
	m.finishOutput = copyLines(r, s.log, LogPrefix(step.Name))
	s.group.sidecars = append(s.group.sidecars, m)
	if err := w.Chmod(0o622); err != nil { // lets a workload of any user open /dev/stdout
		return 0, nil, err
	}
	return s.children.spawn(step.Command, w.Fd(), extraFD)
}

// watchSidecar records the process of a step that spawnSidecar has started.
func (s *shim) watchSidecar(step Step, pid int, exited <-chan syscall.WaitStatus) {
	m := s.group.members[step.Name]
	m.pid = pid
	s.status.Sidecars = append(s.status.Sidecars, SidecarStatus{Name: step.Name, PID: pid, Input: step.Input})
	go func() {
		m.status = <-exited
		m.finishOutput()
		close(m.done)
		if m.status != 0 || m.Role == Sidecar || !m.started.Load() {
			s.group.failed <- m
		}
	}()
}

// finishOutput completes the log.
func (s *shim) finishOutput() {
	s.finishMainOutput()
	for _, m := range s.group.sidecars {
		m.finishOutput()
	}
	s.log.close()
}

// startMember serves [OpStart].
func (g *group) startMember(name string) *Failure {
	m := g.members[name]
	if m == nil {
		return &Failure{Message: fmt.Sprintf("the instance has no container %q", name)}
	}
	if err := m.start(); err != nil {
		return asFailure(err)
	}
	if m.Role == InitContainer {
		if <-m.done; m.status != 0 {
			return &Failure{Message: m.exit().Detail}
		}
	}
	return nil
}

// started returns the names for [Status.Started].
func (g *group) started() (names []string) {
	for name, m := range g.members {
		if m.started.Load() {
			names = append(names, name)
		}
	}
	return names
}

// exit describes the end of an instance that the sidecar has caused. It is never a success.
func (m *member) exit() Exit {
	kind, status := "sidecar", fmt.Sprint("exit status ", m.status.ExitStatus())
	if m.Role == InitContainer {
		kind = "init container"
	}
	if m.status.Signaled() {
		status = "signal: " + m.status.Signal().String()
	}
	return Exit{Status: cmp.Or(m.status, exitFailure), Container: m.Name, Detail: fmt.Sprintf("%s %s: %s", kind, m.Name, status)}
}

// stopSidecars stops the sidecars one at a time, the last first. It gives up at graceEnd, or on [OpKill].
func (s *shim) stopSidecars(graceEnd <-chan time.Time) {
	s.group.stopping.Store(true)
	for _, m := range slices.Backward(s.group.sidecars) {
		select {
		case <-m.done:
			continue
		default:
			s.stopContainer(m.pid, m.StopSignal, m.started.Load())
		}
		for waiting := true; waiting; {
			select {
			case <-m.done:
				waiting = false
			case <-graceEnd:
				return
			case op := <-s.stops:
				if op == OpKill {
					return
				}
			}
		}
	}
}

// stopContainer asks the first process of a PID namespace to exit. If it has not started, or the signal
// would have no effect, it is killed instead, and the result is true.
func (s *shim) stopContainer(pid int, sig syscall.Signal, started bool) (killed bool) {
	if !started || discardsSignal(pid, sig) {
		s.children.signalChild(pid, syscall.SIGKILL)
		return true
	}
	for _, target := range stopTargets(pid, sig) {
		_ = syscall.Kill(target, sig) // it may have exited
	}
	s.children.signalGroup(pid, syscall.SIGCONT)
	return false
}

// discardsSignal reports whether the first process of a PID namespace is alone, and has no handler for sig. The
// kernel then discards the signal, which would end the process elsewhere.
func discardsSignal(pid int, sig syscall.Signal) bool {
	return !HandlesSignal(pid, sig) && !IgnoresSignal(pid, sig) && len(liveChildren(pid)) == 0
}

// signalChild signals a child, unless it has been reaped.
func (r *reaper) signalChild(pid int, sig syscall.Signal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.awaited[pid] != nil {
		_ = syscall.Kill(pid, sig) // killAll reports survivors
	}
}

// LogPrefix returns the text that begins each of a sidecar's lines in the log.
func LogPrefix(name string) string { return "[" + name + "] " }
