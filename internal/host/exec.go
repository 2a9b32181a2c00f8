package host

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"syscall"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// exec runs a user's command in one of the host's instances, and returns its exit code.
func (sv *supervisor) exec(ctx context.Context, start *pb.SessionStart, stream *actionStream) (int, error) {
	cmd := start.GetExec()
	sv.table.mu.Lock()
	inst := sv.table.instances[cmd.GetInstance()]
	running := inst != nil && inst.running()
	sv.table.mu.Unlock()
	if !running {
		return 0, errcode.New(errcode.Unavailable, "", "instance %s has exited", cmd.GetInstance()).WithReason(process.ReasonInstanceExited)
	}
	if start.GetNeedsIsolation() {
		if err := sv.launcher.sandbox.checkIsolated(inst.rec); err != nil {
			return 0, err
		}
	}
	streams, summary := commandStreams(ctx, cmd, stream), &outputSummary{}
	if start.GetSummarize() {
		streams.Out, streams.Err = summary, summary
	}
	result, err := inst.proc.Exec(ctx, driver.Command{Args: cmd.GetArguments(), Env: cmd.GetEnv(), Container: cmd.GetContainer(), Streams: streams})
	sv.table.mu.Lock()
	lines := inst.redactor.RedactLines(summary.lastLines())
	sv.table.mu.Unlock()
	for _, line := range lines {
		stream.notify(line)
	}
	if result.Code == 128+int(syscall.SIGKILL) {
		sv.table.mu.Lock()
		stopped := inst.stopping || !inst.running()
		sv.table.mu.Unlock()
		if stopped {
			stream.notify("the command was killed, because its instance has stopped")
		}
	}
	return result.Code, err
}

// runOnce runs a user's command as the main process of a new instance, which it then removes. The instance has no
// slot, and the leader never learns of it. If the host exits first, its shim or the next host process kills it.
func (sv *supervisor) runOnce(ctx context.Context, a workload.Assignment, cmd *driver.Command) (int, error) {
	if err := sv.launcher.prepare(ctx, a.Service, a.Template); err != nil {
		return 0, err
	}
	a.Tasks.Count = 1 // it has the variables of a job's only task
	r := instanceRecord{ID: fleet.InstanceID(newID(), sv.cfg.Name, a.Slot, a.RevisionUID), Assignment: a, Boot: sv.bootID, OneOff: true}
	s := newSlot(slotRecord{Assignment: a}) // not in the table
	inst, err := sv.launch(s, r, cmd)
	sv.table.mu.Lock()
	if sv.table.listLocked(s, inst); err == nil {
		sv.startMonitoring(inst)
	}
	sv.table.mu.Unlock()
	if err != nil {
		sv.removeInstance(s, inst)
		return 0, err
	}
	select {
	case <-inst.done:
	case <-ctx.Done():
		if err := inst.proc.Kill(); err != nil {
			sv.log.Error("cannot kill a one-off instance", "instance", r.ID, "error", err)
		}
		select {
		case <-inst.done:
		case <-sv.ctx.Done():
			return 0, ctx.Err() // the next host process removes its files
		}
	}
	sv.table.mu.Lock()
	exit, lines := inst.exit, inst.redactor.RedactLines(inst.lastLines)
	if inst.failedCheck != "" { // a sidecar did not start
		exit.Detail = inst.redactor.Redact(inst.detail)
	}
	sv.table.mu.Unlock()
	sv.removeInstance(s, inst)
	if exit.Detail == kube.NoShell {
		cmd.Streams.NoShell = true
		return sv.runOnce(ctx, a, cmd)
	}
	return oneOffResult(exit, lines, cmd.Streams.Notify)
}

// oneOffResult returns the exit code of a one-off instance. lines is the end of its log, which has the output of
// everything but the command.
func oneOffResult(exit driver.Exit, lines []string, notify func(string)) (int, error) {
	switch {
	case exit.Unknown, exit.Disrupted:
		return 0, errcode.New(errcode.Unknown, "", "the command has no exit code: %s", cmp.Or(exit.Detail, "the instance's shim was killed")).
			WithReason(process.ReasonInstanceExited)
	case exit.Container != "":
		return 0, errors.New(strings.ToValidUTF8(workload.ExitText(exit.Detail, lines), "?"))
	case exit.Signal == 0 && exit.Code == 0:
		return 0, nil
	case exit.Detail != "" || exit.OutOfMemory:
		notify("the instance has ended: " + strings.ToValidUTF8(workload.ExitText(cmp.Or(exit.Detail, exit.String()), lines), "?"))
	}
	return cmp.Or(exit.Code, 128+int(exit.Signal)), nil
}

// userSignals are the signals that a client may send to its command.
var userSignals = []syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGKILL, syscall.SIGTERM}

// commandStreams connects a command to its session, until ctx is done.
func commandStreams(ctx context.Context, cmd *pb.ExecCommand, stream *actionStream) *driver.Streams {
	input := make(chan driver.Input)
	go func() {
		for {
			m, err := stream.receive()
			if err != nil {
				return
			}
			in := driver.Input{Data: m.GetData(), End: m.GetEnd(), Resize: terminalSize(m.GetResize())}
			if sig := syscall.Signal(m.GetSignal()); slices.Contains(userSignals, sig) {
				in.Signal = sig
			}
			select {
			case input <- in:
			case <-ctx.Done():
				return
			}
		}
	}()
	return &driver.Streams{
		Terminal: terminalSize(cmd.GetTerminal()), Input: input, Out: stream, Err: errorWriter{stream}, Notify: stream.notify,
		Started: func() { _ = stream.send(&pb.SessionOutput{}) }, // ctx reports a failure
	}
}

func terminalSize(m *pb.TerminalSize) *driver.TerminalSize {
	if m == nil {
		return nil
	}
	return &driver.TerminalSize{Columns: uint16(min(m.GetColumns(), math.MaxUint16)), Rows: uint16(min(m.GetRows(), math.MaxUint16))}
}

// errorWriter sends standard error.
type errorWriter struct{ stream *actionStream }

func (w errorWriter) Write(p []byte) (int, error) {
	return len(p), w.stream.send(&pb.SessionOutput{ErrorData: p})
}
