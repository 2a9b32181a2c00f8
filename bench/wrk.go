package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// wrkResult is the result of one wrk run.
type wrkResult struct {
	requests int64
	rate     float64       // per second
	p50, p99 time.Duration // request latency
	errors   int64         // socket errors and responses other than 2xx or 3xx
	cpu      int64         // CPU time of wrk itself, in clock ticks of 10 ms
}

// summaryScript makes wrk print machine-readable results. It adds no per-request work.
const summaryScript = `
function done(summary, latency, requests)
  local e = summary.errors
  io.write(string.format("\nfigures %d %d %d %d %d\n", summary.requests, summary.duration,
    latency:percentile(50), latency:percentile(99), e.connect + e.read + e.write + e.status + e.timeout))
end
`

// wrk runs the wrk HTTP load generator against address for d, with host as the Host header.
func (b *bench) wrk(ctx context.Context, address, host string, connections int, d time.Duration) (wrkResult, error) {
	script := filepath.Join(b.dir, "summary.lua")
	if err := os.WriteFile(script, []byte(summaryScript), 0o644); err != nil {
		return wrkResult{}, err
	}
	cmd := exec.CommandContext(ctx, "wrk", "-t", fmt.Sprint(min(2, connections)), "-c", fmt.Sprint(connections),
		"-d", fmt.Sprintf("%ds", max(1, int(d.Seconds()))), "-s", script, "-H", "Host: "+host, "http://"+address+"/")
	out, err := cmd.CombinedOutput()
	if err != nil {
		return wrkResult{}, fmt.Errorf("cannot run wrk: %w\n%s", err, out)
	}
	var l wrkResult
	var elapsed, p50, p99 int64
	_, figures, ok := strings.Cut(string(out), "\nfigures ")
	if !ok {
		return wrkResult{}, fmt.Errorf("cannot parse wrk output:\n%s", out)
	}
	if _, err := fmt.Sscan(figures, &l.requests, &elapsed, &p50, &p99, &l.errors); err != nil {
		return wrkResult{}, fmt.Errorf("cannot parse wrk output: %w\n%s", err, out)
	}
	if l.requests == 0 {
		return wrkResult{}, fmt.Errorf("wrk completed no requests:\n%s", out)
	}
	l.rate = float64(l.requests) / (float64(elapsed) / 1e6)
	l.p50, l.p99 = time.Duration(p50)*time.Microsecond, time.Duration(p99)*time.Microsecond
	u := cmd.ProcessState.SysUsage().(*syscall.Rusage)
	l.cpu = (u.Utime.Nano() + u.Stime.Nano()) * ticksPerSecond / int64(time.Second)
	return l, nil
}
