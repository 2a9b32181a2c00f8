//go:build privileged

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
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
