package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	consulWatchers    = 1000
	consulInstances   = 10
	maxConsulCPURatio = 0.5
	consulQuery       = "/v1/health/service/bench?passing"
)

// watchedServer is a server with consulWatchers blocking queries, and the means to change their answer.
type watchedServer struct {
	label, url string
	*process
	setFailing func(bool) error

	answered        chan error // one value for each new answer that a watcher has read
	latencies, cpus []float64  // in milliseconds, for each change
}

// benchConsul measures how long a change takes to reach the last of many blocking queries, and what it costs.
func benchConsul(ctx context.Context, b *bench) (*section, error) {
	samples := 60
	if b.quick {
		samples = 10
	}
	var cleanup cleanups
	defer cleanup.run()
	ours, err := b.startConsulAPI(ctx, &cleanup)
	if err != nil {
		return nil, err
	}
	servers := []*watchedServer{ours}
	for _, suffix := range []string{"", "&cached"} {
		s, err := b.startConsul(ctx, suffix, &cleanup)
		if err != nil {
			return nil, err
		}
		servers = append(servers, s)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, s := range servers {
		if err := s.startWatchers(ctx); err != nil {
			return nil, err
		}
	}
	for i := range samples {
		for _, s := range servers {
			if err := s.sample(ctx, i%2 == 0); err != nil {
				return nil, fmt.Errorf("%s: %w", s.label, err)
			}
		}
	}
	t := table{head: []string{"server", "delivery to the last query, ms", "CPU for each change, ms"}}
	for _, s := range servers {
		t.addRow(s.label, formatMedianRange(s.latencies, "%.0f"), formatMedianRange(s.cpus, "%.0f"))
	}
	delivery := median(ours.latencies) / min(median(servers[1].latencies), median(servers[2].latencies))
	cpu := median(ours.cpus) / min(median(servers[1].cpus), median(servers[2].cpus))
	targets := newTargetTable()
	targets.addResult("delivery time, relative to Consul's best", fmt.Sprintf("%.2f", delivery), "≤ 1", delivery <= 1)
	targets.addResult("CPU, relative to Consul's best", fmt.Sprintf("%.2f", cpu), fmt.Sprint("≤ ", maxConsulCPURatio), cpu <= maxConsulCPURatio)
	version, err := consulVersion(ctx)
	return &section{tables: []table{t, targets}, notes: []string{fmt.Sprintf(
		"%d changes each, interleaved, of the health of one of %d instances, with %d blocking queries on their own connections. "+
			"Fairlead's time starts when the view is published to the real view stream server, which runs in the benchmark's process; "+
			"the agent is a separate process. %s is a single server, and its time starts with the request that writes the check's status. "+
			"That release is years old, and has no streaming backend. CPU includes accepting the next queries.",
		samples, consulInstances, consulWatchers, version)}}, err
}

func (b *bench) startConsulAPI(ctx context.Context, cleanup *cleanups) (*watchedServer, error) {
	address, err := freeAddress()
	if err != nil {
		return nil, err
	}
	l, err := b.startLeader(ctx)
	if err != nil {
		return nil, err
	}
	cleanup.add(l.close)
	v := view.Service{Name: "bench"}
	for i := range consulInstances {
		v.Endpoints = append(v.Endpoints, newEndpoint("bench-00001", i))
	}
	l.publish(v, viewdiff.Adds)
	agent, err := l.startRole(ctx, identity.Agent, "--control", l.address, "--consul-api", address)
	if err != nil {
		return nil, err
	}
	cleanup.add(agent.kill)
	first := v.Endpoints[0]
	return &watchedServer{label: "Fairlead agent", url: "http://" + address + consulQuery, process: agent, setFailing: func(failing bool) error {
		e := first
		if failing {
			e = withdrawn(e)
		}
		l.update(v.Name, 0, e)
		return nil
	}}, nil
}

// startConsul starts a Consul server whose watchers add suffix to their query. It avoids -dev, which indents
// every answer.
func (b *bench) startConsul(ctx context.Context, suffix string, cleanup *cleanups) (*watchedServer, error) {
	free, err := freeAddresses(3)
	if err != nil {
		return nil, err
	}
	p, err := startProcess(nil, "consul", "agent", "-server", "-bootstrap", "-bind", "127.0.0.1", "-log-level", "err",
		"-data-dir", filepath.Join(b.dir, "consul-"+portOf(free[0])), "-hcl", fmt.Sprintf(
			"disable_update_check=true limits{http_max_conns_per_client=%d} performance{raft_multiplier=1} "+
				"ports{http=%s server=%s serf_lan=%s serf_wan=-1 dns=-1}",
			2*consulWatchers, portOf(free[0]), portOf(free[1]), portOf(free[2])))
	if err != nil {
		return nil, err
	}
	cleanup.add(p.kill)
	register := func(i int, failing bool) error {
		body := fmt.Sprintf(`{"Node": "node-%[1]d", "Address": "127.100.0.%[1]d", "Service": {"Service": "bench", "Port": 20000},
			"Check": {"Name": "health", "ServiceID": "bench", "Status": %[2]q}}`, i, map[bool]string{false: "passing", true: "critical"}[failing])
		_, err := consulRequest(ctx, http.DefaultClient, http.MethodPut, "http://"+free[0]+"/v1/catalog/register", body)
		return err
	}
	for i := 0; i < consulInstances && err == nil; i++ {
		err = p.await(ctx, "a registration", func() bool { return register(i, false) == nil })
	}
	return &watchedServer{
		label: "Consul" + strings.ReplaceAll(suffix, "&", ", with "), url: "http://" + free[0] + consulQuery + suffix, process: p,
		setFailing: func(failing bool) error { return register(0, failing) },
	}, err
}

// consulRequest reads a response, and returns its index.
func consulRequest(ctx context.Context, client *http.Client, method, url, body string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	resp, err := client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	if _, err = io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("cannot %s %s: %s", method, url, resp.Status)
	}
	return resp.Header.Get("X-Consul-Index"), err
}

// startWatchers returns once each watcher has its first answer. They run until ctx is done.
func (s *watchedServer) startWatchers(ctx context.Context) error {
	err := s.await(ctx, "an answer", func() bool {
		_, err := consulRequest(ctx, http.DefaultClient, http.MethodGet, s.url, "")
		return err == nil
	})
	s.answered = make(chan error, 2*consulWatchers)
	for i := 0; i < consulWatchers && err == nil; i++ {
		go func() {
			client := &http.Client{Transport: &http.Transport{DisableCompression: true}}
			defer client.CloseIdleConnections()
			for last := "0"; ; {
				index, err := consulRequest(ctx, client, http.MethodGet, s.url+"&wait=10m&index="+last, "")
				if index != last || err != nil {
					s.answered <- err
				}
				if last = index; err != nil {
					return
				}
			}
		}()
		err = <-s.answered
	}
	if err != nil {
		return err
	}
	return sleep(ctx, time.Second)
}

// sample measures one change, and waits until the watchers are blocked again.
func (s *watchedServer) sample(ctx context.Context, failing bool) error {
	before, err := processCPU(s.pid())
	if err != nil {
		return err
	}
	start, timeout := time.Now(), time.After(time.Minute)
	err = s.setFailing(failing)
	for i := 0; i < consulWatchers && err == nil; i++ {
		select {
		case err = <-s.answered:
		case <-timeout:
			err = fmt.Errorf("only %d queries returned within a minute", i)
		}
	}
	s.latencies = append(s.latencies, millis(time.Since(start)))
	if err = errors.Join(err, sleep(ctx, 500*time.Millisecond)); err != nil {
		return err
	}
	if n := len(s.answered); n > 0 {
		return fmt.Errorf("%d queries returned without a change", n)
	}
	after, err := processCPU(s.pid())
	s.cpus = append(s.cpus, millis(after-before))
	return err
}
