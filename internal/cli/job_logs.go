package cli

import (
	"fmt"
	"maps"
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// printRunLogs answers `fairlead logs` for a run, or for a job's newest run.
func printRunLogs(c *invocation, cl *client, name string) error {
	cmd := &c.opts.Logs
	if cmd.Instance != "" || cmd.Revision != "" || cmd.Since.set || cmd.Previous {
		return errcode.New(errcode.Invalid, "name a run, or select a task with --task",
			"--instance, --revision, --since and --previous do not apply to jobs")
	}
	// A job's name could select a newer run after a reconnect.
	resp, err := cl.jobs.GetRun(c.ctx, &fairleadv1.GetRunRequest{Run: name})
	if err != nil {
		return apiError(err)
	}
	req := &fairleadv1.StreamRunLogsRequest{Run: resp.GetRun().GetName(), Task: cmd.Task, Follow: cmd.Follow, TailLines: cmd.Tail}
	r := &taskLogReader{invocation: c, cmd: cmd, printed: map[taskAttempt]time.Time{}}
	if !cmd.Follow {
		return apiError(r.printStream(cl, req))
	}
	err = c.pollJobAPI("the run", req.GetRun(), func() (bool, error) {
		err := r.printStream(cl, req)
		req.TailLines = max(cmd.Tail, resumeLines)
		return true, err
	})
	if c.ctx.Err() != nil { // Ctrl-C is a normal way to stop following
		return nil
	}
	return err
}

type taskAttempt struct{ task, attempt int32 }

// taskLogReader prints the lines of a run's tasks, and suppresses duplicates after a reconnect.
type taskLogReader struct {
	*invocation
	cmd     *logsCmd
	printed map[taskAttempt]time.Time // the time of the last printed line
	attempt int32                     // of the last printed line
}

func (r *taskLogReader) printStream(cl *client, req *fairleadv1.StreamRunLogsRequest) error {
	s, err := cl.jobs.StreamRunLogs(r.ctx, req)
	if err != nil {
		return err
	}
	defer s.Close()
	earlier := maps.Clone(r.printed)
	for s.Receive() {
		msg := s.Msg()
		msg.Entries = slices.DeleteFunc(msg.GetEntries(), func(e *fairleadv1.TaskLogEntry) bool {
			return !e.GetTime().AsTime().After(earlier[taskAttempt{e.GetTask(), e.GetAttempt()}])
		})
		for _, e := range msg.GetEntries() {
			r.printed[taskAttempt{e.GetTask(), e.GetAttempt()}] = e.GetTime().AsTime()
			if r.out.isTable() {
				r.printEntry(e)
			}
		}
		if !r.out.isTable() && len(msg.GetEntries())+len(msg.GetSkippedHosts()) > 0 {
			if err := r.out.printProto(msg); err != nil {
				return err
			}
		}
		warnSkippedHosts(r.env.Stderr, msg.GetSkippedHosts())
	}
	return s.Err()
}

func (r *taskLogReader) printEntry(e *fairleadv1.TaskLogEntry) {
	text := logText(r.out, e.GetText(), e.GetTime().AsTime(), r.cmd.Timestamps)
	switch task, attempt := e.GetTask(), e.GetAttempt(); {
	case r.cmd.Task == nil && attempt == 0:
		text = r.out.colorize(faint, fmt.Sprintf("[task %d] ", task)) + text
	case r.cmd.Task == nil:
		text = r.out.colorize(faint, fmt.Sprintf("[task %d, retry %d] ", task, attempt)) + text
	case attempt != r.attempt:
		r.attempt = attempt
		r.out.line("%s", r.out.colorize(faint, fmt.Sprintf("==> retry %d <==", attempt)))
	}
	r.out.line("%s", text)
}
