package e2e

import (
	"os"
	"strconv"
	"strings"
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

// fleet is an installation whose roles are processes of their own.
type fleet struct {
	*world
	control, gw, host *process
}

func (w *world) startControl() *process {
	p := w.start("control", "--data", w.data, "--api", w.api, "--ops", w.ops)
	p.waitFor("control is up")
	return p
}

func (w *world) token(role string) string {
	w.t.Helper()
	return strings.TrimSpace(w.must("token", "create", "--role", role).stdout)
}

func (w *world) startGateway(extra ...string) *process {
	p := w.start(append([]string{"gateway", "--name", "gw", "--data", w.data, "--control", w.api, "--listen", w.gateway, "--host-listen", w.poll, "--ops", "127.0.0.1:0"}, extra...)...)
	p.waitFor("gateway is up")
	return p
}

func (w *world) startHost(extra ...string) *process {
	p := w.start(append([]string{"host", "--name", "h1", "--zone", "a", "--data", w.data, "--control", w.api, "--ops", "127.0.0.1:0"}, extra...)...)
	p.waitFor("host is up")
	return p
}

func newFleet(t *testing.T) *fleet {
	w := newWorld(t)
	f := &fleet{world: w}
	f.control = w.startControl()
	f.gw = w.startGateway("--token", w.token("gateway"))
	f.host = w.startHost("--token", w.token("host"))
	return f
}

func (w *world) pidOf(service string) int {
	w.t.Helper()
	_, body, _ := w.get(service, "/pid")
	pid, err := strconv.Atoi(body)
	if err != nil {
		w.t.Fatalf("the instance should say its pid: %q", body)
	}
	return pid
}
