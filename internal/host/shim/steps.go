package shim

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// StartTimeout limits the time that all of a [Spec]'s steps may take.
const StartTimeout = time.Minute

// closedFD leaves a file descriptor closed in a child process.
const closedFD = ^uintptr(0)

// start runs the steps and fills in s.status.
func (s *shim) start() error {
	deadline := time.Now().Add(StartTimeout)
	s.status = Status{ShimPID: os.Getpid(), Record: s.spec.Record}
	s.helperExits = make(chan string, len(s.spec.Steps))
	s.group.members, s.group.failed = map[string]*member{}, make(chan *member, len(s.spec.Steps))
	for _, step := range s.spec.Steps {
		if s.status.PID != 0 {
			for i, arg := range step.Args {
				step.Args[i] = strings.ReplaceAll(arg, MainPID, strconv.Itoa(s.status.PID))
			}
		}
		pid, exited, err := s.runStep(step, deadline)
		if err != nil {
			return err
		}
		switch step.Role {
		case Main:
			s.status.PID, s.status.Main, s.mainExited = pid, step.Command, exited
			s.stopSignal, s.mainIsInit = cmp.Or(step.StopSignal, syscall.SIGTERM), step.Init
			if step.Start != nil {
				s.addMember(step).pid = pid
			}
		case Sidecar, TaskSidecar, InitContainer:
			s.watchSidecar(step, pid, exited)
		case Helper:
			s.status.Helpers = append(s.status.Helpers, pid)
			s.runningHelpers++
			go func() {
				s.helperExits <- fmt.Sprintf("killed because %s ended with code %d", step.Args[0], Code(<-exited))
			}()
		case Setup:
			if err := awaitSuccess(step, exited, deadline); err != nil {
				return err
			}
		}
	}
	if s.status.PID == 0 {
		return &Failure{Message: "the instance has no main process"}
	}
	return nil
}

// runStep starts a step and waits until it is ready. It returns the process to which its role applies.
func (s *shim) runStep(step Step, deadline time.Time) (int, <-chan syscall.WaitStatus, error) {
	if step.PIDFile == "" && step.Role != Helper {
		return s.spawnWithOutput(step, closedFD)
	}
	r, w, err := os.Pipe() // unlike a file, it also passes a report on a full disk
	if err != nil {
		return 0, nil, err
	}
	defer r.Close()
	command := step
	if step.PIDFile != "" {
		command.Cgroups = nil
	}
	pid, exited, err := s.spawnWithOutput(command, w.Fd())
	w.Close()
	if err != nil {
		return 0, nil, err
	}
	_ = r.SetReadDeadline(deadline) // pipes support deadlines
	if step.PIDFile != "" {
		return s.followDescendant(step, exited, r, deadline)
	}
	switch report, err := io.ReadAll(r); {
	case string(report) == HelperReady:
		return pid, exited, nil
	case len(report) > 0:
		return 0, nil, errors.New(string(report))
	default:
		return 0, nil, fmt.Errorf("%s did not become ready: %w", step.Args[0], cmp.Or(err, io.EOF))
	}
}

// followDescendant waits for the command of a step that has a PIDFile, and returns the process that it names.
func (s *shim) followDescendant(step Step, done <-chan syscall.WaitStatus, pipe io.Reader, deadline time.Time) (int, <-chan syscall.WaitStatus, error) {
	report := make(chan []byte, 1)
	go func() {
		data, _ := io.ReadAll(pipe) // the report is optional
		report <- data
	}()
	if err := awaitSuccess(step, done, deadline); err != nil {
		failure := asFailure(err)
		failure.Report = <-report
		return 0, nil, failure
	}
	text, err := os.ReadFile(step.PIDFile)
	if err != nil {
		return 0, nil, err
	}
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	exited := s.children.follow(pid)
	if exited == nil {
		return 0, nil, fmt.Errorf("the process that %s started is not running", step.name())
	}
	return pid, exited, joinCgroups(pid, step.Cgroups)
}

// spawnWithOutput starts a step's command with extraFD as its file descriptor 3.
func (s *shim) spawnWithOutput(step Step, extraFD uintptr) (int, <-chan syscall.WaitStatus, error) {
	if step.Name != "" {
		return s.spawnSidecar(step, extraFD)
	}
	return s.children.spawn(step.Command, outputWriteFD, extraFD)
}

func awaitSuccess(step Step, exited <-chan syscall.WaitStatus, deadline time.Time) error {
	select {
	case status := <-exited:
		if status != 0 {
			return &Failure{Message: fmt.Sprintf("%s failed with code %d", step.name(), Code(status)), BadCommand: true}
		}
		return nil
	case <-time.After(time.Until(deadline)):
		return fmt.Errorf("%s did not finish within %s", step.name(), StartTimeout)
	}
}

// Code returns a process's exit code or, like a shell, 128 plus the number of the fatal signal.
func Code(status syscall.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}
