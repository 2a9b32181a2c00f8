//go:build slow

package e2e

import (
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestSessionAffinity_SocketIO(t *testing.T) {
	w := newFixture(t)
	w.up("--min-ready", "100ms")
	node, err := exec.LookPath("socketio-node")
	if err != nil {
		t.Fatalf("%v; run scripts/deps.sh all", err)
	}
	server, err := filepath.Abs("testdata/socketio/server.cjs")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(w.gateway)
	startClients := func() *process {
		return w.startCommand(exec.Command(node, "testdata/socketio/clients.cjs", "http://chat.localhost:"+port))
	}

	w.must("deploy", "chat", "--session-affinity", "--instances", "2", "--env", "VERSION=1", "--", "sh", "-c", `exec "$0" "$1"`, node, server)
	clients := startClients()
	clients.waitFor("all clients use version 1 on 2 instances")

	// The sessions stay on the replaced revision, but not on one that is rolled back.
	w.must("deploy", "chat", "--env", "VERSION=2")
	later := startClients()
	if later.waitFor("all clients use version 2 on 2 instances"); strings.Contains(later.out.String(), "broken session") {
		t.Errorf("the later clients printed:\n%s", later.out.String())
	}
	w.must("rollback", "chat")
	later.waitFor("all clients use version 1")
	later.kill()
	if out := clients.out.String(); strings.Contains(out, "broken session") || strings.Contains(out, "version 2") {
		t.Errorf("the first clients printed:\n%s", out)
	}
	clients.kill()

	w.must("deploy", "chat", "--no-session-affinity")
	eventually(t, "responses have no cookie", func() bool {
		_, _, header := w.get("chat", "/socket.io/")
		return header.Get("Set-Cookie") == ""
	})
	startClients().waitFor("broken session")
}
