package pause

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

const pollInterval = 200 * time.Microsecond

func ignoreSignals() {
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGPIPE, syscall.SIGTERM)
}

// stopper stops parents before their children, and resumes them after. So no parent, such as a shell or su, finds
// that its child is stopped, and a stopped parent's list of children is complete.
type stopper struct {
	deadline time.Time
	seen     map[int]bool
	stopped  []int // in order; without those that something else had stopped
}

// stop repeats until it finds no new process, because one that is orphaned meanwhile moves up in its tree.
func (s *stopper) stop(trees []Tree) error {
	for known := -1; known != len(s.seen); {
		known = len(s.seen)
		for level := firstLevel(trees); len(level) > 0; level = childrenOf(level) {
			if err := s.stopLevel(level); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *stopper) stopLevel(pids []int) error {
	for _, pid := range pids {
		if s.seen[pid] {
			continue
		}
		s.seen[pid] = true
		if isStill(pid) {
			continue
		}
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("cannot stop process %d: %w", pid, err)
		}
		s.stopped = append(s.stopped, pid)
	}
	for _, pid := range pids {
		for !isStill(pid) { // a thread first finishes its write
			if time.Now().After(s.deadline) {
				return ErrExpired
			}
			time.Sleep(pollInterval)
		}
	}
	return nil
}

func (s *stopper) resume() { resume(s.stopped) }

func resume(parentsFirst []int) {
	for _, pid := range slices.Backward(parentsFirst) {
		_ = syscall.Kill(pid, syscall.SIGCONT) // it may have been killed
	}
}

func resumeAll(trees []Tree) {
	var all []int
	for level := firstLevel(trees); len(level) > 0; level = childrenOf(level) {
		all = append(all, level...)
	}
	resume(all)
}

func firstLevel(trees []Tree) (pids []int) {
	for _, t := range trees {
		for _, pid := range shim.Children(t.Root) {
			if !slices.Contains(t.Except, pid) {
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

func childrenOf(parents []int) (pids []int) {
	for _, pid := range parents {
		pids = append(pids, shim.Children(pid)...)
	}
	return pids
}

// isStill reports whether each thread of a process is stopped or has exited.
func isStill(pid int) bool {
	dir := "/proc/" + strconv.Itoa(pid) + "/task/"
	threads, _ := os.ReadDir(dir) // a process that has exited has none
	for _, thread := range threads {
		stat, _ := os.ReadFile(dir + thread.Name() + "/stat")
		afterName := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
		if len(afterName) > 0 && !bytes.ContainsAny(afterName[0], "TtZX") {
			return false
		}
	}
	return true
}
