//go:build integration

package e2e

import (
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestSources_RegistrationAndStaticService(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	address := porttest.Free(t) // the command itself serves the address challenge
	p := w.start("discovery", "register", "legacy", "--address", address, "--zone", "z1")
	eventually(t, "the instance is listed", func() bool {
		r := w.run("instances", "legacy")
		return r.code == 0 && strings.Contains(r.stdout, "z1")
	})
	registered := p.waitFor("registered instance")
	p.kill()
	program, err := net.Listen("tcp", address) // the challenge could not be served again
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	p = w.start("discovery", "register", "legacy", "--address", address, "--zone", "z1")
	if again := p.waitFor("registered instance"); again != registered {
		t.Errorf("the first run printed %q, and the second %q", registered, again)
	}

	if r := w.run("discovery", "diff"); !strings.Contains(r.stdout, "host") {
		t.Errorf("the sources are not shown:\n%s", r.stdout)
	}
	w.must("deploy", "hello", "--", testapp)
	if r := w.run("discovery", "register", "hello", "--address", address); r.code != 2 || !strings.Contains(r.stderr, "deployed service") {
		t.Errorf("registering a deployed service: exit %d, want 2 and the owning source\n%s", r.code, r.stderr)
	}
	if err := p.cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the instance is deregistered", func() bool { return w.run("instances", "legacy").code == 2 })
	w.must("set", "pay", "endpoints={address: localhost:443, zone: abroad}")
	eventually(t, "the static endpoint is listed", func() bool { return strings.Contains(w.run("instances", "pay").stdout, "abroad") })
}
