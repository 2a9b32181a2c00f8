//go:build slow

package e2e

import (
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// A resolver client calls instances directly during deploys, restarts, scaling and garbage
// collection.
func TestPlannedStop_FailsNoClientRequest(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	identity := filepath.Join(f.data, "caller")
	f.must("identity", "caller", "batch", "--out", identity)
	f.must("deploy", "hello", "--instances", "3", "--", testapp)
	c := f.startCaller("hello", filepath.Join(f.data, "state"), identity)
	c.waitFor("first 200 OK")
	for _, step := range [][]string{
		{"deploy", "hello", "--", testapp2},
		{"restart", "hello"},
		{"scale", "hello", "1"},
		{"scale", "hello", "3"},
		{"deploy", "hello", "--env", "A=1"}, // only one revision is kept warm: the first is collected
		{"scale", "hello", "2"},
		{"restart", "hello"},
	} {
		c.waitMore(100)
		f.must(step...)
	}
	gone := func() bool {
		for _, i := range f.status("hello").Instances {
			if i.Revision == "hello-00001" {
				return false
			}
		}
		return true
	}
	eventually(t, "the first revision is collected", gone)
	table := f.must("discovery", "routes", "hello").stdout
	for _, want := range []string{"hello-00003", "gateway/", "caller/batch", "current"} {
		if !strings.Contains(table, want) {
			t.Errorf("discovery routes output lacks %q:\n%s", want, table)
		}
	}
	c.waitMore(100)
	c.finish()
}

// A stop waits for a client that does not acknowledge the new view, and proceeds after a timeout.
func TestPlannedStop_WaitsForStalledClient(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	identity := filepath.Join(f.data, "caller")
	f.must("identity", "caller", "batch", "--out", identity)
	r := f.startRelay("r-1", porttest.Free(t), "--token", f.token("relay"))
	f.must("deploy", "hello", "--instances", "3", "--", testapp)
	c := f.startCaller("hello", filepath.Join(f.data, "state"), identity)
	c.waitFor("first 200 OK")
	eventually(t, "the client is connected to the relay", func() bool {
		return strings.Contains(f.run("discovery", "clients", "hello").stdout, "via r-1")
	})

	c.waitMore(100)
	f.must("restart", "hello")
	c.waitMore(100)
	f.must("scale", "hello", "2")
	c.waitMore(100)
	// A process that the restart is still draining would count toward the next stop.
	eventually(t, "two instances are left", func() bool { return len(f.status("hello").Instances) == 2 })

	c.signal(syscall.SIGSTOP)
	done := make(chan result, 1)
	go func() { done <- f.run("scale", "hello", "1") }()
	eventually(t, "status shows the pending stop", func() bool {
		return regexp.MustCompile(`pending stop +stopping instance \S+ \(.*\): waiting for 1 caller \(1 at relay/r-1\), until `).MatchString(f.run("status", "hello").stdout)
	})

	if out := f.must("explain", "hello").stdout; !strings.Contains(out, "waits for 1 caller (1 at relay/r-1)") {
		t.Errorf("explain does not show the pending stop:\n%s", out)
	}
	if res := <-done; res.code != 0 {
		t.Errorf("scale: exit %d, want 0: %s", res.code, res.all())
	}
	eventually(t, "one instance is left", func() bool { return len(f.status("hello").Instances) == 1 })
	c.signal(syscall.SIGCONT)
	c.waitMore(100)
	c.signal(syscall.SIGTERM)
	if err := c.wait(); err != nil {
		t.Error(err)
	}
	r.signal(syscall.SIGTERM)
}
