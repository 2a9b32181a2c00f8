package main

import (
	"bytes"
	"cmp"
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

// namesBench measures calls by name.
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

// theMachine runs a load generator outside any instance. It is the caller for servers that are outside too,
// because an instance would reach them through its relay.
var theMachine = caller{}

// path is a way from a caller to a backend. The first path of a comparison is the peer's.
type path struct {
	label   string
	from    caller
	address string
	pid     int    // of the proxy
	host    string // the Host header, if it is not http.localhost
}

// comparison is a load, and the share of the peer's rate that the first paths after it must reach.
type comparison struct {
	label    string
	command  func(path) []string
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
	if _, err := runCommand(ctx, "/", n.pgbench, n.pgbenchArgs(n.postgres, "-i")[1:]...); err != nil {
		return nil, err
	}
	if err := n.pushTools(ctx, n.pgbench); err != nil {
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
	t := table{labels: 2, head: []string{"load", "through", "per second", "relative to the peer", "proxy's CPU for each", "met"}}
	for _, c := range comparisons {
		if err := n.compare(ctx, c, &t); err != nil {
			return nil, fmt.Errorf("%s: %w", c.label, err)
		}
	}
	return &section{tables: []table{t, memory}, notes: []string{fmt.Sprintf(
		"%d interleaved rounds of %s. The load generator, the proxy and the backend share the CPUs. The load generator runs in an instance for the node proxy, "+
			"and on the machine for the peers and the gateway, which an instance would reach through its relay. With mTLS, one agent does the work of both ends. Between containers, both the caller and the backend are containers. "+
			"The HTTP target is twice Envoy's rate, with a browser's headers; the TCP targets are 0.8 of HAProxy's rate, and 0.9 for pgbench, which runs selects. "+
			"Memory is RssAnon of the agent.", b.runs, b.sampleDuration)}}, nil
}

// asNobody runs a command as a user without privileges, who has subordinate IDs.
const asNobody = `mount -t tmpfs tmpfs /dev/net && echo nobody:900000:65536 >/dev/net/ids &&
	mount --bind /dev/net/ids /etc/subuid && mount --bind /dev/net/ids /etc/subgid && chown nobody "$FAIRLEAD_DATA" &&
	exec setpriv --reuid 65534 --regid 65534 --clear-groups --pdeathsig TERM "$@"`

// libraryIndex is how glibc finds libraries outside its default directories.
const libraryIndex = "/etc/ld.so.cache"

// pushTools builds the runner, and an image with it, the backend, wrk and the given programs, at the same paths as on this machine.
func (n *namesBench) pushTools(ctx context.Context, programs ...string) (err error) {
	if n.runner, err = n.bench.build(ctx, ".", "./runner", "-tags=netgo,osusergo"); err != nil {
		return err
	}
	wrk, err := exec.LookPath("wrk")
	if err = errors.Join(err, os.WriteFile(n.script, []byte(summaryScript), 0o644)); err != nil {
		return err
	}
	programs = append(programs, wrk)
	libraries, err := runCommand(ctx, "/", "ldd", programs...)
	if err != nil {
		return err
	}
	files := slices.Concat(regexp.MustCompile(`/\S+\.so\S*`).FindAllString(libraries, -1), programs, []string{n.runner, n.script, n.httpBackend})
	if _, err := os.Stat(libraryIndex); err == nil {
		files = append(files, libraryIndex)
	}
	slices.Sort(files)
	return pushFiles(ctx, n.image, nil, "/", slices.Compact(files)...)
}

func (n *namesBench) pgbenchArgs(address string, flags ...string) []string {
	return append(append([]string{n.pgbench}, flags...), "postgres://postgres@"+address+"/postgres?sslmode=disable")
}

// startCallers starts a cluster with a caller of each kind.
func (n *namesBench) startCallers(ctx context.Context, prefix []string) (*cluster, error) {
	c, err := n.bench.startClusterWith(ctx, prefix, "--min-ready", "100ms")
	if err != nil {
		return nil, err
	}
	n.processes = append(n.processes, c.process)
	return c, runCommands(ctx, c, "deploy process -- "+n.runner, "deploy container "+n.containerFlags()+" -- "+n.runner)
}

func (n *namesBench) containerFlags() string {
	return strings.Join(n.bench.withFlag(flagHostLoopback, "--image", n.image, "--env", "LISTEN_IP=0.0.0.0"), " ")
}

// runCommands runs CLI commands whose arguments contain no spaces.
func runCommands(ctx context.Context, c *cluster, commands ...string) error {
	for _, command := range commands {
		if _, err := c.runCLI(ctx, strings.Fields(command)...); err != nil {
			return err
		}
	}
	return nil
}

// startHost starts a cluster with the callers and the backends.
func (n *namesBench) startHost(ctx context.Context, prefix []string) (*cluster, error) {
	c, err := n.startCallers(ctx, prefix)
	if err != nil {
		return nil, err
	}
	commands := []string{"set service/db policy.protocol=tcp endpoints=" + n.postgres}
	for kind, flags := range map[string]string{"http": "--concurrency 1024", "tcp": "--protocol tcp", "bulk": "--protocol tcp --env " + bulkResponse} {
		for suffix, more := range map[string]string{"": "", "-mtls": "--mtls", "-box": n.containerFlags()} {
			commands = append(commands, fmt.Sprintf("deploy %s%s %s %s -- %s", kind, suffix, flags, more, n.httpBackend))
		}
	}
	return c, runCommands(ctx, c, commands...)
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

// run runs a command, and returns its output.
func (c caller) run(ctx context.Context, command []string) (string, error) {
	if c == theMachine {
		cmd := exec.CommandContext(ctx, command[0], command[1:]...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // see startProcess
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	body, err := json.Marshal(command)
	if err != nil {
		return "", err
	}
	return c.call(ctx, http.MethodPost, "/run", body)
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
func (n *namesBench) startPeer(ctx context.Context, template, backend string, command ...string) (path, error) {
	address, err := freeAddress()
	config := peerConfig{File: filepath.Join(n.bench.dir, portOf(address)+".yaml"), HTTP: address, HTTPBackend: backend, Backends: []string{backend}}
	if err = errors.Join(err, config.write(template)); err != nil {
		return path{}, err
	}
	p, err := n.startServer(ctx, address, command[0], append(command[1:], config.File)...)
	if err != nil {
		return path{}, err
	}
	return path{label: command[0], from: theMachine, address: address, pid: p.pid()}, nil
}

func (n *namesBench) comparisons(ctx context.Context, root, rootless *cluster) ([]comparison, error) {
	process, container := caller{root, "process"}, caller{root, "container"}
	small, errSmall := n.startBackend(ctx)
	large, errLarge := n.startBackend(ctx, bulkResponse)
	envoy, err := n.startPeer(ctx, "brownout-envoy.tmpl", small, "envoy", "--disable-hot-restart", "--log-level", "warn", "-c")
	err = errors.Join(err, errSmall, errLarge)
	haproxy := func(backend string) []path {
		p, startErr := n.startPeer(ctx, "haproxy-tcp.tmpl", backend, "haproxy", "-db", "-f")
		err = errors.Join(err, startErr)
		return []path{p}
	}
	nodeProxy := func(label string, from caller, address string) path {
		return path{label: label, from: from, address: address, pid: agentPID(from.cluster)}
	}
	byName := func(service string) []path {
		return []path{
			nodeProxy("node proxy", process, service+":80"),
			nodeProxy("node proxy, mTLS", process, service+"-mtls:80"),
			nodeProxy("node proxy, between containers", container, service+"-box:80"),
			nodeProxy("node proxy, rootless", caller{rootless, "process"}, service+":80"),
			nodeProxy("node proxy, between rootless containers", caller{rootless, "container"}, service+"-box:80"),
		}
	}
	gateway := path{label: "gateway", from: theMachine, address: root.gateway, pid: root.pid()}
	seconds := fmt.Sprint(n.bench.sampleDuration.Seconds())
	pgbench := func(p path) []string { return n.pgbenchArgs(p.address, "-n", "-S", "-c", "8", "-T", seconds) }
	all := []comparison{
		{"HTTP/1.1, 32 connections", n.wrk(append([]string{"-c", "32"}, browserHeaders...)...), 2, 2, append([]path{envoy, gateway}, byName("http")...)},
		{"TCP, 32 connections with small requests", n.wrk("-c", "32"), 0.8, 1, append(haproxy(small), byName("tcp")...)},
		{"TCP, 4 connections with 1 MiB responses", n.wrk("-c", "4"), 0.8, 1, append(haproxy(large), byName("bulk")...)},
		{"TCP, a connection for each request", n.wrk("-c", "8", "-H", "Connection: close"), 0, 0, append(haproxy(small), byName("tcp")[:3]...)},
		{"pgbench, 8 clients", pgbench, 0.9, 1, append(haproxy(n.postgres),
			nodeProxy("node proxy", process, "db:5432"), nodeProxy("node proxy, from a container", container, "db:5432"))},
	}
	return all, err
}

// wrk returns a function that gives the command for one sample of a path.
func (n *namesBench) wrk(flags ...string) func(path) []string {
	seconds := fmt.Sprint(n.bench.sampleDuration.Seconds())
	return func(p path) []string {
		common := []string{"wrk", "-t", "1", "-d", seconds, "-s", n.script, "-H", "Host: " + cmp.Or(p.host, "http.localhost")}
		return slices.Concat(common, flags, []string{"http://" + p.address + "/"})
	}
}

var pgbenchRate = regexp.MustCompile(`tps = ([\d.]+)`)

// measure returns the rate of a load, and the microseconds of the proxy's CPU time for each unit.
func (n *namesBench) measure(ctx context.Context, c comparison, p path) (rate, cpu float64, _ error) {
	before, _ := processCPU(p.pid) // it is unused if there is no proxy
	out, err := p.from.run(ctx, c.command(p))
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

// sampleInTurn measures every path in each round, rotating their order. It returns the results of measure by path and round.
func (n *namesBench) sampleInTurn(ctx context.Context, c comparison) (rates, cpu [][]float64, _ error) {
	rates, cpu = make([][]float64, len(c.paths)), make([][]float64, len(c.paths))
	for round := range n.bench.runs {
		for k := range c.paths {
			i := (k + round) % len(c.paths)
			r, u, err := n.measure(ctx, c, c.paths[i])
			if err != nil {
				return nil, nil, err
			}
			rates[i], cpu[i] = append(rates[i], r), append(cpu[i], u)
		}
	}
	return rates, cpu, nil
}

func (n *namesBench) compare(ctx context.Context, c comparison, t *table) error {
	fmt.Println(c.label)
	rates, cpu, err := n.sampleInTurn(ctx, c)
	if err != nil {
		return err
	}
	for i, p := range c.paths {
		relative, met := ratios(rates[i], rates[0]), ""
		if i > 0 && i <= c.targeted {
			met = formatMet(median(relative) >= c.minRatio)
		}
		cost := fmt.Sprintf("%.0f µs", median(cpu[i]))
		t.addRow(c.label, p.label, fmt.Sprintf("%.0f", median(rates[i])), formatMedianRange(relative, "%.2f"), cost, met)
	}
	return nil
}
