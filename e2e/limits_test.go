//go:build privileged

package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func TestLimits_AreEnforced(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "100ms")

	// Only a child process exceeds the limit, but the whole instance is restarted.
	trigger := w.data + "/allocate"
	w.must("deploy", "hog", "--memory", "64Mi", "--", "sh", "-c",
		fmt.Sprintf("(until rm %s 2>/dev/null; do sleep 0.1; done; head -c 500M /dev/zero | tail) & exec %s", trigger, testapp))
	if err := os.WriteFile(trigger, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the status reports the out-of-memory kill", func() bool {
		return strings.Contains(w.must("status", "hog", "-o", "json").stdout, `"OOMKilled"`)
	})

	forks := "for i in $(seq 80); do sleep 600 & done; exec " + testapp
	if r := w.run("deploy", "forks", "--max-processes", "60", "--", "sh", "-c", forks); r.code == 0 {
		t.Errorf("80 processes started under a limit of 60:\n%s", r.all())
	}
	w.must("deploy", "forks", "--max-processes", "200", "--", "sh", "-c", forks)

	up.signal(os.Interrupt) // removes the cgroups
	if err := up.wait(); err != nil {
		t.Error(err)
	}
}

func TestLimits_ServerKeepsItsHeapBelowItsOwnLimit(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "100ms")
	// Deploying a server is the simplest way to run it in a cgroup with a limit.
	server := fmt.Sprintf(`exec %s control --data %s --api %s --ops "127.0.0.1:$PORT"`, fairlead, t.TempDir(), porttest.Free(t))
	w.must("deploy", "inner", "--memory", "500Mi", "--", "sh", "-c", server)
	_, metrics, _ := w.get("inner", "/metrics")
	if want := fmt.Sprintf("\ngo_gc_gomemlimit_bytes %g\n", float64(450<<20)); !strings.Contains(metrics, want) {
		t.Errorf("the metrics lack %q:\n%s", want, metrics)
	}
	up.signal(os.Interrupt) // removes the cgroups
	if err := up.wait(); err != nil {
		t.Error(err)
	}
}

func TestIsolate_ProtectsKeysAndOtherServices(t *testing.T) {
	t.Parallel()
	visible := hosttest.InstanceDir(t) // the temporary directory is not
	w := newFixtureIn(t, visible)
	if err := exec.Command("cp", fairlead, testapp, visible).Run(); err != nil {
		t.Fatal(err)
	}
	if err := os.Chmod(w.data, 0o755); err != nil { // as if the operator had created it
		t.Fatal(err)
	}
	up := w.up("--isolate", "--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms")
	w.must("deploy", "victim", "--", testapp)
	if r := w.run("deploy", "hidden", "--dir", filepath.Dir(testapp), "--", testapp); r.code == 0 && strings.HasPrefix(testapp, "/tmp/") {
		t.Errorf("a service runs in the host's temporary directory:\n%s", r.all())
	}
	script := fmt.Sprintf(`
		try() { "$@" >/dev/null 2>&1 && echo "ALLOWED: $*"; }
		try cat /proc/%[1]d/environ
		try cat /proc/%[1]d/cmdline
		try grep NoNewPrivs:.0 /proc/self/status
		try kill -0 %[1]d
		try ls /proc/%[1]d/cwd/
		try grep -r -q -a -e 'PRIVATE KEY' -e victim %[2]s
		try %[3]s --data %[2]s get
		dir=$PWD; while [ "$dir" != / ]; do dir=$(dirname "$dir"); try test -w "$dir"; done
		try test "$(id -u)" = 0
		grep -q 'PRIVATE KEY' "$FAIRLEAD_IDENTITY/key.pem" && touch "$HOME/file" /tmp/intruder && echo FINISHED
		exec %[4]s`, w.status("victim").Instances[0].Pid, w.data, visible+"/fairlead", visible+"/testapp")
	w.must("deploy", "intruder", "--memory", "256Mi", "--readiness-probe", "exec.command=test -O /tmp/intruder", "--", "sh", "-c", script)
	if out := w.must("logs", "intruder").stdout; strings.Contains(out, "ALLOWED") || !strings.Contains(out, "FINISHED") {
		t.Errorf("the service must be able to access its own files and nothing else:\n%s", out)
	}
	up.signal(os.Interrupt)
	if err := up.wait(); err != nil {
		t.Error(err)
	}
}

// squatter listens on all addresses at each port in its arguments and at that of the instance API.
const squatter = `
import os, socket, sys, time, urllib.parse
ports = [urllib.parse.urlparse(os.environ["FAIRLEAD_SELF_URL"]).port] + [int(a.split(":")[-1]) for a in sys.argv[1:]]
sockets = [socket.create_server(("", port)) for port in ports + [int(os.environ["PORT"])]]
time.sleep(700)
`

func TestIsolate_CannotBindOthersPorts(t *testing.T) {
	t.Parallel()
	w, unshared, shared := newFixtureIn(t, hosttest.InstanceDir(t)), porttest.Free(t), porttest.Free(t)
	_, sharedPort, _ := net.SplitHostPort(shared)
	up := w.up("--isolate", "--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms", "--shared-ports", "20000-32767,"+sharedPort)
	w.must("deploy", "victim", "--", testapp)
	released := w.status("victim").Instances[0].Address
	w.must("delete", "victim")
	w.must("deploy", "intruder", "--protocol", "tcp", "--", "/usr/bin/python3", "-c", squatter, released, unshared, shared)
	for address, want := range map[string]bool{released: false, unshared: false, shared: true} {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		if open := err == nil; open != want {
			t.Errorf("%s is open: %v, want %v", address, open, want)
		}
	}
	up.signal(os.Interrupt)
	_ = up.wait()
}
