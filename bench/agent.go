package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Targets for an agent, and the load under which they apply.
const (
	maxAgentMiB         = 96
	maxAgentIdlePercent = 0.5 // of one core
	maxAgentBusyPercent = 5.0

	agentServices, agentEndpoints = 450, 60_000
	largeServices, largeEndpoints = 9, 3000 // the largest services, and the size of each
	changesPerMinute              = 2500
)

// agentBench measures an agent that serves every service to one Envoy.
type agentBench struct {
	*bench
	leader                  *leader
	agent, envoy            *process
	xds, dns, listen, admin string // listen addresses
	ops                     string
	owners                  []string // the service of each endpoint
	settle, window, churn   time.Duration
	updates                 int // endpoint lists that Envoy received during the changes
	results                 table
}

func benchAgent(ctx context.Context, b *bench) (*section, error) {
	free, err := freeAddresses(5)
	if err != nil {
		return nil, err
	}
	a := &agentBench{
		bench: b, xds: free[0], dns: free[1], listen: free[2], admin: free[3], ops: free[4],
		settle: 3 * time.Second, window: 25 * time.Second, churn: 30 * time.Second,
		results: table{head: []string{"phase", "resident", "private", "peak resident", fmt.Sprintf("≤ %d MiB", maxAgentMiB), "CPU", "target", "met"}},
	}
	if b.quick {
		a.window, a.churn = 5*time.Second, 10*time.Second
	}
	if a.leader, err = b.startLeader(ctx); err != nil {
		return nil, err
	}
	defer a.leader.close()
	defer a.stop()
	if err := a.run(ctx); err != nil {
		return nil, err
	}
	return &section{tables: []table{a.results}, notes: []string{fmt.Sprintf(
		"`fairlead agent --xds --dns` holds %d services with %d endpoints in three zones; %d services have %d each. "+
			"One authenticated Envoy subscribes to all of them and sends load reports, but gets no requests. "+
			"The views come from the real view stream server, in the benchmark's process, over mutual TLS. "+
			"Changes are published one by one for %s, in which Envoy accepted %d endpoint lists. It skips versions while it is busy, "+
			"which saves the agent work. For the restart, that server is stopped and Envoy is restarted too. "+
			"Resident is VmRSS, which includes pages of the executable, and private is RssAnon. "+
			"The peak is VmHWM since the previous row or the start of the process, and the target applies to it. "+
			"CPU is the share of one core, over %s when idle.",
		agentServices, agentEndpoints, largeServices, largeEndpoints, a.churn, a.updates, a.window)}}, nil
}

func (a *agentBench) run(ctx context.Context) error {
	a.publishServices()
	if err := a.start(ctx); err != nil {
		return err
	}
	if err := a.measureIdle(ctx, "idle after the initial load"); err != nil {
		return err
	}
	if err := a.measure(ctx, fmt.Sprintf("%d changes a minute", changesPerMinute), maxAgentBusyPercent, a.changeEndpoints); err != nil {
		return err
	}
	if err := a.measureIdle(ctx, "idle after the changes"); err != nil {
		return err
	}
	a.stop()
	a.leader.grpc.Stop()
	if err := a.start(ctx); err != nil {
		return err
	}
	return a.measureIdle(ctx, "idle after a restart from disk")
}

func (a *agentBench) publishServices() {
	for i := range agentServices {
		size := largeEndpoints
		if i >= largeServices {
			size = (agentEndpoints - len(a.owners)) / (agentServices - i)
		}
		v := view.Service{Name: fmt.Sprintf("service-%03d", i)}
		for range size {
			v.Endpoints = append(v.Endpoints, newEndpoint(v.Name+"-00001", len(a.owners)))
			a.owners = append(a.owners, v.Name)
		}
		a.leader.publish(v, viewdiff.Adds)
	}
}

// start starts the agent and Envoy.
func (a *agentBench) start(ctx context.Context) (err error) {
	a.agent, err = a.leader.startRole(ctx, identity.Agent, "--control", a.leader.address, "--zone", zones[0], "--xds", a.xds, "--dns", a.dns, "--ops", a.ops, "--pprof")
	if err != nil {
		return err
	}
	args := []string{"--xds", a.xds, "--listen", a.listen, "--admin", a.admin}
	for name := range a.leader.views {
		args = append(args, "--service", name)
	}
	config, err := a.leader.envoyConfig(ctx, args...)
	if err == nil {
		a.envoy, err = a.startEnvoy(ctx, config, a.listen)
	}
	return err
}

func (a *agentBench) stop() {
	if a.envoy != nil {
		a.envoy.kill()
	}
	if a.agent != nil {
		a.agent.stop()
	}
}

// changeEndpoints withdraws random endpoints, and replaces each with a new instance in the next change.
func (a *agentBench) changeEndpoints(ctx context.Context) error {
	if a.profileDir != "" {
		go func() { _ = saveCPUProfile(a.ops, filepath.Join(a.profileDir, "agent.pprof")) }() // a missing file shows the failure
	}
	const updates = `^cluster\.service-.*\.update_success$`
	before, start := a.sumEnvoyStats(updates), time.Now()
	defer func() { a.updates = a.sumEnvoyStats(updates) - before }()
	for n := 0; time.Since(start) < a.churn; n += 2 {
		service := a.owners[rand.IntN(len(a.owners))]
		i := rand.IntN(len(a.leader.views[service].Endpoints))
		old := a.leader.views[service].Endpoints[i]
		for k, e := range []view.Endpoint{withdrawn(old), newEndpoint(old.Revision, agentEndpoints+n)} {
			if err := sleep(ctx, time.Until(start.Add(time.Duration(n+k)*time.Minute/changesPerMinute))); err != nil {
				return err
			}
			a.leader.update(service, i, e)
		}
	}
	return nil
}

// measureIdle waits until Envoy has every endpoint, and then measures the idle agent.
func (a *agentBench) measureIdle(ctx context.Context, phase string) error {
	err := a.envoy.await(ctx, "all endpoints", func() bool {
		time.Sleep(200 * time.Millisecond)
		return a.sumEnvoyStats(`^cluster\.service-.*\.membership_healthy$`) == agentEndpoints
	})
	if err == nil {
		err = sleep(ctx, a.settle)
	}
	if err != nil {
		return err
	}
	const reports = `^load_reporter\.responses$` // Envoy's name for the reports that it has sent
	before := a.sumEnvoyStats(reports)
	err = a.measure(ctx, phase, maxAgentIdlePercent, func(ctx context.Context) error { return sleep(ctx, a.window) })
	if err == nil && a.sumEnvoyStats(reports) == before {
		err = fmt.Errorf("%s: Envoy sent no load reports", phase)
	}
	return err
}

// sumEnvoyStats returns the sum of the statistics whose names match a regular expression, or 0 on error.
func (a *agentBench) sumEnvoyStats(filter string) (sum int) {
	resp, err := http.Get("http://" + a.admin + "/stats?filter=" + url.QueryEscape(filter))
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
		_, value, _ := strings.Cut(lines.Text(), ": ")
		n, _ := strconv.Atoi(value)
		sum += n
	}
	return sum
}

// measure adds a row with the agent's CPU use while f runs, and its memory use afterwards.
func (a *agentBench) measure(ctx context.Context, phase string, maxPercent float64, f func(context.Context) error) error {
	pid, start := a.agent.pid(), time.Now()
	before, err := processCPU(pid)
	if err != nil {
		return err
	}
	if err := f(ctx); err != nil {
		return err
	}
	after, err := processCPU(pid)
	if err != nil {
		return err
	}
	percent := 100 * float64(after-before) / float64(time.Since(start))
	row, kib := []string{phase}, int64(0)
	for _, field := range []string{"VmRSS", "RssAnon", "VmHWM"} {
		if kib, err = memoryKiB(pid, field); err != nil {
			return err
		}
		row = append(row, fmt.Sprintf("%.1f MiB", float64(kib)/1024))
	}
	a.results.addRow(append(row, formatMet(kib <= maxAgentMiB<<10), fmt.Sprintf("%.2f%%", percent),
		fmt.Sprintf("≤ %.1f%%", maxPercent), formatMet(percent <= maxPercent))...)
	return os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0) // resets VmHWM
}
