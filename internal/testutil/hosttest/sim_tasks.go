package hosttest

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const taskPollInterval = 100 * time.Millisecond

// TaskRun is a process that a simulated host started for a task. It takes [Behaviour.ExitAfter], and fails if
// there is a [Behaviour.ExitStatus].
type TaskRun struct {
	Host       string
	Assignment workload.Assignment
	Start, End time.Time // End is in the future while it runs
	Failure    string
}

// simWorker is a slot that runs tasks.
type simWorker struct {
	assignment workload.Assignment
	stopped    bool
	run        *TaskRun // set until the leader has the result
}

// ServeTasks makes the hosts run the tasks that leader hands out, until ctx is done. Call it before any are assigned.
func (s *Sim) ServeTasks(ctx context.Context, leader func() hostrpc.JobTasks) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startWorker = func(h *simHost, w *simWorker) {
		go func() {
			for s.advanceWorker(ctx, leader, h, w) && retry.Sleep(ctx, taskPollInterval) {
			}
		}()
	}
}

// TaskRuns returns the processes that were started for tasks, oldest first.
func (s *Sim) TaskRuns() (runs []TaskRun) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.taskRuns {
		runs = append(runs, *r)
	}
	return runs
}

// ForgetTasks kills a host's tasks and discards their slots and results, as the loss of its disk would.
func (s *Sim) ForgetTasks(hostName string) {
	s.updateHost(hostName, func(h *simHost) {
		h.interruptTasks("lost")
		clear(h.workers)
	})
}

func (s *Sim) assignWorkerLocked(h *simHost, a workload.Assignment) {
	if h.workers[a.Slot] == nil {
		h.workers[a.Slot] = &simWorker{assignment: a}
		s.startWorker(h, h.workers[a.Slot])
	}
}

func (h *simHost) interruptTasks(failure string) {
	for _, w := range h.workers {
		w.interrupt(failure, 0)
	}
}

// interrupt makes the worker's process, if any, exit after delay at the latest.
func (w *simWorker) interrupt(failure string, delay time.Duration) {
	if end := time.Now().Add(delay); w.run != nil && w.run.End.After(end) {
		w.run.End, w.run.Failure = end, failure
	}
}

// advanceWorker makes the worker's next call to the leader, if one is due. It returns false once the slot is gone.
func (s *Sim) advanceWorker(ctx context.Context, leader func() hostrpc.JobTasks, h *simHost, w *simWorker) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	a := w.assignment
	grant := fleet.Placement{Host: h.Name, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Slot: a.Slot, QueueID: a.Tasks.QueueID}
	var attempt *workload.TaskAttempt
	call := func(f func(context.Context) error) error {
		s.mu.Unlock()
		defer s.mu.Lock()
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return f(ctx)
	}
	switch {
	case h.workers[a.Slot] != w:
		return false
	case w.run == nil && w.stopped:
		delete(h.workers, a.Slot)
	case !h.connected || h.stalled || w.run != nil && time.Now().Before(w.run.End):
		return true
	case w.run != nil:
		failure := w.run.Failure
		err := call(func(ctx context.Context) error { return leader().FinishTask(ctx, grant, a.Slot, failure) })
		if err == nil || errors.Is(err, errcode.Conflict) || errors.Is(err, errcode.Forbidden) {
			w.run = nil
		}
	default:
		err := call(func(ctx context.Context) (err error) { attempt, err = leader().LeaseTask(ctx, grant); return err })
		if w.stopped = w.stopped || errors.Is(err, errcode.Forbidden); attempt != nil && !w.stopped && h.running && h.workers[a.Slot] == w {
			b := s.behaviourFor(h.Name, a)
			w.run = &TaskRun{Host: h.Name, Assignment: a, Start: time.Now(), End: time.Now().Add(cmp.Or(b.ExitAfter, time.Second)), Failure: b.ExitStatus}
			w.interrupt("timed out", a.Tasks.Timeout)
			s.taskRuns = append(s.taskRuns, w.run)
		}
	}
	s.changed.Notify()
	return true
}

// tasks returns the host's report of its task processes.
func (h *simHost) tasks() (out []*fleet.Instance) {
	for _, w := range h.workers {
		if a := w.assignment; w.run != nil {
			out = append(out, &fleet.Instance{
				ID: a.Slot, Slot: a.Slot, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Task: true, State: fleet.InstanceLive,
			})
		}
	}
	return out
}
