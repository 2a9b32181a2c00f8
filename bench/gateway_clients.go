package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// This file measures what idle and impatient clients cost.

const idleClients = 3000

// The backend at limitedHost takes workTime for a request, and works on limitedConcurrency at a time.
const (
	limitedConcurrency = 2
	workTime           = 100 * time.Millisecond
	overloadFactor     = 5
	overloadTime       = 3 * time.Second
	clientPatience     = 500 * time.Millisecond
)

// limitingProxies lists those whose configuration has the backend's limit.
var limitingProxies = []string{"fairlead", "haproxy", "envoy"}

// measureProtection must precede any load, whose memory the idle connections could use again.
func (c *proxyComparison) measureProtection(ctx context.Context, p *proxy) (err error) {
	if c.idle[p.name], err = measureIdleClients(ctx, p); err != nil || !slices.Contains(limitingProxies, p.name) {
		return err
	}
	c.recovery[p.name], err = measureRecovery(ctx, p)
	return err
}

func residentBytes(pid int) (int, error) {
	process, err := procfs.NewProc(pid)
	if err != nil {
		return 0, err
	}
	stat, err := process.Stat()
	return stat.ResidentMemory(), err
}

// measureIdleClients returns the growth of p's resident memory for each connection that has made one request.
func measureIdleClients(ctx context.Context, p *proxy) (float64, error) {
	before, err := residentBytes(p.pid())
	if err != nil {
		return 0, err
	}
	for range idleClients {
		conn, err := net.Dial("tcp", p.http)
		if err != nil {
			return 0, err
		}
		defer conn.Close()
		fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: %s\r\n\r\n", httpHost)
		if _, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil {
			return 0, err
		}
		time.Sleep(time.Millisecond)
	}
	if err := sleep(ctx, 2*time.Second); err != nil {
		return 0, err
	}
	after, err := residentBytes(p.pid())
	return float64(after-before) / idleClients, err
}

// measureRecovery overloads the limited backend with clients that give up, and returns the latency of the next request.
func measureRecovery(ctx context.Context, p *proxy) (time.Duration, error) {
	transport := &http.Transport{DisableKeepAlives: true}
	get := func(timeout time.Duration) error {
		r, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("http://%s/work/%s/%d", p.http, workTime, limitedConcurrency), nil)
		if err != nil {
			return err
		}
		r.Host = limitedHost
		resp, err := (&http.Client{Transport: transport, Timeout: timeout}).Do(r)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode == http.StatusOK {
			return err
		}
		return fmt.Errorf("the response after an overload is %s", resp.Status)
	}
	const interval = workTime / (limitedConcurrency * overloadFactor)
	var clients sync.WaitGroup
	ticks := time.Tick(interval)
	for range overloadTime / interval {
		<-ticks
		clients.Go(func() { _ = get(clientPatience) }) // most give up
	}
	clients.Wait()
	start := time.Now()
	err := get(time.Minute)
	return time.Since(start), err
}

func (c *proxyComparison) clientTable() table {
	t := table{labels: 1, head: []string{"proxy", "memory for an idle connection (≤ 8 KB)", "latency after an overload (HAProxy's)"}}
	for _, p := range c.proxies {
		recovery := ""
		if d, measured := c.recovery[p.name]; measured {
			recovery = fmt.Sprintf("%.2f s", d.Seconds())
		}
		t.addRow(p.name, fmt.Sprintf("%.1f KB", c.idle[p.name]/1000), recovery)
	}
	return t
}
