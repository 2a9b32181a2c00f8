package cli

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
)

// printRunLogs answers `fairlead logs` for a run or a job.
func printRunLogs(c *invocation, cl *client, name string) error {
	cmd := &c.opts.Logs
	if cmd.Instance != "" || cmd.Revision != "" || cmd.Previous {
		return errcode.New(errcode.Invalid, "name a run, or select a task with --task",
			"--instance, --revision and --previous do not apply to jobs")
	}
	r := &taskLogReader{invocation: c, cmd: cmd, printed: map[taskAttempt]time.Time{}}
	if r.allRuns = !job.IsRunName(name); r.allRuns && !cmd.searches() { // a job's name could select a newer run after a reconnect
		resp, err := cl.jobs.GetRun(c.ctx, &fairleadv1.GetRunRequest{Run: name})
		if err != nil {
			return apiError(err)
		}
		name, r.allRuns = resp.GetRun().GetName(), false
	}
	req := &fairleadv1.StreamRunLogsRequest{
		Run: name, Task: cmd.Task, Follow: cmd.Follow, TailLines: cmd.Tail, Since: cmd.Since.timestamp(time.Now()), Grep: cmd.Grep,
	}
	if !cmd.Follow {
		err := r.printStream(cl, req)
		if err == nil && len(r.printed) == 0 {
			cmd.explainNoLines(c.env.Stderr)
		}
		return apiError(err)
	}
	err := c.pollJobAPI("the run", req.GetRun(), func() (bool, error) {
		err := r.printStream(cl, req)
		req.TailLines = math.MaxInt32 // any number may have been missed
		return true, err
	})
	if c.ctx.Err() != nil { // Ctrl-C is a normal way to stop following
		return nil
	}
	return err
}

type taskAttempt struct {
	run           string
	task, attempt int32
}

// taskLogReader prints the lines of a run's tasks, and suppresses duplicates after a reconnect.
type taskLogReader struct {
	*invocation
	cmd     *logsCmd
	printed map[taskAttempt]time.Time // the time of the last printed line
	allRuns bool
	run     string // of the last printed line
	attempt int32  // likewise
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
			return !e.GetTime().AsTime().After(earlier[taskAttempt{e.GetRun(), e.GetTask(), e.GetAttempt()}])
		})
		for _, e := range msg.GetEntries() {
			r.printed[taskAttempt{e.GetRun(), e.GetTask(), e.GetAttempt()}] = e.GetTime().AsTime()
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
	if r.allRuns && e.GetRun() != r.run {
		r.run, r.attempt = e.GetRun(), 0
		r.out.line("%s", r.out.colorize(faint, "==> "+r.run+" <=="))
	}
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
	fmt.Fprintln(r.out, text)
}
