package cli

import (
	"errors"
	"fmt"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type tapCmd struct {
	Name string `arg:"" noun:"service" help:"Name of a service."`

	requestFilterFlags
	Count            uint          `placeholder:"N" help:"Exit after this many requests."`
	ReconnectTimeout time.Duration `placeholder:"DURATION" default:"10m" help:"How long to keep trying to reconnect."`
}

func (cmd *tapCmd) Run(c *invocation) error {
	cl, err := c.dial()
	if err != nil {
		return err
	}
	defer func() { cl.close() }()
	t := &tapReader{cmd: cmd, inv: c}
	for {
		err := t.printStream(cl)
		if err == nil || c.ctx.Err() != nil { // Ctrl-C is the normal way to stop
			return nil
		}
		if t.lostAt.IsZero() || !isRetryable(err) { // it has never had a stream, or never will again
			return apiError(err)
		}
		next := reconnectWithin(c, cmd.ReconnectTimeout-time.Since(t.lostAt))
		switch {
		case c.ctx.Err() != nil:
			return nil
		case next == nil:
			return &unreachableError{fmt.Errorf("cannot reconnect to the API within %s: %w", cmd.ReconnectTimeout, err)}
		}
		cl.close()
		cl = next
	}
}

type tapReader struct {
	cmd     *tapCmd
	inv     *invocation
	printed uint
	lostAt  time.Time // when the last working stream ended
}

// printStream returns nil once it has printed as many requests as were asked for.
func (t *tapReader) printStream(cl *client) error {
	s, err := cl.requests.TapRequests(t.inv.ctx, &fairleadv1.TapRequestsRequest{Service: t.cmd.Name, Filter: t.cmd.proto()})
	if err != nil {
		return err
	}
	defer s.Close()
	if s.Receive() { // the first message is empty
		if t.lostAt.IsZero() {
			fmt.Fprintf(t.inv.env.Stderr, "waiting for requests to %s through gateways and node proxies\n", t.cmd.Name)
		} else {
			fmt.Fprintf(t.inv.env.Stderr, "reconnected; the requests of the last %s are missing\n", formatDuration(time.Since(t.lostAt)))
		}
		for s.Receive() {
			if done, err := t.print(s.Msg()); done || err != nil {
				return err
			}
		}
		t.lostAt = time.Now()
		if t.inv.ctx.Err() == nil {
			fmt.Fprintln(t.inv.env.Stderr, "lost connection to the API")
		}
	}
	if err := s.Err(); err != nil {
		return err
	}
	return &unreachableError{errors.New("the API server closed the stream")}
}

func (t *tapReader) print(m *fairleadv1.TapRequestsResponse) (done bool, _ error) {
	if left := t.cmd.Count - t.printed; t.cmd.Count > 0 && uint(len(m.GetRequests())) >= left {
		m.Requests, m.Omitted, done = m.GetRequests()[:left], 0, true
	}
	t.printed += uint(len(m.GetRequests()))
	p := t.inv.out
	return done, printMessage(p, m, func(m *fairleadv1.TapRequestsResponse) {
		for _, r := range m.GetRequests() {
			result := resultText(r)
			if r.GetFailed() {
				result = p.colorize(red, result)
			}
			details := formatIfSet(" caller=%s", r.GetCaller()) + formatIfSet(" revision=%s", r.GetRevision()) +
				formatIfSet(" instance=%s", r.GetInstance()) + formatIfSet(" id=%s", r.GetRequestId())
			p.line("%s  %s  %s  %s %s", r.GetAt().AsTime().Local().Format("15:04:05.000"), result,
				pathText(r.GetMethod(), r.GetPattern()), latencyText(r.GetDuration()), p.colorize(faint, details))
		}
		printIfSet(p, "and %d more, which are not in the sample", m.GetOmitted())
	})
}
