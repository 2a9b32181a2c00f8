package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/historytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// member is a cluster process that can be killed, suspended and restarted.
type member struct {
	*process
	cluster *cluster
	name    string // e.g. "control", "gw1", "h2"
	command func() *exec.Cmd
	binary  string // if set, it runs in place of the binary under test
	banner  string // printed once the process is up
}

// cluster runs a control plane, gateways and hosts as separate processes. It records their outages,
// which determine the failures that a caller tolerates. Start callers with [cluster.call].
type cluster struct {
	*fixture
	control      *member
	gateways     []*member
	hosts        []*member
	hostArgs     []string
	otherControl string // address of a second control-plane replica, if any
	ledgers      string
	firstBinary  string // the initial value of member.binary
	*availability
}

// availability tracks gateway addresses and outages for a cluster's callers.
type availability struct {
	mu      sync.Mutex
	addrs   []gatewayAddr
	outages []*outage
}

// gatewayAddr is a gateway's name and public address.
type gatewayAddr struct{ gateway, address string }

// withT returns a copy of the cluster for use in a subtest.
func (p *cluster) withT(t *testing.T) *cluster {
	q, w := *p, *p.fixture
	w.t = t
	q.fixture = &w
	return &q
}

// outage is a period in which a process was down. to is zero while it lasts.
type outage struct {
	name     string
	from, to time.Time
}

// clusterOptions configures newCluster. The zero value gives one control plane with the embedded
// store, two gateways, and two hosts in zones a and b.
type clusterOptions struct {
	binary        string   // for every member; defaults to the binary under test
	controlBinary string   // defaults to the binary under test
	controlArgs   []string // extra arguments, e.g. --store
	controlEnv    []string
	controlIP     string   // defaults to 127.0.0.1
	hostArgs      []string // extra arguments, e.g. --advertise
	otherControl  string   // address of a second replica, which the test starts
	disk          string   // size of a tmpfs for the data directory, e.g. 80m; ledgers are stored elsewhere
}

func newCluster(t *testing.T, o clusterOptions) *cluster {
	t.Helper()
	p := &cluster{fixture: newFixture(t), availability: &availability{}, hostArgs: o.hostArgs, firstBinary: o.binary}
	if _, port, err := net.SplitHostPort(p.api); err == nil && o.controlIP != "" {
		p.api = net.JoinHostPort(o.controlIP, port)
	}
	p.otherControl, p.ledgers = o.otherControl, filepath.Join(p.data, "ledger")
	if o.disk != "" {
		p.ledgers, p.enter = t.TempDir(), p.mountTmpfs(o.disk)
	}
	binary := fairlead
	if o.controlBinary != "" {
		binary = o.controlBinary
	}
	p.control = p.member("control", "control is up", func() *exec.Cmd {
		line := p.commandLine(append([]string{binary, "control", "--data", p.data, "--api", p.api, "--pprof", "--ops", p.ops}, o.controlArgs...)...)
		cmd := exec.Command(line[0], line[1:]...)
		cmd.Env = o.controlEnv
		return cmd
	})
	p.control.start()
	tokens := map[string]string{"gateway": p.token("gateway"), "host": p.token("host")}
	for i := range 2 {
		p.addGateway(fmt.Sprintf("gw%d", i+1), tokens["gateway"])
		tokens["gateway"] = p.token("gateway")
		p.addHost(fmt.Sprintf("h%d", i+1), string(rune('a'+i)), tokens["host"])
		tokens["host"] = p.token("host")
	}
	for _, m := range p.hosts { // so that the first deploy uses both hosts
		m.waitFor(`msg="connected to the control plane"`)
	}
	p.gateway = p.addrs[0].address // fixture methods use the first gateway
	return p
}

// controlAddrs returns the --control value for hosts and gateways.
func (p *cluster) controlAddrs() string { return strings.TrimSuffix(p.api+","+p.otherControl, ",") }

func (p *cluster) addGateway(name, token string) {
	p.addGatewayAt(name, gatewayOptions{control: p.controlAddrs(), listen: porttest.Free(p.t), hostListen: porttest.Free(p.t)}, token)
}

// gatewayOptions holds a gateway's control-plane and listen addresses.
type gatewayOptions struct {
	control, listen, hostListen string
	enter                       []string // command prefix, e.g. nsenter
}

func (p *cluster) addGatewayAt(name string, at gatewayOptions, token string) {
	m := p.member(name, "gateway is up", func() *exec.Cmd {
		args := append(p.commandLine(at.enter...), fairlead, "gateway", "--name", name, "--data", p.data, "--control", at.control,
			"--listen", at.listen, "--host-listen", at.hostListen, "--pprof", "--ops", "127.0.0.1:0", "--token", token)
		if at.enter != nil { // the test's clients are in another network namespace
			args = append(args, "--local-network", "0.0.0.0/0")
		}
		return exec.Command(args[0], args[1:]...)
	})
	m.start()
	p.gateways = append(p.gateways, m)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addrs = append(p.addrs, gatewayAddr{name, at.listen})
}

// gatewayAddrs returns all gateways, including those that are down.
func (h *availability) gatewayAddrs() []gatewayAddr {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.addrs[:len(h.addrs):len(h.addrs)]
}

func (p *cluster) addHost(name, zone, token string) {
	m := p.member(name, "host is up", func() *exec.Cmd {
		line := p.commandLine(append([]string{
			fairlead, "host", "--no-isolate", "--name", name, "--zone", zone, "--data", p.data, "--control", p.controlAddrs(),
			"--pprof", "--ops", "127.0.0.1:0", "--token", token,
		}, p.hostArgs...)...)
		if p.firstBinary == "" { // an earlier release lacks these flags, and an upgrade must not need them
			line = append(line, "--trust-deployers", "--ignore-limits")
		}
		return exec.Command(line[0], line[1:]...)
	})
	m.start()
	p.hosts = append(p.hosts, m)
}

func (p *cluster) member(name, up string, command func() *exec.Cmd) *member {
	return &member{cluster: p, name: name, banner: up, command: command, binary: p.firstBinary}
}

// start starts or restarts the member and waits until it is up.
func (m *member) start() {
	m.cluster.t.Helper()
	cmd := m.command()
	if m.binary != "" {
		cmd.Path, cmd.Args[0] = m.binary, m.binary
	}
	m.process = m.cluster.startCommand(cmd)
	m.process.name = m.name
	m.waitFor(m.banner)
	m.cluster.markUp(m.name, 0)
}

// kill sends SIGKILL and waits for the process to exit.
func (m *member) kill() {
	m.cluster.markDown(m.name)
	m.process.kill()
}

// suspend sends SIGSTOP. Callers avoid a suspended gateway.
func (m *member) suspend() {
	m.cluster.t.Helper()
	m.cluster.markDown(m.name)
	m.signal(syscall.SIGSTOP)
}

// resume sends SIGCONT.
func (m *member) resume() {
	m.cluster.t.Helper()
	m.signal(syscall.SIGCONT)
	m.cluster.markUp(m.name, 0)
}

// markDown records the start of an outage.
func (h *availability) markDown(name string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.outages = append(h.outages, &outage{name: name, from: time.Now()})
}

// markUp records that an outage ends after the given delay.
func (h *availability) markUp(name string, delay time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.outages {
		if f.name == name && f.to.IsZero() {
			f.to = time.Now().Add(delay)
		}
	}
}

// wasDown reports whether the named process was down at any time between from and to.
func (h *availability) wasDown(name string, from, to time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.outages, func(f *outage) bool {
		return f.name == name && !f.from.After(to) && (f.to.IsZero() || f.to.After(from))
	})
}

// detectionDelay is how long a busy gateway may take to notice that an instance has died.
const detectionDelay = 250 * time.Millisecond

// killInstances sends SIGKILL to the service's processes on host, or on all hosts if it is empty, and
// records the outage.
func (p *cluster) killInstances(service, host string) {
	p.t.Helper()
	name := instancesOf(service)
	for _, i := range p.status(service).Instances {
		if i.Pid == 0 || host != "" && i.Host != host || !alive(i.Pid) {
			continue
		}
		p.markDown(name)
		if err := syscall.Kill(i.Pid, syscall.SIGKILL); err != nil {
			p.t.Fatalf("cannot kill instance %s: %v", i.ID, err)
		}
		eventually(p.t, "the instance is dead", func() bool { return !alive(i.Pid) })
		p.markUp(name, detectionDelay)
	}
}

func instancesOf(service string) string { return "instances of " + service }

// deploy deploys testapp with a ledger directory.
func (p *cluster) deploy(service string, flags ...string) {
	p.t.Helper()
	p.must(p.deployArgs(service, flags...)...)
}

func (p *cluster) deployArgs(service string, flags ...string) []string {
	p.t.Helper()
	if err := os.MkdirAll(p.ledger(service), 0o700); err != nil {
		p.t.Fatal(err)
	}
	return append(append([]string{"deploy", service, "--env", "LEDGER=" + p.ledger(service)}, flags...), "--", testapp)
}

// ledger returns the directory in which instances record the requests that they execute.
func (p *cluster) ledger(service string) string { return filepath.Join(p.ledgers, service) }

// serveLedger returns an address at which containers, which cannot open the ledger, append to it.
func (p *cluster) serveLedger(service string) string {
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		f, err := os.OpenFile(filepath.Join(p.ledger(service), "executed"), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
		if err == nil {
			_, err = f.WriteString(r.FormValue("line"))
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			p.t.Errorf("cannot append to the ledger: %v", err)
		}
	}))
	p.t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// waitServing waits until the catalog, the routes and every gateway use only the given revision.
func (p *cluster) waitServing(service, revision string) {
	p.t.Helper()
	for end := time.Now().Add(hangTimeout); time.Now().Before(end); time.Sleep(400 * time.Millisecond) {
		if p.servingMismatch(service, revision) == "" {
			p.checkHistory(service)
			return
		}
	}
	p.assertServing(service, revision)
}

// assertServing is like waitServing but does not wait.
func (p *cluster) assertServing(service, revision string) {
	p.t.Helper()
	if reason := p.servingMismatch(service, revision); reason != "" {
		p.t.Fatalf("%s is not served only by %s: %s\n%s", service, revision, reason, p.run("explain", service).all())
	}
	p.checkHistory(service)
}

// servingMismatch describes the first component that does not use only revision, or returns "".
func (p *cluster) servingMismatch(service, revision string) string {
	r := p.run("status", service, "-o", "json")
	if r.code != 0 {
		return r.all()
	}
	var s status
	if err := json.Unmarshal([]byte(r.stdout), &s); err != nil {
		return err.Error()
	}
	switch {
	case s.serving() != revision:
		return fmt.Sprintf("catalog traffic is %+v, route traffic is %+v", s.Traffic, s.Routes.Traffic)
	case s.Routes.Gateways != len(p.gateways) || s.Routes.Acknowledged != len(p.gateways):
		return fmt.Sprintf("%d gateways are known and %d have acknowledged; behind: %v", s.Routes.Gateways, s.Routes.Acknowledged, s.Routes.Behind)
	}
	for _, d := range p.gatewayAddrs() {
		var k connection
		a := k.send(d.address, service, request{path: "/"})
		k.close()
		if a.err != nil || a.code != 200 || a.revision() != revision || a.headerRevision != revision {
			return fmt.Sprintf("%s returned %d %q with revision header %q: %v", d.gateway, a.code, strings.TrimSpace(a.body), a.headerRevision, a.err)
		}
	}
	return ""
}

// assertStable checks that only the given revision serves for the duration d.
func (p *cluster) assertStable(service, revision string, d time.Duration) {
	p.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
		if reason := p.servingMismatch(service, revision); reason != "" {
			p.t.Fatalf("%s is no longer served by %s: %s\n%s", service, revision, reason, p.run("explain", service).all())
		}
	}
}

// mustFail runs a command and expects exit status 1 and output that contains want.
func (p *cluster) mustFail(want string, args ...string) {
	p.t.Helper()
	if r := p.run(args...); r.code != 1 || !strings.Contains(r.all(), want) {
		p.t.Fatalf("fairlead %s: exit %d, want 1 and %q:\n%s", strings.Join(args, " "), r.code, want, r.all())
	}
}

// assertDeployed checks that the last deploy finished in the given attempt, and the revision count.
func (p *cluster) assertDeployed(service string, attempt, revisions int) {
	p.t.Helper()
	s := p.status(service)
	if s.Deployment.State != "done" || s.Deployment.Attempt != attempt || len(s.Revisions) != revisions {
		p.t.Errorf("want %s deployed in attempt %d with %d revisions, got %+v %+v", service, attempt, revisions, s.Deployment, s.Revisions)
	}
}

// assertNoRepairs checks that every operation left routes and catalog consistent by itself.
func (p *cluster) assertNoRepairs(service string) {
	p.t.Helper()
	out := p.must("events", service, "--limit", "1000", "-o", "json").stdout
	events, err := historytest.Parse([]byte(out))
	if err != nil {
		p.t.Fatal(err)
	}
	for _, e := range events {
		if e.Kind == "repair" {
			p.t.Errorf("%s was repaired by a later pass: %s", service, e.Text)
		}
	}
}

// mountTmpfs mounts a tmpfs on the data directory in a new mount namespace. It returns the command
// prefix that enters the namespace.
func (w *fixture) mountTmpfs(size string) (enter []string) {
	w.t.Helper()
	if os.Getuid() != 0 {
		w.t.Fatal("this test mounts a tmpfs and must run as root")
	}
	p := w.startCommand(exec.Command("unshare", "-m", "sh", "-ec", "mount -t tmpfs -o size="+size+",mode=755 none "+w.data+" && echo mounted && exec sleep infinity"))
	p.waitFor("mounted")
	return []string{"nsenter", "-t", strconv.Itoa(p.cmd.Process.Pid), "-m"}
}

// rev1, rev2 and rev3 return the names of a service's first three revisions.
func rev1(service string) string { return service + "-00001" }

func rev2(service string) string { return service + "-00002" }

func rev3(service string) string { return service + "-00003" }

// waitCollected waits until the revision has no live instances.
func (p *cluster) waitCollected(service, revision string) {
	p.t.Helper()
	eventually(p.t, revision+" is collected", func() bool {
		for _, i := range p.status(service).Instances {
			if i.Revision == revision && i.State == "live" {
				return false
			}
		}
		return true
	})
}

// servedBy returns the revision that responds through a gateway, or a description of the failure.
func (p *cluster) servedBy(gateway, service string) string {
	for _, d := range p.gatewayAddrs() {
		if d.gateway == gateway {
			var k connection
			defer k.close()
			a := k.send(d.address, service, request{path: "/"})
			if a.err != nil || a.code != 200 {
				return fmt.Sprintf("%d %s %v", a.code, a.body, a.err)
			}
			return a.revision()
		}
	}
	return "no such gateway"
}
