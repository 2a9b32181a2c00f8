package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
)

type logsCmd struct {
	Name string `arg:"" noun:"service" help:"Name of a service, pool or run, or of a job to select its newest run or, with --since or --grep, all its runs."`

	Follow     bool      `short:"f" help:"Stream new output, reconnecting if the API becomes unavailable."`
	Instance   string    `placeholder:"ID" help:"Show only this instance."`
	Revision   string    `placeholder:"REV" help:"Show only this revision, even if it has stopped or was deleted."`
	Tail       int32     `placeholder:"N" help:"Number of recent lines to show per instance. Default: 100, or all with --since or --grep."`
	Since      sinceFlag `placeholder:"TIME" help:"Show the lines since this time, also of instances that are gone: a duration such as 15m or 3d, or an RFC 3339 time."`
	Grep       string    `placeholder:"PATTERN" help:"Show the lines that match this regular expression, also of instances that are gone. Begin it with (?i) to ignore case."`
	Task       *int32    `placeholder:"INDEX" help:"For a job or run, show only this task. The first is 0."`
	Previous   bool      `short:"p" help:"Show only the last process that failed in each slot or, with --since or --grep, all that failed."`
	Timestamps bool      `help:"Begin each line with the time at which it was written."`

	ReconnectTimeout time.Duration `placeholder:"DURATION" default:"10m" help:"How long --follow keeps trying to reconnect."`
}

func (cmd *logsCmd) Run(c *invocation) error {
	if cmd.Task != nil { // redirect answers for a job or run
		return errcode.New(errcode.Invalid, "to select an instance, use --instance", "%s is not a job or run, so it has no tasks", cmd.Name)
	}
	req := &fairleadv1.StreamLogsRequest{
		Service: cmd.Name, Instance: cmd.Instance, Revision: cmd.Revision,
		Follow: cmd.Follow, Previous: cmd.Previous, TailLines: cmd.Tail, Since: cmd.Since.timestamp(time.Now()), Grep: cmd.Grep,
	}
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer func() { cl.close() }()
	r := &logReader{cmd: cmd, req: req, out: c.out, warnings: c.env.Stderr, printed: map[string]printedLine{}}
	for {
		err := r.printStream(c.ctx, cl)
		if c.ctx.Err() != nil && cmd.Follow { // Ctrl-C is the normal way to stop following
			return nil
		}
		if err == nil && len(r.printed) == 0 {
			cmd.explainNoLines(c.env.Stderr)
		}
		if !cmd.Follow || !isRetryable(err) {
			return apiError(err)
		}
		if r.disconnectedAt.IsZero() { // warn once per outage
			r.disconnectedAt = time.Now()
			fmt.Fprintln(c.env.Stderr, "lost connection to the API; reconnecting")
		}
		next := reconnectWithin(c, cmd.ReconnectTimeout-time.Since(r.disconnectedAt))
		switch {
		case c.ctx.Err() != nil:
			return nil
		case next == nil:
			return &unreachableError{fmt.Errorf("cannot reconnect to the API within %s: %w", cmd.ReconnectTimeout, err)}
		}
		cl.close()
		cl = next
		r.resume()
	}
}

// searches reports whether the command selects lines by their time or text.
func (cmd *logsCmd) searches() bool { return cmd.Since.set || cmd.Grep != "" }

// explainNoLines keeps an empty answer from looking like a complete history.
func (cmd *logsCmd) explainNoLines(w io.Writer) {
	fmt.Fprintf(w, "no log lines of %s were found; hosts keep them for 7 days by default\n", cmd.Name)
}

// reconnectWithin redials the API for up to d and returns nil on timeout. It pauses first, to avoid a
// busy loop when the server closes every stream immediately.
func reconnectWithin(inv *invocation, d time.Duration) *client {
	ctx, cancel := context.WithTimeout(inv.ctx, d)
	defer cancel()
	retry.Sleep(ctx, reconnectDelay)
	return inv.reconnect(ctx)
}

// logReader prints log lines and suppresses duplicates after a reconnect.
type logReader struct {
	cmd            *logsCmd
	out            *printer
	warnings       io.Writer
	req            *fairleadv1.StreamLogsRequest
	lastInstance   string                 // instance whose lines were printed last
	disconnectedAt time.Time              // zero while lines are arriving
	printed        map[string]printedLine // the last, by instance ID
}

type printedLine struct {
	written time.Time // by the host's clock
	arrived time.Time
}

const (
	// resumeOverlap allows for hosts whose clocks differ, and for lines that were still on their way.
	resumeOverlap = time.Minute
	logTimeLayout = "2006-01-02T15:04:05.000000Z"
)

// resume changes the request so that it covers all the lines that were missed. Instances that had fallen silent
// do not count, because everything since their last line would be sent again.
func (r *logReader) resume() {
	lines := slices.Collect(maps.Values(r.printed))
	if len(lines) == 0 {
		return
	}
	last := slices.MaxFunc(lines, func(a, b printedLine) int { return a.arrived.Compare(b.arrived) })
	lines = slices.DeleteFunc(lines, func(l printedLine) bool { return last.arrived.Sub(l.arrived) > resumeOverlap })
	since := slices.MinFunc(lines, func(a, b printedLine) int { return a.written.Compare(b.written) }).written.Add(-resumeOverlap)
	if r.req.TailLines = 0; r.req.GetSince() == nil || since.After(r.req.GetSince().AsTime()) {
		r.req.Since = timestamppb.New(since)
	}
}

// printStream prints one log stream. With --follow, the end of the stream is an error.
func (r *logReader) printStream(ctx context.Context, cl *client) error {
	s, err := cl.StreamLogs(ctx, r.req)
	if err != nil {
		return err
	}
	defer s.Close()
	for s.Receive() {
		msg := s.Msg()
		msg.Entries = slices.DeleteFunc(msg.GetEntries(), r.isDuplicate)
		if len(msg.GetEntries())+len(msg.GetSkippedHosts()) == 0 {
			continue
		}
		r.disconnectedAt = time.Time{}
		if err := r.print(msg); err != nil {
			return err
		}
		warnSkippedHosts(r.warnings, msg.GetSkippedHosts())
	}
	if err := s.Err(); err != nil {
		return err
	}
	if r.cmd.Follow {
		return &unreachableError{errors.New("the API server closed the stream")}
	}
	return nil
}

func (r *logReader) print(msg *fairleadv1.StreamLogsResponse) error {
	for _, e := range msg.GetEntries() {
		r.printed[e.GetInstance()] = printedLine{e.GetTime().AsTime(), time.Now()}
	}
	if !r.out.isTable() {
		return r.out.printProto(msg)
	}
	for _, e := range msg.GetEntries() {
		if e.GetInstance() != r.lastInstance && r.cmd.Instance == "" {
			r.lastInstance = e.GetInstance()
			r.out.line("%s", r.out.colorize(faint, "==> "+e.GetRevision()+" "+e.GetInstance()+" <=="))
		}
		fmt.Fprintln(r.out, logText(r.out, e.GetText(), e.GetTime().AsTime(), r.cmd.Timestamps))
	}
	return nil
}

// logText formats a line that a program wrote at the given time.
func logText(p *printer, text string, at time.Time, showTime bool) string {
	if p.terminal { // piped output keeps its control characters
		text = sanitizeKeepColor(text)
	}
	if showTime {
		text = p.colorize(faint, at.Format(logTimeLayout)) + " " + text
	}
	return text
}

func warnSkippedHosts(w io.Writer, hosts []string) {
	for _, host := range hosts {
		fmt.Fprintf(w, "warning: lines from host %s are missing: it is disconnected or not responding; run `fairlead get hosts`\n", host)
	}
}

// isDuplicate reports whether e was already printed before a reconnect.
func (r *logReader) isDuplicate(e *fairleadv1.LogEntry) bool {
	return !e.GetTime().AsTime().After(r.printed[e.GetInstance()].written)
}
