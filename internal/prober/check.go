package prober

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/prober/netprobe"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// runCheck probes an instance once.
func runCheck(ctx context.Context, dial netprobe.Dial, t *netprobe.Target, check fleet.NetworkCheck) Sample {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(check.Timeout, time.Second))
	defer cancel()
	var bytes atomic.Int64
	countingDial := func(ctx context.Context, network, address string) (net.Conn, error) {
		bytes.Add(connectBytes)
		c, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &byteCountingConn{c, &bytes}, nil
	}
	err := t.Check(ctx, countingDial, check)
	sample := Sample{ID: t.ID, Duration: time.Since(start), Bytes: int(bytes.Load())}
	sample.Result, sample.Detail = classifyError(err)
	sample.Answered = errors.As(err, new(netprobe.StatusError))
	sample.connected = !errors.Is(err, netprobe.ErrConnect)
	return sample
}

// failureRun tracks a target's consecutive failed probes.
type failureRun struct {
	count int
	since time.Time
}

// tolerate records a sample, and reports whether it is a failure within the probe's threshold. The
// threshold is also a time, since probers may run more often than the probe's period. It never covers
// a failure to connect, which is not caused by a slow request.
func (r *failureRun) tolerate(s Sample, p fleet.Probe, now time.Time) bool {
	if s.Result == eligibility.Good {
		r.count = 0
		return false
	}
	if r.count++; r.count == 1 {
		r.since = now.Add(-s.Duration)
	}
	tolerated := p.FailureThreshold - 1
	return s.connected && (r.count <= tolerated || now.Sub(r.since) < time.Duration(tolerated)*p.Period)
}

// connectBytes estimates the cost of opening and closing a connection: seven empty packets.
const connectBytes = 7 * 52

type byteCountingConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c *byteCountingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c *byteCountingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

// classifyError converts a check's error to a result and a description.
func classifyError(err error) (eligibility.ProbeResult, string) {
	var timeout net.Error
	switch {
	case err == nil:
		return eligibility.Good, ""
	case errors.Is(err, syscall.ECONNREFUSED):
		return eligibility.Refused, "connection refused"
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded), errors.As(err, &timeout) && timeout.Timeout():
		return eligibility.TimedOut, "no response before the timeout"
	}
	return eligibility.Failed, err.Error()
}
