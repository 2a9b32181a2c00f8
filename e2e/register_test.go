//go:build integration

package e2e

import (
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestAnInstanceThatNothingWatchesIsRegisteredAfterItsAddressAnsweredAndLeavesWithItsCommand(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.up()
	address := porttest.Free(t) // the command answers the challenge there itself
	p := w.start("source", "register", "legacy", "--address", address, "--zone", "z1")
	eventually(t, "it is listed", func() bool {
		r := w.run("instances", "legacy")
		return r.code == 0 && strings.Contains(r.stdout, "z1")
	})

	if r := w.run("source", "diff"); !strings.Contains(r.stdout, "host") {
		t.Errorf("the sources are not shown:\n%s", r.stdout)
	}
	w.must("deploy", "hello", "--", testapp)
	if r := w.run("source", "register", "hello", "--address", address); r.code != 2 || !strings.Contains(r.stderr, "source host") {
		t.Errorf("a registration for what a host runs: exit code %d\n%s", r.code, r.stderr)
	}
	if err := p.cmd.Process.Signal(syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	eventually(t, "it is gone", func() bool { return w.run("instances", "legacy").code == 2 })
	w.must("source", "static", "set", "pay", "--endpoint", "pay.example:443,abroad")
	eventually(t, "the third party is listed", func() bool { return strings.Contains(w.run("instances", "pay").stdout, "abroad") })
}
