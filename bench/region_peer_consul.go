package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// consulRegion is a Consul cluster with a region's instances in its catalog.
type consulRegion struct {
	size      regionsim.Size
	pids      []int
	server    string // address of the HTTP API that takes the writes
	agent     string // and of the one that answers the watchers
	client    *http.Client
	services  []*consulService
	instances []consulInstance

	mu    sync.Mutex
	exits regionsim.Histogram
}

// consulInstance is one process of a service. As in Fairlead, its replacement has another ID.
type consulInstance struct {
	service        *consulService
	slot, restarts int
}

func (i consulInstance) id() string { return fmt.Sprintf("slot-%d-process-%d", i.slot, i.restarts) }

type consulService struct {
	name     string
	watchers int

	mu      sync.Mutex
	pending []*consulExit
}

// consulExit follows a crash until 99% of the service's watchers have an answer without the instance.
type consulExit struct {
	quotedID []byte
	at       time.Time
	seenBy   map[int]bool
}

func (b *bench) measureConsulRegion(ctx context.Context, size regionsim.Size, changesPerMinute int, period time.Duration) (peerResult, error) {
	var cleanup cleanups
	defer cleanup.run()
	c := &consulRegion{size: size, client: &http.Client{Transport: &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 1 << 16}}}
	cleanup.add(c.client.CloseIdleConnections)
	if err := c.start(ctx, b.dir, &cleanup); err != nil {
		return peerResult{}, err
	}
	if err := c.registerAll(ctx); err != nil {
		return peerResult{}, err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	c.startWatchers(ctx, fail)
	retry.Sleep(ctx, 15*time.Second) // as long as Fairlead's warm-up
	go c.churn(ctx, changesPerMinute, period, fail)
	result, err := measureServers(ctx, c.pids, period)
	if err != nil {
		return result, context.Cause(ctx)
	}
	for deadline := time.Now().Add(time.Minute); slices.ContainsFunc(c.services, (*consulService).hasPending); {
		if !retry.Sleep(ctx, 100*time.Millisecond) || time.Now().After(deadline) {
			return result, errors.New("some exits were not delivered within a minute; try a lower -peer-instances")
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	result.exits = c.exits
	return result, nil
}

// start starts three servers and a client agent.
func (c *consulRegion) start(ctx context.Context, dir string, cleanup *cleanups) error {
	const servers, portsEach = 3, 3
	free, err := freeAddresses((servers + 1) * portsEach)
	if err != nil {
		return err
	}
	var p *process
	for ports := range slices.Chunk(free, portsEach) {
		name := fmt.Sprint("consul-", len(c.pids))
		args := []string{
			"agent", "-node", name, "-bind", "127.0.0.1", "-log-level", "err", "-data-dir", filepath.Join(dir, name),
			"-retry-join", free[2], "-retry-interval", "1s", "-hcl", fmt.Sprintf(
				"disable_update_check=true limits{http_max_conns_per_client=%d} performance{raft_multiplier=1} "+
					"ports{http=%s server=%s serf_lan=%s serf_wan=-1 dns=-1}", 1<<16, portOf(ports[0]), portOf(ports[1]), portOf(ports[2])),
		}
		if len(c.pids) < servers {
			args = append(args, "-server", "-bootstrap-expect", fmt.Sprint(servers))
		}
		if p, err = startProcess(nil, "consul", args...); err != nil {
			return err
		}
		cleanup.add(p.kill)
		c.pids, c.server, c.agent = append(c.pids, p.pid()), free[0], ports[0]
	}
	return p.await(ctx, "a leader", func() bool {
		_, err := consulRequest(ctx, c.client, http.MethodGet, "http://"+c.agent+"/v1/catalog/nodes", "")
		return err == nil
	})
}

func (c *consulRegion) registerAll(ctx context.Context) error {
	writes, ctx := errgroup.WithContext(ctx)
	writes.SetLimit(32)
	for i, size := range c.size.ServiceSizes() {
		s := &consulService{name: fmt.Sprintf("svc-%03d", i)}
		c.services = append(c.services, s)
		for range size {
			instance := consulInstance{service: s, slot: len(c.instances)}
			c.instances = append(c.instances, instance)
			writes.Go(func() error { return c.register(ctx, instance) })
		}
	}
	return writes.Wait()
}

func (c *consulRegion) register(ctx context.Context, i consulInstance) error {
	host := i.slot % c.size.Hosts
	body := fmt.Sprintf(`{"Node": "host-%04d", "Address": "127.64.%d.%d", "Service": {"Service": %q, "ID": %q, "Port": %d},
		"Check": {"Name": "health", "CheckID": "check-%[5]s", "ServiceID": %[5]q, "Status": "passing"}}`,
		host, host/250, 1+host%250, i.service.name, i.id(), 20000+i.slot/c.size.Hosts)
	_, err := consulRequest(ctx, c.client, http.MethodPut, "http://"+c.server+"/v1/catalog/register", body)
	return err
}

func (c *consulRegion) deregister(ctx context.Context, i consulInstance) error {
	body := fmt.Sprintf(`{"Node": "host-%04d", "ServiceID": %q}`, i.slot%c.size.Hosts, i.id())
	_, err := consulRequest(ctx, c.client, http.MethodPut, "http://"+c.server+"/v1/catalog/deregister", body)
	return err
}

// startWatchers starts a blocking query for each subscription, and returns once all have their first answer.
func (c *consulRegion) startWatchers(ctx context.Context, fail context.CancelCauseFunc) {
	for _, services := range c.size.Subscriptions(regionSeed) {
		var answered sync.WaitGroup
		for _, i := range services {
			s := c.services[i]
			watcher := s.watchers
			s.watchers++
			answered.Add(1)
			go func() {
				done := sync.OnceFunc(answered.Done)
				defer done()
				fail(c.watch(ctx, s, watcher, done))
			}()
		}
		answered.Wait()
	}
}

var consulAnswers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// watch repeats a blocking query until it fails. To stay cheap, it searches the answers instead of decoding them.
func (c *consulRegion) watch(ctx context.Context, s *consulService, watcher int, onAnswer func()) error {
	for index := "0"; ; onAnswer() {
		url := "http://" + c.agent + "/v1/health/service/" + s.name + "?passing&stale&cached&wait=10m&index=" + index
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
		if err != nil {
			return err
		}
		resp, err := c.client.Do(req)
		if err != nil {
			return err
		}
		answer := consulAnswers.Get().(*bytes.Buffer)
		answer.Reset()
		_, err = answer.ReadFrom(resp.Body)
		if resp.Body.Close(); err != nil || resp.StatusCode != http.StatusOK {
			return fmt.Errorf("cannot watch %s: %s: %v", s.name, resp.Status, err)
		}
		index = resp.Header.Get("X-Consul-Index")
		c.observe(s, watcher, answer.Bytes())
		consulAnswers.Put(answer)
	}
}

func (c *consulRegion) observe(s *consulService, watcher int, answer []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending = slices.DeleteFunc(s.pending, func(exit *consulExit) bool {
		if !bytes.Contains(answer, exit.quotedID) {
			exit.seenBy[watcher] = true
		}
		if len(exit.seenBy) < s.watchers-s.watchers/100 {
			return false
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.exits.Add(time.Since(exit.at))
		return true
	})
}

func (s *consulService) hasPending() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.pending) > 0
}

// churn crashes random instances, each at most once, and registers their replacements.
func (c *consulRegion) churn(ctx context.Context, changesPerMinute int, period time.Duration, fail context.CancelCauseFunc) {
	const restartTime = 100*time.Millisecond + regionsim.StartupTime
	interval := 2 * time.Minute / time.Duration(changesPerMinute)
	for _, slot := range rand.Perm(len(c.instances))[:period/interval] {
		go func() {
			instance := c.instances[slot]
			instance.service.expectExit(instance)
			err := c.deregister(ctx, instance)
			if instance.restarts++; err == nil && retry.Sleep(ctx, restartTime) {
				err = c.register(ctx, instance)
			}
			if err != nil {
				fail(err)
			}
		}()
		retry.Sleep(ctx, interval)
	}
}

func (s *consulService) expectExit(i consulInstance) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watchers > 0 {
		s.pending = append(s.pending, &consulExit{quotedID: fmt.Appendf(nil, "%q", i.id()), at: time.Now(), seenBy: map[int]bool{}})
	}
}

// consulVersion returns the name and version of the installed Consul.
func consulVersion(ctx context.Context) (string, error) {
	text, err := runCommand(ctx, ".", "consul", "version")
	version, _, _ := strings.Cut(text, "\n")
	return version, err
}
