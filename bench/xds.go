package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	maxWithdrawalP99 = 100 * time.Millisecond
	xdsService       = "bench"
	xdsEndpoints     = 130
)

// xdsPath is an Envoy, and the means to withdraw and restore its first endpoint.
type xdsPath struct {
	listen       string
	setWithdrawn func(bool) error
	latencies    []time.Duration
}

// benchXDS measures how long Envoy keeps sending requests to an endpoint after its withdrawal. It
// observes requests, because Envoy can acknowledge an update before its workers apply it.
func benchXDS(ctx context.Context, b *bench) (*section, error) {
	samples := 500
	if b.quick {
		samples = 200
	}
	var cleanup cleanups
	defer cleanup.run()
	v, err := startXDSBackends(&cleanup)
	if err != nil {
		return nil, err
	}
	ours, err := b.startFairleadPath(ctx, v, &cleanup)
	if err != nil {
		return nil, err
	}
	peer, err := b.startPeerPath(ctx, v, &cleanup)
	if err != nil {
		return nil, err
	}
	var requests []time.Duration
	for range samples {
		for _, p := range []*xdsPath{ours, peer} {
			if err := p.sample(ctx, &requests); err != nil {
				return nil, err
			}
		}
	}
	t := table{head: []string{"withdrawal to Envoy", "median", "p99", "maximum", "target for p99", "met"}}
	t.addRow(append(ours.cells("through a relay and an agent"), "≤ "+formatMillis(maxWithdrawalP99), formatMet(ours.p99() <= maxWithdrawalP99))...)
	t.addRow(append(peer.cells("directly from go-control-plane"), "", "")...)
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"%d withdrawals each, interleaved, of one of %d endpoints. The time starts just before the view is published to the real "+
			"view stream server, which runs in the benchmark's process. The relay and the agent are separate processes, with mutual TLS. "+
			"A traffic split makes Envoy alternate between two endpoints, with the others on standby, and one client sends requests "+
			"without pause (median %.2f ms each). The time ends with the second consecutive response from the remaining endpoint, so it is an "+
			"upper bound. The peer is a snapshot cache in the benchmark's process that serves delta EDS to a second Envoy, without TLS.",
		samples, xdsEndpoints, millis(median(requests)))}}, nil
}

// cleanups holds functions to run in reverse order.
type cleanups []func()

func (c *cleanups) add(f func()) { *c = append(*c, f) }

func (c *cleanups) run() {
	for _, f := range slices.Backward(*c) {
		f()
	}
}

// startXDSBackends returns a view whose first two endpoints get all requests. Each responds with its index.
func startXDSBackends(cleanup *cleanups) (view.Service, error) {
	const standby, active = xdsService + "-00001", xdsService + "-00002"
	v := view.Service{Name: xdsService, Attributes: view.Attributes{Shares: []view.Share{{Percent: 100, Revisions: []string{active}}}}}
	for i := range xdsEndpoints {
		e := newEndpoint(standby, i)
		e.ID = fmt.Sprintf("%03d%s", i, e.ID[3:]) // sorting keeps the order
		if i < 2 {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return v, err
			}
			s := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, i) })}
			go s.Serve(l)
			cleanup.add(func() { s.Close() })
			e.Revision, e.Address = active, l.Addr().String()
		}
		v.Endpoints = append(v.Endpoints, e)
	}
	return v, nil
}

func (b *bench) startFairleadPath(ctx context.Context, v view.Service, cleanup *cleanups) (*xdsPath, error) {
	free, err := freeAddresses(3)
	if err != nil {
		return nil, err
	}
	relayAddress, xds, listen := free[0], free[1], free[2]
	l, err := b.startLeader(ctx)
	if err != nil {
		return nil, err
	}
	cleanup.add(l.close)
	l.publish(v, viewdiff.Adds)
	relay, err := l.startRole(ctx, identity.Relay, "--control", l.address, "--listen", relayAddress)
	if err != nil {
		return nil, err
	}
	cleanup.add(relay.kill)
	// The agent does not know the leader's address, so it cannot bypass the relay.
	agent, err := l.startRole(ctx, identity.Agent, "--control", relayAddress, "--xds", xds)
	if err != nil {
		return nil, err
	}
	cleanup.add(agent.kill)
	config, err := l.envoyConfig(ctx, "--xds", xds, "--listen", listen, "--service", v.Name)
	if err != nil {
		return nil, err
	}
	envoy, err := b.startEnvoy(ctx, config, listen)
	if err != nil {
		return nil, err
	}
	cleanup.add(envoy.kill)
	p := &xdsPath{listen: listen, setWithdrawn: func(out bool) error {
		e := v.Endpoints[0]
		if out {
			e = withdrawn(e)
		}
		l.update(v.Name, 0, e)
		return nil
	}}
	return p, envoy.await(ctx, "a response", func() bool { _, err := p.request(ctx); return err == nil })
}

// sample measures one withdrawal and undoes it. It appends the duration of each request to requests.
func (p *xdsPath) sample(ctx context.Context, requests *[]time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if err := sleep(ctx, 10*time.Millisecond+rand.N(40*time.Millisecond)); err != nil { // avoid the phase of any timer
		return err
	}
	start := time.Now()
	if err := p.setWithdrawn(true); err != nil {
		return err
	}
	const confirmations = 10
	var latency time.Duration
	for streak := 0; streak < confirmations; {
		sent := time.Now()
		first, err := p.request(ctx)
		if err != nil {
			return err
		}
		*requests = append(*requests, time.Since(sent))
		if streak++; first {
			streak = 0
		} else if streak == 2 {
			latency = time.Since(start)
		}
	}
	p.latencies = append(p.latencies, latency)
	err := p.setWithdrawn(false)
	for restored := false; err == nil && !restored; {
		restored, err = p.request(ctx)
	}
	return err
}

// request sends a request through Envoy and reports whether the first endpoint answered it.
func (p *xdsPath) request(ctx context.Context) (first bool, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.listen+"/", nil)
	if err != nil {
		return false, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("cannot send a request through Envoy: %s: %s", resp.Status, body)
	}
	return string(body) == "0", err
}

func (p *xdsPath) p99() time.Duration {
	return slices.Sorted(slices.Values(p.latencies))[(len(p.latencies)*99+99)/100-1]
}

func (p *xdsPath) cells(label string) []string {
	row := []string{label}
	for _, d := range []time.Duration{median(p.latencies), p.p99(), slices.Max(p.latencies)} {
		row = append(row, fmt.Sprintf("%.1f ms", millis(d)))
	}
	return row
}
