package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

type logsCmd struct {
	Name     string        `arg:"" noun:"service" help:"Name of the service."`
	Follow   bool          `short:"f" name:"follow" help:"Stream new output, reconnecting if the API becomes unavailable."`
	Instance string        `name:"instance" placeholder:"ID" help:"Show only this instance."`
	Revision string        `name:"revision" placeholder:"REV" help:"Show only this revision. Logs of failed revisions remain available after they stop."`
	Tail     int32         `name:"tail" placeholder:"N" default:"100" help:"Number of recent lines to show per instance. Default: ${default}."`
	Wait     time.Duration `name:"wait" placeholder:"D" default:"10m" help:"How long --follow keeps trying to reconnect. Default: ${default}."`
}

func (cmd *logsCmd) Run(c *invocation) error {
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer func() { cl.close() }()
	r := &logReader{cmd: cmd, out: c.out, recentLines: map[string][]string{}}
	for {
		err := r.printStream(c.ctx, cl)
		if c.ctx.Err() != nil && cmd.Follow { // Ctrl-C is the normal way to stop following
			return nil
		}
		if !cmd.Follow || !isRetryable(err) {
			return apiError(err)
		}
		if r.disconnectedAt.IsZero() { // warn once per outage
			r.disconnectedAt = time.Now()
			fmt.Fprintln(c.env.Stderr, "lost connection to the API; reconnecting")
		}
		next := c.reconnectWithin(cmd.Wait - time.Since(r.disconnectedAt))
		switch {
		case c.ctx.Err() != nil:
			return nil
		case next == nil:
			return &unreachableError{fmt.Errorf("cannot reconnect to the API within %s: %w", cmd.Wait, err)}
		}
		cl.close()
		cl = next
		r.recordReconnect()
	}
}

// reconnectWithin redials the API for up to d and returns nil on timeout. It pauses first, to avoid a
// busy loop when the server closes every stream immediately.
func (inv *invocation) reconnectWithin(d time.Duration) *client {
	ctx, cancel := context.WithTimeout(inv.ctx, d)
	defer cancel()
	retry.Sleep(ctx, reconnectDelay)
	return inv.reconnect(ctx)
}

// logReader prints log lines and suppresses duplicates after a reconnect.
type logReader struct {
	cmd            *logsCmd
	out            *printer
	lastInstance   string    // instance whose lines were printed last
	disconnectedAt time.Time // zero while lines are arriving
	// recentLines holds the last lines printed, keyed by instance ID.
	recentLines map[string][]string
	// resumed is the set of instances whose next batch may repeat printed lines.
	resumed map[string]bool
}

// resumeLines is how many past lines are requested after a reconnect, to recover missed output. It is
// divided among the instances, and is small enough for a host to send in one batch.
const resumeLines = 200

// recordReconnect records a reconnect, so that each instance's next lines are checked for duplicates.
func (r *logReader) recordReconnect() {
	r.resumed = map[string]bool{}
	for id := range r.recentLines {
		r.resumed[id] = true
	}
}

func (r *logReader) linesToRequest() int32 {
	if r.resumed == nil {
		return r.cmd.Tail
	}
	return int32(max(resumeLines/max(len(r.recentLines), 1), 10))
}

// printStream prints one log stream. With --follow, the end of the stream is an error.
func (r *logReader) printStream(ctx context.Context, cl *client) error {
	s, err := cl.StreamLogs(ctx, connect.NewRequest(&fairleadv1.StreamLogsRequest{
		Service: r.cmd.Name, Instance: r.cmd.Instance, Follow: r.cmd.Follow, TailLines: r.linesToRequest(),
		Revision: r.cmd.Revision,
	}))
	if err != nil {
		return err
	}
	defer s.Close()
	for s.Receive() {
		entries := r.dropDuplicates(s.Msg().GetEntries())
		if len(entries) == 0 {
			continue
		}
		r.disconnectedAt = time.Time{}
		if err := r.print(entries); err != nil {
			return err
		}
	}
	if err := s.Err(); err != nil {
		return err
	}
	if r.cmd.Follow {
		return &unreachableError{errors.New("the API server closed the stream")}
	}
	return nil
}

func (r *logReader) print(entries []*fairleadv1.LogEntry) error {
	if !r.out.isTable() {
		return r.out.printProto(&fairleadv1.StreamLogsResponse{Entries: entries})
	}
	for _, e := range entries {
		if e.GetInstance() != r.lastInstance && r.cmd.Instance == "" {
			r.lastInstance = e.GetInstance()
			r.out.line("%s", r.out.colorize(faint, "==> "+e.GetRevision()+" "+e.GetInstance()+" <=="))
		}
		text := e.GetText()
		if r.out.terminal { // piped output keeps its control characters
			text = sanitizeKeepColor(text)
		}
		r.out.line("%s", text)
	}
	return nil
}

// dropDuplicates removes the entries that were already printed before a reconnect.
func (r *logReader) dropDuplicates(entries []*fairleadv1.LogEntry) []*fairleadv1.LogEntry {
	drop := map[string]int{} // duplicate lines per instance
	for id, lines := range linesByInstance(entries) {
		if r.resumed[id] {
			drop[id] = countDuplicateLines(r.recentLines[id], lines)
			delete(r.resumed, id)
		}
	}
	var out []*fairleadv1.LogEntry
	for _, e := range entries {
		id := e.GetInstance()
		if drop[id] > 0 {
			drop[id]--
			continue
		}
		out = append(out, e)
		if r.cmd.Follow {
			r.recentLines[id] = append(r.recentLines[id], e.GetText())
			r.recentLines[id] = r.recentLines[id][max(0, len(r.recentLines[id])-resumeLines):]
		}
	}
	return out
}

func linesByInstance(entries []*fairleadv1.LogEntry) map[string][]string {
	out := map[string][]string{}
	for _, e := range entries {
		out[e.GetInstance()] = append(out[e.GetInstance()], e.GetText())
	}
	return out
}

// countDuplicateLines returns how many leading lines of received are duplicates, given the lines last printed.
func countDuplicateLines(printed, received []string) int {
	// Find the longest suffix of printed in received. Use its first match, so no new line is lost.
	best, drop := 0, 0
	for end := 1; end <= len(received); end++ {
		n := min(end, len(printed))
		for n > best && !slices.Equal(printed[len(printed)-n:], received[end-n:end]) {
			n--
		}
		if n > best {
			best, drop = n, end
		}
	}
	return drop
}
