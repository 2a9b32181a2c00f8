package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"
)

// The load step that benchAutoscale applies.
const (
	stepClients   = 200
	stepInstances = 20
	stepWork      = 100 * time.Millisecond // per request
	// On a busy machine, some clients are always between requests, so the last instance may not be needed.
	fullScaleInstances = stepInstances - 1
	stepHold           = 5 * time.Second // how long the load continues at full scale
)

// benchAutoscale steps from no requests to 200 concurrent ones, against a service that is scaled to zero.
func benchAutoscale(ctx context.Context, b *bench) (*section, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	_, err = c.runCLI(ctx, "deploy", "bench", "--min-instances", "0", "--max-instances", fmt.Sprint(stepInstances),
		"--target-concurrency", fmt.Sprint(stepClients/stepInstances), "--idle-timeout", "2s", "--env", "DELAY="+stepWork.String(), "--", backend)
	if err != nil {
		return nil, err
	}
	if err := c.await(ctx, "the service to scale to zero", func() bool { return c.liveInstances(ctx) == 0 }); err != nil {
		return nil, err
	}
	start := time.Now()
	finish := c.startClients(ctx, stepClients)
	var firstScaleUp time.Duration
	err = c.await(ctx, "full scale", func() bool {
		time.Sleep(100 * time.Millisecond) // each poll starts a process
		n := c.liveInstances(ctx)
		if n > 1 && firstScaleUp == 0 {
			firstScaleUp = time.Since(start)
		}
		return n >= fullScaleInstances
	})
	fullScale := time.Since(start)
	time.Sleep(stepHold)
	latencies, failures := finish()
	if err != nil {
		return nil, err
	}
	t := newTargetTable()
	t.addResult("failed requests", fmt.Sprintf("%d of %d", failures, len(latencies)), "0", failures == 0)
	t.addRow("time until a second instance is live", formatMillis(firstScaleUp), "", "")
	t.addRow(fmt.Sprintf("time until %d or more instances are live", fullScaleInstances), formatMillis(fullScale), "", "")
	t.addRow("latency: median, p99, maximum", fmt.Sprintf("%s, %s, %s",
		formatMillis(percentile(latencies, 0.5)), formatMillis(percentile(latencies, 0.99)), formatMillis(percentile(latencies, 1))), "", "")
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"%d clients start at once and send requests back to back, without retries, until %s after full scale. Each request takes %s in the instance. The service starts from zero, with `--min-instances 0 --max-instances %d --target-concurrency %d`.",
		stepClients, stepHold, stepWork, stepInstances, stepClients/stepInstances)}}, nil
}

// liveInstances returns the number of live instances of service "bench", or -1 if it is unknown.
func (c *cluster) liveInstances(ctx context.Context) (n int) {
	var status struct{ Instances []struct{ State string } }
	out, err := c.runCLI(ctx, "status", "bench", "-o", "json")
	if err != nil || json.Unmarshal([]byte(out), &status) != nil {
		return -1
	}
	for _, i := range status.Instances {
		if i.State == "live" {
			n++
		}
	}
	return n
}

// startClients keeps n requests to service "bench" in flight until finish is called.
func (c *cluster) startClients(ctx context.Context, n int) (finish func() (latencies []time.Duration, failures int)) {
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: n}, Timeout: time.Minute}
	send := func() bool {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.gateway+"/", nil)
		if err != nil {
			return false
		}
		req.Host = "bench.localhost"
		resp, err := client.Do(req)
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
		return err == nil && resp.StatusCode == http.StatusOK
	}
	var (
		clients   sync.WaitGroup
		mu        sync.Mutex
		latencies []time.Duration
		failures  int
	)
	sending, stop := context.WithCancel(ctx)
	for range n {
		clients.Go(func() {
			for sending.Err() == nil {
				start := time.Now()
				ok := send()
				mu.Lock()
				if latencies = append(latencies, time.Since(start)); !ok {
					failures++
				}
				mu.Unlock()
			}
		})
	}
	return func() ([]time.Duration, int) {
		stop()
		clients.Wait()
		client.CloseIdleConnections()
		return latencies, failures
	}
}
