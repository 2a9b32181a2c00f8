package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"time"
)

// maxWakeOverhead is the most that a request to a sleeping service may take beyond the program's own
// start time, at the median.
const maxWakeOverhead = 50 * time.Millisecond

// wakeServices is the number of services that sleep at the same time. Each takes several seconds to
// fall asleep, so one would give too few samples.
const wakeServices = 10

// benchWake measures the first request to a service that is scaled to zero, and the time that the same
// program takes to answer one when it is started directly.
func benchWake(ctx context.Context, b *bench) (*section, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	c, err := b.startCluster(ctx, "--min-ready", "200ms")
	if err != nil {
		return nil, err
	}
	defer c.close()
	names := make([]string, wakeServices)
	for i := range names {
		names[i] = fmt.Sprintf("wake-%d", i)
		if _, err := c.runCLI(ctx, "deploy", names[i], "--min-instances", "0", "--max-instances", "1", "--idle-timeout", "2s", "--", backend); err != nil {
			return nil, err
		}
	}
	rounds := 5
	if b.quick {
		rounds = 2
	}
	var direct, woken []time.Duration
	for range rounds {
		if err := c.awaitDormant(ctx, names); err != nil {
			return nil, err
		}
		for _, name := range names {
			alone, err := timeDirectStart(ctx, backend)
			if err != nil {
				return nil, err
			}
			start := time.Now()
			if err := getOnce(ctx, c.gateway, name+".localhost"); err != nil {
				return nil, err
			}
			direct, woken = append(direct, alone), append(woken, time.Since(start))
			if err := sleep(ctx, 100*time.Millisecond); err != nil { // the host cleans up after a wake-up
				return nil, err
			}
		}
	}
	overhead := percentile(woken, 0.5) - percentile(direct, 0.5)
	both := func(samples []time.Duration) string {
		return formatFractionalMillis(percentile(samples, 0.5)) + ", " + formatFractionalMillis(percentile(samples, 0.9))
	}
	t := newTargetTable()
	t.addRow(fmt.Sprintf("program started directly, median and p90 of %d", len(direct)), both(direct), "", "")
	t.addRow("first request to a sleeping service, median and p90", both(woken), "", "")
	t.addResult("difference of the medians", formatFractionalMillis(overhead), "≤ "+formatMillis(maxWakeOverhead), overhead <= maxWakeOverhead)
	return &section{tables: []table{t}, notes: []string{
		"Both times end with the first complete response on a new connection. The samples alternate.",
	}}, nil
}

// awaitDormant waits until none of the services has a process.
func (c *cluster) awaitDormant(ctx context.Context, services []string) error {
	for _, name := range services {
		err := c.await(ctx, name+" to scale to zero", func() bool {
			out, err := c.runCLI(ctx, "status", name, "-o", "json")
			return err == nil && strings.Contains(out, `"dormant"`) && !strings.Contains(out, `"live"`)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// timeDirectStart returns the time from starting the program until it has answered a request.
func timeDirectStart(ctx context.Context, program string) (time.Duration, error) {
	address, err := freeAddress()
	if err != nil {
		return 0, err
	}
	start := time.Now()
	p, err := startProcess([]string{"PORT=" + portOf(address)}, program)
	if err != nil {
		return 0, err
	}
	defer p.stop()
	for {
		if err := getOnce(ctx, address, ""); !errors.Is(err, syscall.ECONNREFUSED) || time.Since(start) > time.Minute {
			return time.Since(start), err
		}
		time.Sleep(100 * time.Microsecond)
	}
}

// getOnce sends one request on a new connection, and reads the response.
func getOnce(ctx context.Context, address, host string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/", nil)
	if err != nil {
		return err
	}
	req.Host, req.Close = host, true
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode == http.StatusOK {
		return err
	}
	return fmt.Errorf("%s responded with %s", host, resp.Status)
}
