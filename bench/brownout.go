package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	normalLatency = 10 * time.Millisecond
	slowdown      = 50
	slowAbove     = slowdown / 2 * normalLatency // a successful request that takes longer counts as slow
	p99Window     = 10 * time.Second

	maxP99Recovery     = 15 * time.Second
	maxBadRequestRatio = 0.5 // compared with the better peer
)

// brownout is a service in which the first instances develop faults at the same moment.
type brownout struct {
	name      string
	instances int
	rate      float64 // requests per second from each client
	faults    []fault
	routes    int // if set, the number of named routes; faults affect only the first
}

var (
	oneSlow    = brownout{"one-slow", 4, 40, []fault{slowFault}, 0}
	threeOfTen = brownout{"three-of-ten", 10, 200, []fault{slowFault, failingFault, rejectingFault}, 0}
)

// sentRequest is the result of one request.
type sentRequest struct {
	due, latency    time.Duration // due is relative to the start of the faults
	failed          bool
	route, instance int
}

// benchBrownout compares how well the gateway, the resolver, Envoy and HAProxy avoid bad instances.
func benchBrownout(ctx context.Context, b *bench) (*section, error) {
	warmUp, faulty := 10*time.Second, 30*time.Second
	if b.quick {
		warmUp, faulty = 3*time.Second, 15*time.Second
	}
	var cleanup cleanups
	defer cleanup.run()
	bed, err := b.startBrownoutTestbed(ctx, &cleanup)
	if err != nil {
		return nil, err
	}
	states := []string{"running", "stopped"}
	clients := map[string][]*brownoutClient{} // all are created while the control plane runs
	for _, state := range states {
		for _, s := range []brownout{oneSlow, threeOfTen} {
			if clients[s.name+state], err = bed.newClients(ctx, s.name+"-"+state, s); err != nil {
				return nil, err
			}
		}
	}
	recovery := table{labels: 2, head: []string{"one of four is slow", "control plane", "normal p99", "p99 with the fault", "p99 is back after", "target", "met"}}
	avoidance := table{labels: 2, head: []string{"three of ten are bad", "control plane", "requests", "failed", "slow", "ratio to the better peer", "target", "met"}}
	for _, state := range states {
		if state == "stopped" {
			bed.fleet.process.kill()
		}
		for _, s := range []brownout{oneSlow, threeOfTen} {
			fmt.Printf("%s, control plane %s\n", s.name, state)
			if err := s.run(ctx, clients[s.name+state], warmUp, faulty); err != nil {
				return nil, err
			}
		}
		addRecoveryRows(&recovery, state, clients[oneSlow.name+state], faulty)
		addAvoidanceRows(&avoidance, state, clients[threeOfTen.name+state])
	}
	return &section{tables: []table{recovery, avoidance}, notes: []string{fmt.Sprintf(
		"All four clients run at once, each with its own instances and the same open-loop Poisson arrivals: %.0f requests/s in the first "+
			"table and %.0f in the second. Instances respond in about %s. After %s, one becomes %d times slower for %s; in the second table, "+
			"another returns 500 and a third returns 429 immediately. Health checks always pass, and no client retries these responses. "+
			"The p99 is back at the time from which it is within twice its normal value in every %s window. A request is slow above %s. "+
			"Envoy uses least-request with outlier detection that also counts 429. HAProxy uses leastconn with `observe layer7`, which "+
			"cannot count 429. Their configurations are in `peers/`.",
		oneSlow.rate, threeOfTen.rate, normalLatency, warmUp, slowdown, faulty, p99Window, slowAbove)}}, nil
}

// run sends the same arrivals through every client, and starts the faults after warmUp.
func (s brownout) run(ctx context.Context, clients []*brownoutClient, warmUp, faulty time.Duration) error {
	var requests sync.WaitGroup
	defer requests.Wait()
	random, onset := rand.New(rand.NewPCG(1, 1)), time.Now().Add(warmUp)
	for due := -warmUp; due < faulty; due += time.Duration(random.ExpFloat64() / s.rate * float64(time.Second)) {
		if err := sleep(ctx, time.Until(onset.Add(due))); err != nil {
			return err
		}
		route := random.IntN(max(1, s.routes))
		for _, c := range clients {
			c.faulty.Store(due >= 0)
			requests.Go(func() {
				start := time.Now()
				instance, err := c.get(ctx, route)
				c.mu.Lock()
				defer c.mu.Unlock()
				c.responses = append(c.responses, sentRequest{due, time.Since(start), err != nil, route, instance})
			})
		}
	}
	return nil
}

// get sends a request, and returns the index of the instance that answered it.
func (c *brownoutClient) get(ctx context.Context, route int) (instance int, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.address+routePath(route), nil)
	if err != nil {
		return 0, err
	}
	req.Host = c.host
	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	instance, _ = strconv.Atoi(resp.Header.Get("Instance"))
	if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode == http.StatusOK {
		return instance, err
	}
	return instance, fmt.Errorf("%s returned %s", c.name, resp.Status)
}

// p99 returns the 99th percentile of the latency of the requests that were due in a period.
func (c *brownoutClient) p99(from, to time.Duration) time.Duration {
	var latencies []time.Duration
	for _, r := range c.responses {
		if r.due >= from && r.due < to {
			latencies = append(latencies, r.latency)
		}
	}
	slices.Sort(latencies)
	return latencies[(len(latencies)*99+99)/100-1]
}

func addRecoveryRows(t *table, state string, clients []*brownoutClient, faulty time.Duration) {
	const step = 100 * time.Millisecond
	for _, c := range clients {
		normal, last := c.p99(-time.Hour, 0), faulty-p99Window
		start := last // of the latest window that is too slow
		for start >= 0 && c.p99(start, start+p99Window) <= 2*normal {
			start -= step
		}
		back, target, met := fmt.Sprintf("%.1f s", (start+step).Seconds()), "", ""
		if start == last {
			back = "never"
		}
		if !c.peer {
			target, met = fmt.Sprintf("≤ %.0f s", maxP99Recovery.Seconds()), formatMet(start < last && start < maxP99Recovery)
		}
		t.addRow(c.name, state, formatMillis(normal), formatMillis(c.p99(0, faulty)), back, target, met)
	}
}

// count returns the requests since the faults began, and how many failed or were slow.
func (c *brownoutClient) count() (total, failed, slow int) {
	for _, r := range c.responses {
		if r.due < 0 {
			continue
		}
		if total++; r.failed {
			failed++
		} else if r.latency > slowAbove {
			slow++
		}
	}
	return total, failed, slow
}

func addAvoidanceRows(t *table, state string, clients []*brownoutClient) {
	var peers []int
	for _, c := range clients {
		if _, failed, slow := c.count(); c.peer {
			peers = append(peers, failed+slow)
		}
	}
	for _, c := range clients {
		total, failed, slow := c.count()
		ratio, target, met := float64(failed+slow)/float64(slices.Min(peers)), "", ""
		if !c.peer {
			target, met = fmt.Sprint("≤ ", maxBadRequestRatio), formatMet(ratio <= maxBadRequestRatio)
		}
		t.addRow(c.name, state, fmt.Sprint(total), fmt.Sprint(failed), fmt.Sprint(slow), fmt.Sprintf("%.2f", ratio), target, met)
	}
}
