// Package pause suspends the processes of instances for a moment, so that their files stand still.
//
// A child process sends the signals, and resumes the processes when its input ends or its time is up. They
// therefore run again even if the host is killed or hangs. Any program that imports this package becomes that
// child when it is run under the child's name.
package pause

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

const childName = "fairlead-pause"

// ErrExpired means that the processes were resumed before the caller had finished.
var ErrExpired = errors.New("the pause reached its time limit")

// Tree stands for the descendants of a process, except some of its children and theirs.
type Tree struct {
	Root   int
	Except []int
}

type request struct {
	Trees []Tree
	Limit time.Duration
}

// report is sent by the child once the processes have stopped, and again once they run.
type report struct {
	Error   string
	Expired bool
	Length  time.Duration
}

func (r report) err() error {
	if r.Expired {
		return ErrExpired
	}
	if r.Error != "" {
		return errors.New(r.Error)
	}
	return nil
}

// During calls f while every thread of the trees is stopped, and returns how long they were. If it returns no
// error, none of them has run during the call. They are resumed after limit, even if f has not returned.
func During(trees []Tree, limit time.Duration, f func() error) (time.Duration, error) {
	child := exec.Command(shim.ThisProgram)
	child.Args = []string{childName}
	child.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // a signal to the host's group must not reach it
	in, err := child.StdinPipe()
	if err != nil {
		return 0, err
	}
	out, err := child.StdoutPipe()
	if err != nil {
		return 0, err
	}
	if err := child.Start(); err != nil {
		return 0, fmt.Errorf("cannot start %s: %w", childName, err)
	}
	defer func() {
		in.Close()
		_ = child.Wait() // its reports have the result
	}()

	reports := json.NewDecoder(out)
	var stopped, resumed report
	if err := json.NewEncoder(in).Encode(request{trees, limit}); err != nil {
		return 0, fmt.Errorf("%s failed: %w", childName, err)
	}
	if err := reports.Decode(&stopped); err != nil {
		return 0, fmt.Errorf("%s failed: %w", childName, err)
	}
	if err := stopped.err(); err != nil {
		return 0, err
	}
	result := f()
	in.Close()
	if err := reports.Decode(&resumed); err != nil {
		resumeAll(trees) // it was killed
		return 0, fmt.Errorf("%s failed: %w", childName, err)
	}
	if err := resumed.err(); err != nil {
		return resumed.Length, err
	}
	return resumed.Length, result
}

func init() {
	if len(os.Args) > 0 && os.Args[0] == childName {
		serve(os.Stdin, os.Stdout)
		syscall.Exit(0)
	}
}

// serve is the child's side of [During].
func serve(in io.Reader, out io.Writer) {
	ignoreSignals()
	var req request
	if json.NewDecoder(in).Decode(&req) != nil {
		return
	}
	ended := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, in)
		close(ended)
	}()

	reports := json.NewEncoder(out) // it fails only if the host is gone, which also ends the input
	start := time.Now()
	s := stopper{deadline: start.Add(req.Limit), seen: map[int]bool{}}
	if err := s.stop(req.Trees); err != nil {
		s.resume()
		_ = reports.Encode(report{Error: err.Error(), Expired: errors.Is(err, ErrExpired)})
		return
	}
	_ = reports.Encode(report{})

	var result report
	select {
	case <-ended:
	case <-time.After(time.Until(s.deadline)):
		result.Expired = true
	}
	s.resume()
	result.Length = time.Since(start)
	_ = reports.Encode(result)
}
