package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// fanoutProcesses is a pair of processes: a server that streams endpoint lists, and its simulated clients.
type fanoutProcesses struct {
	server             *exec.Cmd
	in                 io.WriteCloser
	out                *bufio.Scanner
	client             *process
	subscribers        int
	loadedKiB, baseKiB int64         // server memory with and without subscribers
	syncTime           time.Duration // until all subscribers had their initial views
}

// fanoutResult holds the measurements that the ./fanout server prints after one command. Churned is
// set only by the "churn" command, which changes endpoints continuously.
type fanoutResult struct {
	P99, P999 float64 // acknowledgement latency in ms
	Churned   *struct {
		Changes             int
		RemovalAcks         int64   `json:"Withdrawals"`
		AdditionAcks        int64   `json:"Additions"`
		RemovalsAckedIn5s   float64 `json:"In5"`    // fraction of RemovalAcks
		RemovalsAckedIn15s  float64 `json:"In15"`   // fraction of RemovalAcks
		AdditionsAckedIn30s float64 `json:"In30"`   // fraction of AdditionAcks
		MaxDeferralSeconds  float64 `json:"Window"` // longest that the server delayed additions
		CatchUpSeconds      float64 `json:"Behind"` // from last change to last ack; -1 if over 60
	}
	Bytes             int64   // sent to subscribers
	CPU               float64 // seconds
	HeapKiB, StackKiB int64
}

// startFanout starts a Fairlead or xDS server and its subscribers, and waits for the initial sync.
// program is the path of the ./fanout binary, which runs both.
func (b *bench) startFanout(ctx context.Context, program string, useFairlead bool, subscribers, endpointsPerService int) (_ *fanoutProcesses, err error) {
	address, err := freeAddress()
	if err != nil {
		return nil, err
	}
	args := []string{fmt.Sprintf("-ours=%t", useFairlead), "-subscribers", strconv.Itoa(subscribers), "-endpoints", strconv.Itoa(endpointsPerService)}
	c := &fanoutProcesses{subscribers: subscribers, server: exec.CommandContext(ctx, program, append(args, "-listen", address)...)}
	c.server.Stderr = os.Stderr
	c.server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if c.in, err = c.server.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := c.server.StdoutPipe()
	if err != nil {
		return nil, err
	}
	c.out = bufio.NewScanner(out)
	if err := c.server.Start(); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	if !c.out.Scan() || c.out.Text() != "ready" {
		return nil, errors.New("the view server did not start")
	}
	m, err := c.send("memory")
	if err != nil {
		return nil, err
	}
	c.baseKiB = m.HeapKiB + m.StackKiB
	startedAt := time.Now()
	if c.client, err = startProcess(nil, program, append(args, "-subscribe", address)...); err != nil {
		return nil, err
	}
	if _, err = c.send("await"); err != nil {
		return nil, err
	}
	c.syncTime = time.Since(startedAt)
	if m, err = c.send("memory"); err != nil {
		return nil, err
	}
	c.loadedKiB = m.HeapKiB + m.StackKiB
	return c, nil
}

// send sends a command to the server and returns its response.
func (p *fanoutProcesses) send(command string) (m fanoutResult, err error) {
	if _, err := fmt.Fprintln(p.in, command); err != nil {
		return m, fmt.Errorf("cannot send a command to the view server: %w", err)
	}
	if !p.out.Scan() {
		return m, fmt.Errorf("the view server exited during %q", command)
	}
	return m, json.Unmarshal(p.out.Bytes(), &m)
}

// churn runs the "churn" command, and also returns the CPU seconds that the subscribers used.
func (p *fanoutProcesses) churn(rate int, d time.Duration, failurePercent int) (m fanoutResult, clientCPU float64, err error) {
	before, err := processCPU(p.client.cmd.Process.Pid)
	if err != nil {
		return m, 0, err
	}
	if m, err = p.send(fmt.Sprintf("churn %d %s %d", rate, d, failurePercent)); err != nil {
		return m, 0, err
	}
	after, err := processCPU(p.client.cmd.Process.Pid)
	return m, (after - before).Seconds(), err
}

func (p *fanoutProcesses) stop() {
	p.server.Process.Kill() // it has no state to save
	p.server.Wait()
	if p.client != nil {
		p.client.cmd.Process.Kill()
		<-p.client.done
	}
}

func (p *fanoutProcesses) kibPerSubscriber() float64 {
	return float64(p.loadedKiB-p.baseKiB) / float64(p.subscribers)
}

// measureFailures fails and restores an endpoint n times, and returns the median of each measurement.
// p99 and p999 are acknowledgement latencies in seconds.
func (p *fanoutProcesses) measureFailures(n int) (p99, p999, bytesSent, cpuSeconds float64, err error) {
	var a, aa, bs, cs []float64
	for range n {
		m, err := p.send("fail")
		if err != nil {
			return 0, 0, 0, 0, err
		}
		a, aa, bs, cs = append(a, m.P99/1000), append(aa, m.P999/1000), append(bs, float64(m.Bytes)), append(cs, m.CPU)
	}
	return median(a), median(aa), median(bs), median(cs), nil
}

// benchViews measures how fast view changes reach many subscribers.
func benchViews(ctx context.Context, b *bench) (*section, error) {
	program, err := b.buildFromSource(ctx, "bench", "./fanout")
	if err != nil {
		return nil, err
	}
	s, t := &section{}, newTargetTable()
	large, medium, small, failureCount := 60_000, 6_000, 600, 3
	steadyDuration, burstDuration, rate := 20*time.Second, time.Minute, 15*time.Second
	if b.quick {
		large, medium, small, failureCount = 3_000, 600, 60, 2
		steadyDuration, burstDuration, rate = 5*time.Second, 10*time.Second, 5*time.Second
	}
	if err := b.measureFanout(ctx, program, &t, large, failureCount, steadyDuration, burstDuration); err != nil {
		return nil, err
	}
	if err := b.compareWithXDS(ctx, program, &t, medium, 100, failureCount, rate, 30); err != nil {
		return nil, err
	}
	if err := b.compareWithXDS(ctx, program, &t, small, 3000, failureCount, 0, 1000); err != nil {
		return nil, err
	}
	s.tables = append(s.tables, t)
	s.notes = append(s.notes, "The server and the subscribers are two processes sharing the CPUs, with 100 streams per TLS connection. Each subscriber watches the failing service and nine others out of 450, and acknowledges every update without decoding its endpoints. "+
		"The server sends in rounds, 480 ms apart at 60,000 subscribers, and holds other changes than failures for up to six rounds. Cores are averaged until the last acknowledgement. "+
		"Failures are published immediately, at most once per 50 ms. They make up 50% of steady-state changes and 5% of burst changes; other changes are deferred under load. "+
		"The peer is go-control-plane's delta EDS with a linear cache, updated immediately on each endpoint addition or removal.")
	return s, nil
}

// steadyRate is 2,500 changes a minute, in changes per second.
const steadyRate = 42

// measureFanout measures how fast endpoint changes reach subscribers, and adds the results to t. It
// times isolated failures, then a steady rate of changes, then a burst.
func (b *bench) measureFanout(ctx context.Context, program string, t *table, subscribers, failureCount int, steadyDuration, burstDuration time.Duration) error {
	c, err := b.startFanout(ctx, program, true, subscribers, 20)
	if err != nil {
		return err
	}
	defer c.stop()
	label := formatWithCommas(subscribers) + " subscribers"
	t.addRow(label+": initial sync", fmt.Sprintf("%.0f s", c.syncTime.Seconds()), "", "")
	t.addRow(label+": server memory per subscriber, including transport", fmt.Sprintf("%.1f KiB", c.kibPerSubscriber()), "", "")
	p99, p999, _, _, err := c.measureFailures(failureCount)
	if err != nil {
		return err
	}
	t.addResult(label+": a failure to 99% acknowledged", fmt.Sprintf("%.2f s", p99), "≤ 1.5 s", p99 <= 1.5)
	t.addResult(label+": a failure to 99.9% acknowledged", fmt.Sprintf("%.2f s", p999), "≤ 2.5 s", p999 <= 2.5)
	for _, x := range []struct {
		name     string
		rate     int
		d        time.Duration
		failures int
	}{{"2,500 changes a minute", steadyRate, steadyDuration, 50}, {"40,000 changes a minute", 667, burstDuration, 5}} {
		m, clientCPU, err := c.churn(x.rate, x.d, x.failures)
		if err != nil {
			return err
		}
		h := m.Churned
		t.addResult(fmt.Sprintf("%s, %s: withdrawals acknowledged in 5 s / in 15 s", label, x.name), fmt.Sprintf("%.3f%% / %.3f%%", 100*h.RemovalsAckedIn5s, 100*h.RemovalsAckedIn15s), "≥ 99.9% / 99.9%", h.RemovalsAckedIn5s >= 0.999)
		t.addResult(fmt.Sprintf("%s, %s: additions acknowledged in 30 s", label, x.name), fmt.Sprintf("%.3f%%", 100*h.AdditionsAckedIn30s), "≥ 99%", h.AdditionsAckedIn30s >= 0.99)
		seconds, acks := x.d.Seconds()+max(h.CatchUpSeconds, 0), float64(h.RemovalAcks+h.AdditionAcks)
		load := fmt.Sprintf("%s, %s: total changes; publication window for additions; server cores", label, x.name)
		measured := fmt.Sprintf("%s; %.0f s; %.2f", formatWithCommas(h.Changes), h.MaxDeferralSeconds, m.CPU/seconds)
		if x.rate == steadyRate {
			t.addResult(load, measured, "1 s; ≤ 0.46", h.MaxDeferralSeconds <= 1 && m.CPU/seconds <= 0.46)
		} else {
			t.addRow(load, measured, "", "")
		}
		t.addRow(fmt.Sprintf("%s, %s: load generator cores; CPU per acknowledged change in the server, in the generator", label, x.name),
			fmt.Sprintf("%.2f; %.1f µs, %.1f µs", clientCPU/seconds, 1e6*m.CPU/acks, 1e6*clientCPU/acks), "", "")
	}
	return nil
}

// compareWithXDS compares Fairlead with Envoy's go-control-plane and adds the results to t. It times
// isolated endpoint failures, then continuous changes for churnDuration. Fairlead's target is to send
// minByteReduction times fewer bytes.
func (b *bench) compareWithXDS(ctx context.Context, program string, t *table, subscribers, endpoints, failureCount int, churnDuration time.Duration, minByteReduction float64) error {
	type figures struct{ p99, bytes, cpu, each, behind, made float64 }
	var got [2]figures
	for i, ours := range []bool{true, false} {
		c, err := b.startFanout(ctx, program, ours, subscribers, endpoints)
		if err != nil {
			return err
		}
		f := &got[i]
		f.each = c.kibPerSubscriber()
		if f.p99, _, f.bytes, f.cpu, err = c.measureFailures(failureCount); err == nil && churnDuration > 0 {
			var m fanoutResult
			if m, err = c.send(fmt.Sprintf("churn 667 %s 5", churnDuration)); err == nil {
				f.behind, f.made = m.Churned.CatchUpSeconds, float64(m.Churned.Changes)/churnDuration.Seconds()
				if ours {
					h := m.Churned
					t.addResult(fmt.Sprintf("%s × %d, 667 changes/s: withdrawals in 5 s / 15 s, additions in 30 s", formatWithCommas(subscribers), endpoints),
						fmt.Sprintf("%.2f%% / %.2f%%, %.2f%%", 100*h.RemovalsAckedIn5s, 100*h.RemovalsAckedIn15s, 100*h.AdditionsAckedIn30s), "≥ 99% / 99.9%, 99%", h.RemovalsAckedIn5s >= 0.99 && h.RemovalsAckedIn15s >= 0.999 && h.AdditionsAckedIn30s >= 0.99)
				}
			}
		}
		c.stop()
		if err != nil {
			return err
		}
	}
	o, x := got[0], got[1]
	size := fmt.Sprintf("%s × %d, one change, ", formatWithCommas(subscribers), endpoints)
	t.addResult(size+"p99 latency (peer, ratio)", fmt.Sprintf("%.2f s (%.2f s, %.2f)", o.p99, x.p99, o.p99/x.p99), "≤ 1/2", o.p99 <= x.p99/2)
	t.addResult(size+"bytes (peer, ratio)", fmt.Sprintf("%.2f MiB (%.1f MiB, 1/%.0f)", o.bytes/(1<<20), x.bytes/(1<<20), x.bytes/o.bytes), fmt.Sprintf("≤ 1/%.0f", minByteReduction), o.bytes <= x.bytes/minByteReduction)
	t.addResult(size+"server CPU (peer, ratio)", fmt.Sprintf("%.2f s (%.2f s, %.2f)", o.cpu, x.cpu, o.cpu/x.cpu), "≤ 1/3", o.cpu <= x.cpu/3)
	t.addRow(size+"server memory per subscriber (peer)", fmt.Sprintf("%.1f KiB (%.1f KiB)", o.each, x.each), "", "")
	if churnDuration > 0 {
		t.addRow(fmt.Sprintf("%s × %d, 667 changes/s offered for %s: achieved rate, catch-up time (peer)", formatWithCommas(subscribers), endpoints, churnDuration),
			fmt.Sprintf("%.0f, %s (%.0f, %s)", o.made, formatCatchUpTime(o.behind), x.made, formatCatchUpTime(x.behind)), "", "")
	}
	return nil
}

func formatCatchUpTime(seconds float64) string {
	if seconds < 0 {
		return "more than 60 s"
	}
	return fmt.Sprintf("%.1f s", seconds)
}

func formatWithCommas(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%d,%03d", n/1000, n%1000)
}
