//go:build slow

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

// A recreated service reuses revision and slot names, and a restarted control plane does not know
// which processes a killed host left running.
func TestRecreate_NeverRoutesToOldProcesses(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	f.startHost("--name", "h2", "--data", filepath.Join(f.data, "h2"), "--token", f.token("host"))
	eventually(t, "both hosts are connected", func() bool { return strings.Count(f.run("get", "hosts").stdout, " yes ") == 2 })
	f.must("deploy", "hello", "--instances", "2", "--", testapp)
	oldPID := 0 // runs on the host that will be killed
	for _, i := range f.status("hello").Instances {
		if i.Host == "h1" {
			oldPID = i.Pid
		}
	}
	if oldPID == 0 {
		t.Fatal("h1 runs no instance")
	}

	f.host.kill()
	f.must("delete", "hello", "--no-wait") // deletion waits for the host's lease to expire
	eventually(t, "the service is deleted", func() bool {
		r := f.run("status", "hello")
		return r.code != 0 && strings.Contains(r.all(), `service "hello" not found`)
	})

	f.control.kill()
	f.control = f.startControl()
	eventually(t, "h2 reconnects", func() bool { return strings.Contains(f.run("get", "hosts").stdout, "h2") })
	f.must("deploy", "hello", "--instances", "2", "--", testapp2)
	s := f.status("hello")
	if s.serving() != "hello-00001" || !alive(oldPID) {
		t.Fatalf("setup: %s is serving and old process alive = %v, want hello-00001 and true", s.serving(), alive(oldPID))
	}
	sent := 0
	send := func() {
		t.Helper()
		if code, body, _ := f.get("hello", "/"); code != 200 || !strings.HasSuffix(body, " 2\n") {
			t.Fatalf("request %d = %d %q, want 200 from version 2", sent, code, body)
		}
		sent++
	}
	for range 200 { // the old process still listens, and the gateway still has its credits
		send()
	}
	f.startHost() // adopts the old process and reports it under the reused name
	eventually(t, fmt.Sprintf("process %d of the deleted service exits", oldPID), func() bool {
		send()
		return !alive(oldPID)
	})

	for range 100 {
		send()
	}
}
