package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// Targets and loads for the node proxy's memory and recovery.
const (
	maxProxyKiB, maxConnectionKiB = 30 << 10, 24
	idleServices, idleConnections = 50, 2000
	agentCrashes                  = 5
)

// namesBench measures calls by name. Every load generator runs in an instance, even for the peers.
type namesBench struct {
	*testbed
	runner, script, pgbench, image string
	postgres                       string // HOST:PORT
}

// caller is an instance of the runner.
type caller struct {
	cluster *cluster
	service string
}

// path is a way from a caller to a backend. The first path of a comparison is the peer's.
type path struct {
	label   string
	from    caller
	address string
	pid     int // of the proxy
}

// comparison is a load, and the share of the peer's rate that the first paths after it must reach.
type comparison struct {
	label    string
	command  func(address string) []string
	minRatio float64
	targeted int
	paths    []path
}

func benchNames(ctx context.Context, b *bench) (*section, error) {
	bed, err := b.newTestbed(ctx)
	if err != nil {
		return nil, err
	}
	defer bed.close()
	n := &namesBench{testbed: bed, script: filepath.Join(b.dir, "summary.lua")}
	if n.postgres, err = freeAddress(); err != nil {
		return nil, err
	}
	database, err := postgrestest.New("listen_addresses=127.0.0.1", "port="+portOf(n.postgres), "fsync=off")
	if err != nil {
		return nil, err
	}
	defer database.Remove() // best effort
	images := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer images.Close()
	n.image, n.pgbench = images.Listener.Addr().String()+"/tools:1", database.Command("pgbench").Path
	if err := n.prepareTools(ctx); err != nil {
		return nil, err
	}
	root, err := n.startHost(ctx, nil)
	if err != nil {
		return nil, err
	}
	memory, err := n.measureMemory(ctx, root)
	if err != nil {
		return nil, err
	}
	if err := n.measureRecovery(ctx, root, &memory); err != nil {
		return nil, err
	}
	rootless, err := n.startHost(ctx, []string{"unshare", "--mount", "sh", "-c", asNobody, "sh"})
	if err != nil {
		return nil, fmt.Errorf("cannot start a host without root (this benchmark needs root): %w", err)
	}
	comparisons, err := n.comparisons(ctx, root, rootless)
	if err != nil {
		return nil, err
	}
	t := table{head: []string{"load", "through", "per second", "relative to the peer", "proxy's CPU for each", "met"}}
	for _, c := range comparisons {
		if err := n.compare(ctx, c, &t); err != nil {
			return nil, fmt.Errorf("%s: %w", c.label, err)
		}
	}
	return &section{tables: []table{t, memory}, notes: []string{fmt.Sprintf(
		"%d interleaved rounds of %s. The load generator, the proxy and the backend share the CPUs. Each load generator runs in an instance, also "+
			"for the peers. With mTLS, one agent does the work of both ends. Between containers, both the caller and the backend are containers. "+
			"The HTTP target is Envoy's rate on no more CPU; the TCP targets are 0.8 of HAProxy's rate, and 0.9 for pgbench, which runs selects. "+
			"Memory is RssAnon of the agent.", b.runs, b.sampleDuration)}}, nil
}

// asNobody runs a command as a user without privileges, who has a TUN device and subordinate IDs.
const asNobody = `mount -t tmpfs tmpfs /dev/net && echo nobody:900000:65536 >/dev/net/ids &&
	mount --bind /dev/net/ids /etc/subuid && mount --bind /dev/net/ids /etc/subgid && chown nobody "$FAIRLEAD_DATA" &&
	exec setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig TERM "$@"`

// prepareTools builds the runner, and an image that has every program at the same path as this machine.
func (n *namesBench) prepareTools(ctx context.Context) (err error) {
	if n.runner, err = n.bench.build(ctx, ".", "./runner", "-tags=netgo,osusergo"); err != nil {
		return err
	}
	wrk, err := exec.LookPath("wrk")
	if err = errors.Join(err, os.WriteFile(n.script, []byte(summaryScript), 0o644)); err != nil {
		return err
	}
	libraries, err := runCommand(ctx, "/", "ldd", wrk, n.pgbench)
	if err != nil {
		return err
	}
	files := append(regexp.MustCompile(`/\S+\.so\S*`).FindAllString(libraries, -1), wrk, n.pgbench, n.runner, n.script, n.httpBackend)
	if _, err := runCommand(ctx, "/", n.pgbench, n.pgbenchArgs(n.postgres, "-i")[1:]...); err != nil {
		return err
	}
	slices.Sort(files)
	return pushFiles(ctx, n.image, nil, "/", slices.Compact(files)...)
}

func (n *namesBench) pgbenchArgs(address string, flags ...string) []string {
	return append(append([]string{n.pgbench}, flags...), "postgres://postgres@"+address+"/postgres?sslmode=disable")
}

// startHost starts a cluster with the backends, and with a caller of each kind.
func (n *namesBench) startHost(ctx context.Context, prefix []string) (*cluster, error) {
	c, err := n.bench.startClusterWith(ctx, prefix, "--min-ready", "100ms")
	if err != nil {
		return nil, err
	}
	n.processes = append(n.processes, c.process)
	box := "--image " + n.image + " --host-access loopback --env LISTEN_IP=0.0.0.0"
	commands := []string{
		"deploy process -- " + n.runner, "deploy container " + box + " -- " + n.runner,
		"set service/db policy.protocol=tcp endpoints=" + n.postgres,
	}
	for kind, flags := range map[string]string{"http": "--concurrency 1024", "tcp": "--protocol tcp", "bulk": "--protocol tcp --env SIZE=1048576"} {
		for suffix, more := range map[string]string{"": "", "-mtls": "--mtls", "-box": box} {
			commands = append(commands, fmt.Sprintf("deploy %s%s %s %s -- %s", kind, suffix, flags, more, n.httpBackend))
		}
	}
	for _, command := range commands {
		if _, err := c.runCLI(ctx, strings.Fields(command)...); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func agentPID(c *cluster) int {
	content, _ := os.ReadFile(filepath.Join(c.data, "host/host-default/agent/lock")) // without it, measurements fail
	pid, _ := strconv.Atoi(strings.TrimSpace(string(content)))
	return pid
}

// call makes a request to the runner.
func (c caller) call(ctx context.Context, method, path string, body []byte) (string, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+c.cluster.gateway+path, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	req.Host = c.service + ".localhost"
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	out, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = errors.New(string(out))
	}
	return string(out), err
}

func (c caller) hold(ctx context.Context, address string, n int) error {
	_, err := c.call(ctx, http.MethodGet, fmt.Sprint("/hold?to=", url.QueryEscape(address), "&n=", n), nil)
	return err
}

// startBackend starts a backend that Fairlead does not deploy, and returns its address.
func (n *namesBench) startBackend(ctx context.Context, env ...string) (string, error) {
	address, err := freeAddress()
	if err == nil {
		_, err = n.startServer(ctx, address, "env", append(env, n.httpBackend)...)
	}
	return address, err
}

// measureMemory calls every service once, and then holds idle connections. It restarts the caller afterwards.
func (n *namesBench) measureMemory(ctx context.Context, c *cluster) (table, error) {
	t, from := newTargetTable(), caller{c, "process"}
	backend, err := n.startBackend(ctx)
	for i := 0; i < idleServices && err == nil; i++ {
		if _, err = c.runCLI(ctx, "set", fmt.Sprint("service/idle-", i), "endpoints="+backend); err == nil {
			err = c.await(ctx, "the service", func() bool { return from.hold(ctx, fmt.Sprint("idle-", i, ":80"), 1) == nil })
		}
	}
	if err = errors.Join(err, sleep(ctx, idleFor)); err != nil {
		return t, err
	}
	idle, err := memoryKiB(agentPID(c), "RssAnon")
	if err = errors.Join(err, from.hold(ctx, "tcp:1", idleConnections), sleep(ctx, idleFor)); err != nil {
		return t, err
	}
	holding, err := memoryKiB(agentPID(c), "RssAnon")
	each := float64(holding-idle) / idleConnections
	t.addResult(fmt.Sprintf("idle agent that has called %d services", idleServices), fmt.Sprintf("%.1f MiB", float64(idle)/1024), "≤ 30 MiB", idle <= maxProxyKiB)
	t.addResult(fmt.Sprintf("each of %d idle TCP connections", idleConnections), fmt.Sprintf("%.1f KiB", each), "≤ 24 KiB", each <= maxConnectionKiB)
	_, restartErr := c.runCLI(ctx, "restart", "process")
	return t, errors.Join(err, restartErr)
}

// measureRecovery kills the agent, and times a call that starts just afterwards.
func (n *namesBench) measureRecovery(ctx context.Context, c *cluster, t *table) error {
	var slowest time.Duration
	for range agentCrashes {
		pid := agentPID(c)
		if pid == 0 {
			return errors.New("the agent is not running")
		}
		start := time.Now()
		err := syscall.Kill(pid, syscall.SIGKILL)
		err = errors.Join(err, c.await(ctx, "the next agent", func() bool { return caller{c, "process"}.hold(ctx, "http:80", 1) == nil }))
		slowest = max(slowest, time.Since(start))
		if err = errors.Join(err, sleep(ctx, idleFor)); err != nil {
			return err
		}
	}
	t.addResult(fmt.Sprintf("slowest of %d first calls after the agent is killed", agentCrashes), fmt.Sprintf("%.2f s", slowest.Seconds()), "≤ 1 s", slowest <= time.Second)
	return nil
}

// startPeer runs a program with the named template, in front of a backend.
func (n *namesBench) startPeer(ctx context.Context, from caller, template, backend string, command ...string) (path, error) {
	address, err := freeAddress()
	config := peerConfig{File: filepath.Join(n.bench.dir, portOf(address)+".yaml"), HTTP: address, HTTPBackend: backend, Backends: []string{backend}}
	if err = errors.Join(err, config.write(template)); err != nil {
		return path{}, err
	}
	p, err := n.startServer(ctx, address, command[0], append(command[1:], config.File)...)
	if err != nil {
		return path{}, err
	}
	return path{command[0], from, address, p.pid()}, nil
}

func (n *namesBench) comparisons(ctx context.Context, root, rootless *cluster) ([]comparison, error) {
	process, container := caller{root, "process"}, caller{root, "container"}
	small, errSmall := n.startBackend(ctx)
	large, errLarge := n.startBackend(ctx, "SIZE=1048576")
	envoy, err := n.startPeer(ctx, process, "brownout-envoy.tmpl", small, "envoy", "--disable-hot-restart", "--log-level", "warn", "-c")
	err = errors.Join(err, errSmall, errLarge)
	haproxy := func(backend string) []path {
		p, startErr := n.startPeer(ctx, process, "haproxy-tcp.tmpl", backend, "haproxy", "-db", "-f")
		err = errors.Join(err, startErr)
		return []path{p}
	}
	byName := func(service string) []path {
		return []path{
			{"node proxy", process, service + ":80", agentPID(root)},
			{"node proxy, mTLS", process, service + "-mtls:80", agentPID(root)},
			{"node proxy, between containers", container, service + "-box:80", agentPID(root)},
			{"node proxy, rootless", caller{rootless, "process"}, service + ":80", agentPID(rootless)},
			{"node proxy, between rootless containers", caller{rootless, "container"}, service + "-box:80", agentPID(rootless)},
		}
	}
	seconds := fmt.Sprint(n.bench.sampleDuration.Seconds())
	wrk := func(flags ...string) func(string) []string {
		return func(address string) []string {
			return slices.Concat([]string{"wrk", "-t", "1", "-d", seconds, "-s", n.script, "-H", "Host: http.localhost"}, flags, []string{"http://" + address + "/"})
		}
	}
	pgbench := func(address string) []string { return n.pgbenchArgs(address, "-n", "-S", "-c", "8", "-T", seconds) }
	direct := []path{{"from a process", process, small, 0}, {"from a container", container, "host.containers.internal:" + portOf(small), 0}}
	all := []comparison{
		{"HTTP/1.1, 32 connections", wrk("-c", "32"), 1, 2, append([]path{envoy, {"gateway", process, root.gateway, root.pid()}}, byName("http")...)},
		{"TCP, 32 connections with small requests", wrk("-c", "32"), 0.8, 1, append(haproxy(small), byName("tcp")...)},
		{"TCP, 4 connections with 1 MiB responses", wrk("-c", "4"), 0.8, 1, append(haproxy(large), byName("bulk")...)},
		{"TCP, a connection for each request", wrk("-c", "8", "-H", "Connection: close"), 0, 0, append(haproxy(small), byName("tcp")[:3]...)},
		{"pgbench, 8 clients", pgbench, 0.9, 1, append(haproxy(n.postgres),
			path{"node proxy", process, "db:5432", agentPID(root)}, path{"node proxy, from a container", container, "db:5432", agentPID(root)})},
		{"HTTP/1.1 to an address that is not a service", wrk("-c", "32"), 0, 0, direct},
	}
	return all, err
}

var pgbenchRate = regexp.MustCompile(`tps = ([\d.]+)`)

// measure returns the rate of a load, and the microseconds of the proxy's CPU time for each unit.
func (n *namesBench) measure(ctx context.Context, c comparison, p path) (rate, cpu float64, _ error) {
	args, _ := json.Marshal(c.command(p.address))
	before, _ := processCPU(p.pid) // it is unused if there is no proxy
	out, err := p.from.call(ctx, http.MethodPost, "/run", args)
	after, _ := processCPU(p.pid)
	var r loadResult
	if match := pgbenchRate.FindStringSubmatch(out); match != nil {
		rate, _ = strconv.ParseFloat(match[1], 64)
	} else if _, figures, _ := strings.Cut(out, "\nfigures "); err == nil {
		if _, err = fmt.Sscan(figures, &r.requests, &r.errors, &r.elapsed); r.errors > 0 {
			err = fmt.Errorf("%d requests failed", r.errors)
		}
		rate = float64(r.requests) / r.elapsed.Seconds()
	}
	if err != nil {
		return 0, 0, fmt.Errorf("%s: %w\n%s", p.label, err, out)
	}
	return rate, float64((after-before)/time.Microsecond) / (rate * n.bench.sampleDuration.Seconds()), nil
}

func (n *namesBench) compare(ctx context.Context, c comparison, t *table) error {
	fmt.Println(c.label)
	rates, cpu := make([][]float64, len(c.paths)), make([][]float64, len(c.paths))
	for round := range n.bench.runs {
		for k := range c.paths {
			i := (k + round) % len(c.paths)
			r, u, err := n.measure(ctx, c, c.paths[i])
			if err != nil {
				return err
			}
			rates[i], cpu[i] = append(rates[i], r), append(cpu[i], u)
		}
	}
	for i, p := range c.paths {
		relative, met, cost := ratios(rates[i], rates[0]), "", ""
		if i > 0 && i <= c.targeted {
			met = formatMet(median(relative) >= c.minRatio && (c.minRatio < 1 || median(cpu[i]) <= median(cpu[0])))
		}
		if p.pid != 0 {
			cost = fmt.Sprintf("%.0f µs", median(cpu[i]))
		}
		t.addRow(c.label, p.label, fmt.Sprintf("%.0f", median(rates[i])), formatMedianRange(relative, "%.2f"), cost, met)
	}
	return nil
}
