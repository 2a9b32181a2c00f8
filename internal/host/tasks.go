package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	taskCallTimeout   = time.Minute // exceeds the time for which the leader holds a lease request
	taskReportTimeout = 5 * time.Second
	maxFailureBytes   = 400
)

// taskRecord is the part of an instance's record that describes the attempt that it runs.
type taskRecord struct {
	workload.TaskAttempt
	Started time.Time `json:"started"`
	// Result is saved before the host signals the process, whose exit status then no longer counts, and
	// when the leader cannot be reached.
	Result *taskResult `json:"result,omitempty"`
}

type taskResult struct {
	Failure string `json:"failure,omitempty"` // empty for a success
	// Interrupted means that the process was stopped on purpose. No result is reported, so the attempt
	// does not count.
	Interrupted bool `json:"interrupted,omitempty"`
}

// taskWorker runs the tasks of a job in one slot, each attempt in a new instance. An instance's files
// are kept until the leader has its result, so a finished task does not run again after a restart.
type taskWorker struct {
	*supervisor
	slot *slot
	// Delays after failing to reach the leader, and to launch a process because of this host.
	callBackoff, launchBackoff time.Duration
}

// run works until the slot is stopped or the host stops.
func (w *taskWorker) run() {
	for w.ctx.Err() == nil {
		w.table.mu.Lock()
		instances, stopping := w.slot.instances, w.stoppingLocked()
		if len(instances) == 0 && stopping && !w.table.closing {
			delete(w.table.slots, w.slot.name)
		}
		w.table.mu.Unlock()
		switch {
		case len(instances) > 0:
			if !w.finish(instances[0]) {
				return
			}
		case stopping:
			w.files.removeSlotFile(w.slot)
			return
		default:
			w.startNext()
		}
	}
}

func (w *taskWorker) stoppingLocked() bool { return w.table.closing || w.slot.rec.Stop != nil }

// startNext leases a task and launches it. It returns early if the slot changes.
func (w *taskWorker) startNext() {
	a := w.table.record(w.slot).Assignment
	ctx, cancel := context.WithTimeout(w.ctx, taskCallTimeout)
	defer cancel()
	var attempt *workload.TaskAttempt
	leased := make(chan error, 1)
	go func() {
		var err error
		attempt, err = w.control.leaseTask(ctx, a.Token)
		leased <- err
	}()
	var err error
	select {
	case err = <-leased:
	case <-w.slot.wake:
		return // if a task was leased, the next call gets it again
	}
	if errors.Is(err, errcode.Forbidden) {
		err = w.stopSlot(workload.Stop{Slot: a.Slot, RevisionUID: a.RevisionUID, Reason: err.Error()})
	} else if attempt != nil {
		w.launchTask(*attempt)
	}
	w.pauseAfter(err)
}

// pauseAfter backs off if err is not nil.
func (w *taskWorker) pauseAfter(err error) {
	if err == nil {
		w.callBackoff = 0
		return
	}
	w.log.Debug("cannot exchange a task with the control plane", "error", err)
	w.callBackoff = retry.Double(w.callBackoff, w.cfg.Timing.InitialBackoff, w.cfg.Timing.Redial)
	w.slot.wait(w.ctx, w.callBackoff)
}

// launchTask starts the process for an attempt, unless the slot is stopping. A failed launch becomes
// an exited instance.
func (w *taskWorker) launchTask(attempt workload.TaskAttempt) {
	s := w.slot
	s.launching.Lock()
	defer s.launching.Unlock()
	w.table.mu.Lock()
	a, stopping := s.rec.Assignment, w.stoppingLocked()
	w.table.mu.Unlock()
	if stopping {
		return
	}
	inst, err := w.launch(s, instanceRecord{
		ID: fleet.InstanceID(newID(), w.cfg.Name, a.Slot, a.RevisionUID), Assignment: a, Boot: w.bootID,
		Task: taskRecord{TaskAttempt: attempt, Started: time.Now()},
	}, nil)
	if err == nil {
		if !inst.site().mayRejectLater() {
			w.launchBackoff = 0
		}
		w.files.recordAnnounced(inst) // from here on, the attempt counts even if its exit status is lost
	} else {
		inst.detail, inst.exit.Unknown = "cannot start: "+err.Error(), true
		if errors.Is(err, errVolumeTaken) {
			inst.exitReason = fleet.ExitVolumeTaken
		} else if errors.Is(err, errVolumeInUse) {
			inst.exitReason = fleet.ExitVolumeInUse
		}
		w.log.Error("cannot start a task", "run", a.Revision, "task", attempt.Index, "error", inst.redactor.Redact(err.Error()))
	}
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	w.table.listLocked(s, inst)
	if err == nil {
		w.startMonitoring(inst)
	}
}

// finish waits for an attempt to end, delivers its result and removes its instance. It returns false
// if the host stops first; the next host process then continues.
func (w *taskWorker) finish(inst *instance) bool {
	result, ok := w.awaitResult(inst)
	if !ok {
		return false
	}
	// A fault of this host is retried here for a while, so that it does not use up the attempts of one
	// task after another. A volume's other writer is awaited, because another host would not see it.
	taken := inst.exitReason == fleet.ExitVolumeTaken
	retryLaunch := inst.hostError && (w.launchBackoff < w.cfg.Timing.MaxBackoff || taken || inst.exitReason == fleet.ExitVolumeInUse)
	release := inst.rec.Assignment.RunsRelease()
	if release && retryLaunch && w.ctx.Err() != nil {
		return false // the launch was cut short, perhaps after the process had started
	}
	if taken { // keep reporting the instance, for which the leader fails the run
		w.slot.wait(w.ctx, w.cfg.Timing.MaxBackoff)
	}
	if !result.Interrupted && !retryLaunch && !w.deliver(inst, result) {
		return false
	}
	if a := inst.rec.Assignment; release && !retryLaunch { // it must not run again, even if its result was rejected
		w.stopSlots([]string{a.Slot}, "the release command has ended")
	}
	inst.endLog(result.Failure != "", "")
	w.removeInstance(w.slot, inst)
	if inst.hostError && !taken || inst.exitReason == fleet.ExitDisrupted {
		w.launchBackoff = retry.Double(w.launchBackoff, w.cfg.Timing.InitialBackoff, w.cfg.Timing.MaxBackoff)
		w.slot.wait(w.ctx, w.launchBackoff)
	} else if inst.site().mayRejectLater() {
		w.launchBackoff = 0
	}
	return true
}

// awaitResult waits for an instance to exit, and stops it at its timeout or when the slot stops.
func (w *taskWorker) awaitResult(inst *instance) (_ taskResult, ok bool) {
	result, timeout := inst.rec.Task.Result, inst.rec.Assignment.Tasks.Timeout
	deadline := time.NewTimer(min(time.Until(inst.rec.Task.Started.Add(timeout)), timeout)) // the clock may have been ahead
	defer deadline.Stop()
	for timedOut := false; !notify.IsClosed(inst.done); {
		w.table.mu.Lock()
		stopping, disruption, waiting := w.stoppingLocked(), inst.disruption, inst.podStatus.Detail
		w.table.mu.Unlock()
		if result == nil && (timedOut || stopping || disruption != "") {
			if result = new(interruption(inst, disruption)); timedOut {
				result = &taskResult{Failure: strings.TrimSuffix(fmt.Sprintf("timed out after %s: %s", timeout, waiting), ": ")}
			}
			w.saveResult(inst, *result)
		}
		if result != nil {
			w.terminate(inst)
		}
		select {
		case <-inst.done:
		case <-w.slot.wake:
		case <-deadline.C:
			left := inst.site().taskTimeLeft(w.launcher)
			if timedOut = left <= 0; !timedOut {
				deadline.Reset(left)
			}
		case <-w.ctx.Done():
			return taskResult{}, false
		}
	}
	if result != nil {
		return *result, true
	}
	w.table.mu.Lock()
	defer w.table.mu.Unlock()
	if inst.disruption != "" {
		return interruption(inst, inst.disruption), true
	}
	if e := inst.exit; e.Code == 0 && e.Signal == 0 && !e.Unknown && !e.OutOfMemory {
		return taskResult{}, true
	}
	if inst.rec.Assignment.RunsRelease() && inst.exit.Unknown && inst.adopted {
		return taskResult{Failure: "its result is unknown: " + inst.redactor.Redact(inst.detail)}, true
	} else if inst.rec.Assignment.RunsRelease() {
		return taskResult{Failure: cmp.Or(inst.redactor.Redact(inst.detail), "failed")}, true
	}
	lines := slices.DeleteFunc(slices.Clone(inst.lastLines), func(line string) bool { return strings.TrimSpace(line) == "" })
	failure := workload.ExitText(inst.redactor.Redact(inst.detail), inst.redactor.RedactLines(lines))
	return taskResult{Failure: cmp.Or(strings.ToValidUTF8(failure[:min(len(failure), maxFailureBytes)], ""), "failed")}, true
}

// interruption returns the result of an attempt that was stopped. A release command fails, because it must not run
// again. disruption is empty if the host stopped it.
func interruption(inst *instance, disruption string) taskResult {
	switch {
	case !inst.rec.Assignment.RunsRelease():
		return taskResult{Interrupted: true}
	case disruption != "":
		return taskResult{Failure: "Kubernetes stopped it before it had finished: " + disruption}
	}
	return taskResult{Failure: "its host stopped it before it had finished"}
}

func (w *taskWorker) terminate(inst *instance) {
	w.table.mu.Lock()
	if inst.running() && !inst.stopping {
		w.withdrawLocked(inst, 0, "")
	}
	w.table.mu.Unlock()
	if err := inst.proc.Terminate(); err != nil {
		w.log.Error("cannot terminate a task", "instance", inst.rec.ID, "error", err)
	}
}

func (w *taskWorker) saveResult(inst *instance, result taskResult) {
	r := inst.rec
	r.Task.Result = &result
	if err := w.dir.Write(instanceFile(r.ID), r); err != nil {
		w.log.Error("cannot save the result of a task", "instance", r.ID, "error", err)
	}
}

// deliver sends a result until the leader accepts or rejects it. It returns false if the host stops
// first.
func (w *taskWorker) deliver(inst *instance, result taskResult) bool {
	failure := result.Failure
	if failure != "" && inst.rec.Assignment.RunsRelease() { // see [service.ReleaseRun.End]
		lines := append([]string{failure}, inst.redactor.RedactLines(inst.output.LastLines(exitLogLines))...)
		failure = strings.ToValidUTF8(strings.Join(lines, "\n"), "?")
	}
	for first := true; ; first = false {
		ctx, cancel := context.WithTimeout(w.ctx, taskReportTimeout)
		err := w.control.finishTask(ctx, inst.assignmentToken(), inst.rec.Task.Lease, failure)
		cancel()
		switch errcode.CodeOf(err) {
		case "", errcode.Conflict, errcode.Forbidden, errcode.NotFound, errcode.Invalid:
			return true // it was accepted now or earlier, or the attempt was given up
		}
		if first {
			w.saveResult(inst, result)
		}
		w.table.mu.Lock()
		closing := w.table.closing
		w.table.mu.Unlock()
		if closing || w.ctx.Err() != nil {
			return false
		}
		w.pauseAfter(err)
	}
}

// awaitLaunch waits until a process that is being launched in the slot is among the reported instances.
// Otherwise the leader could take an acknowledged stop to mean that nothing is running.
func (t *slotTable) awaitLaunch(slotID string) {
	if s, _ := t.lookup(slotID); s != nil {
		s.launching.Lock()
		defer s.launching.Unlock()
	}
}

// setTaskEnv sets the variables that identify a task, under Fairlead's and Cloud Run's names.
func setTaskEnv(env map[string]string, r instanceRecord) {
	a := r.Assignment
	if a.RunsRelease() {
		env["FAIRLEAD_RELEASE"] = a.Service
		return
	}
	for name, value := range map[string]int{"INDEX": r.Task.Index, "COUNT": a.Tasks.Count, "ATTEMPT": r.Task.Attempt} {
		env["FAIRLEAD_TASK_"+name], env["CLOUD_RUN_TASK_"+name] = strconv.Itoa(value), strconv.Itoa(value)
	}
	env["FAIRLEAD_JOB"], env["CLOUD_RUN_JOB"] = a.Service, a.Service
	env["FAIRLEAD_RUN"], env["CLOUD_RUN_EXECUTION"] = a.Revision, a.Revision
	if a.Tasks.ScheduledTime != "" {
		env["FAIRLEAD_SCHEDULED_TIME"] = a.Tasks.ScheduledTime
	}
}

// leaseTask returns nil if no task is ready. It returns the same attempt until that has a result. token is
// the slot's assignment token, which names the run's queue.
func (c *controlClient) leaseTask(ctx context.Context, token string) (*workload.TaskAttempt, error) {
	resp, err := pb.NewHostControlServiceClient(&c.leader).LeaseJobTask(ctx, &pb.LeaseJobTaskRequest{AssignmentToken: token})
	if resp.GetLease() == "" {
		return nil, errcode.FromGRPC(err)
	}
	return &workload.TaskAttempt{Index: int(resp.GetIndex()), Attempt: int(resp.GetAttempt()), Lease: resp.GetLease()}, nil
}

func (c *controlClient) finishTask(ctx context.Context, token, lease, failure string) error {
	_, err := pb.NewHostControlServiceClient(&c.leader).FinishJobTask(ctx, &pb.FinishJobTaskRequest{AssignmentToken: token, Lease: lease, Error: failure})
	return errcode.FromGRPC(err)
}
