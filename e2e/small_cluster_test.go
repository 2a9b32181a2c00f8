package e2e

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

func alive(pid int) bool {
	stat, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return false
	}
	_, rest, _ := strings.Cut(string(stat), ") ")
	return !strings.HasPrefix(rest, "Z") && !strings.HasPrefix(rest, "X")
}

// smallCluster runs a control plane, one gateway and one host as separate processes.
type smallCluster struct {
	*fixture
	control, gw, host *process
}

func (w *fixture) startControl() *process {
	p := w.start("control", "--data", w.data, "--api", w.api, "--ops", w.ops)
	p.waitFor("control is up")
	return p
}

func (w *fixture) token(role string) string {
	w.t.Helper()
	return strings.TrimSpace(w.must("token", "create", "--role", role).stdout)
}

func (w *fixture) startGateway(extra ...string) *process {
	p := w.start(append([]string{"gateway", "--name", "gw", "--data", w.data, "--control", w.api, "--listen", w.gateway, "--host-listen", w.hostListen, "--ops", "127.0.0.1:0"}, extra...)...)
	p.waitFor("gateway is up")
	return p
}

func (w *fixture) startHost(extra ...string) *process {
	p := w.start(append([]string{"host", "--no-isolate", "--trust-deployers", "--ignore-limits", "--name", "h1", "--zone", "a", "--data", w.data, "--control", w.api, "--ops", "127.0.0.1:0"}, extra...)...)
	p.waitFor("host is up")
	return p
}

func newSmallCluster(t *testing.T) *smallCluster {
	w := newFixture(t)
	f := &smallCluster{fixture: w}
	f.control = w.startControl()
	f.gw = w.startGateway("--token", w.token("gateway"))
	f.host = w.startHost("--token", w.token("host"))
	return f
}

// shutDownGateway lets the gateway deregister, and waits for the host to drop it.
func (f *smallCluster) shutDownGateway() {
	f.gw.signal(syscall.SIGTERM)
	if err := f.gw.wait(); err != nil {
		f.t.Fatal(err)
	}
	f.host.waitFor("no longer listed")
}

func (w *fixture) pidOf(service string) int {
	w.t.Helper()
	_, body, _ := w.get(service, "/pid")
	pid, err := strconv.Atoi(body)
	if err != nil {
		w.t.Fatalf("/pid returned %q, want a number", body)
	}
	return pid
}

// agentPID returns the process ID of a host's agent, or zero.
func (w *fixture) agentPID(host string) int {
	content, _ := os.ReadFile(filepath.Join(w.data, "host", host, "agent", "lock"))
	pid, _ := strconv.Atoi(strings.TrimSpace(string(content)))
	return pid
}
