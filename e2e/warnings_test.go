//go:build slow

package e2e

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// warnings returns the process's WARN and ERROR log lines.
func (p *process) warnings() (out []string) {
	for _, line := range strings.Split(p.out.String(), "\n") {
		if strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR") {
			out = append(out, p.name+": "+line)
		}
	}
	return out
}

// Warnings call for operator action, so routine operations must not log any.
func TestLogging_RoutineOperationsDoNotWarn(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	relayAt := porttest.Free(t)
	relay := f.startRelay("r-1", relayAt, "--token", f.token("relay"))
	identity, state := filepath.Join(f.data, "caller"), filepath.Join(f.data, "state")
	f.must("identity", "caller", "batch", "--out", identity)
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	c := f.startCaller("hello", state, identity)
	c.waitFor("first 200 OK")
	f.must("deploy", "hello", "--env", "A=b")
	f.must("scale", "hello", "1")

	first := f.control
	first.signal(syscall.SIGTERM)
	if err := first.wait(); err != nil {
		t.Errorf("the control plane exited with %v", err)
	}
	f.control = f.startControl()
	eventually(t, "the host, gateway and client reconnect", func() bool {
		return strings.Contains(f.run("get", "hosts").stdout, " yes ") && strings.Contains(f.run("get", "gateways").stdout, " yes ") && strings.Contains(f.run("discovery", "clients", "hello").stdout, "caller/batch")
	})

	f.must("deploy", "hello", "--env", "A=c")
	c.finish()
	all := []*process{first, f.control, relay, f.gw, f.host}

	w := newFixture(t)
	up := w.up()
	w.must("deploy", "hello", "--", testapp)
	w.must("delete", "hello")
	up.signal(syscall.SIGTERM)
	if err := up.wait(); err != nil {
		t.Errorf("up exited with %v", err)
	}
	for _, p := range append(all, up) {
		for _, line := range p.warnings() {
			t.Error(line)
		}
	}
}
