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

// squatter tries to take the ports in its arguments and that of the instance API.
const squatter = `
import ctypes, os, socket, sys, urllib.parse
def binds(port, family=socket.AF_INET, kind=socket.SOCK_STREAM, protocol=0):
    try:
        socket.socket(family, kind, protocol).bind(("", port))
    except OSError as e:
        return e.errno == 98 # only its owner was in the way
    return True
libc = ctypes.CDLL(None)
landlock = libc.syscall(444, 0, 0, 1)
for port in [urllib.parse.urlparse(os.environ["FAIRLEAD_SELF_URL"]).port] + [int(a.split(":")[-1]) for a in sys.argv[1:]]:
    for name, taken in dict(tcp=binds(port), tcp6=binds(port, socket.AF_INET6), mptcp=binds(port, protocol=262), smc=binds(port, 43),
                            udp=binds(port, kind=socket.SOCK_DGRAM)).items():
        if taken: print("ALLOWED:", name, port)
if landlock >= 4 and libc.syscall(425, 1, ctypes.create_string_buffer(120)) >= 0: print("ALLOWED: io_uring")
for kind in socket.SOCK_STREAM, socket.SOCK_DGRAM:
    assert all(binds(port, kind=kind) for port in (0, 40000, int(os.environ["PORT"])))
assert socket.gethostbyname("victim").startswith("198.19.")
print("FINISHED")
`

// withoutLandlock runs its arguments with a seccomp filter that makes landlock_create_ruleset fail with ENOSYS.
const withoutLandlock = `
import ctypes, os, struct, sys
code = b"".join(struct.pack("HBBI", *i) for i in [(0x20, 0, 0, 0), (0x15, 0, 1, 444), (6, 0, 0, 0x50000 | 38), (6, 0, 0, 0x7fff0000)])
code = ctypes.create_string_buffer(code)
assert ctypes.CDLL(None).prctl(22, 2, struct.pack("HP", 4, ctypes.addressof(code))) == 0
os.execv(sys.argv[1], sys.argv[1:])
`

// The test needs cgroup v2, at least beside v1.
func TestIsolate_CannotBindOthersPorts(t *testing.T) {
	t.Parallel()
	for name, enter := range map[string][]string{"this kernel": nil, "no Landlock": {"/usr/bin/python3", "-c", withoutLandlock}} {
		t.Run(name, func(t *testing.T) {
			w := newFixtureIn(t, hosttest.InstanceDir(t))
			w.enter = enter
			up := w.up("--isolate", "--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms", "--shared-ports", "20000-60999")
			w.enter = nil
			w.must("deploy", "victim", "--", testapp)
			w.must("deploy", "intruder", "--memory", "256Mi", "--", testapp)
			victim := w.status("victim").Instances[0]
			for service, other := range map[string]instance{"intruder": victim, "victim": w.status("intruder").Instances[0]} {
				r := w.run("exec", service, "--", "/usr/bin/python3", "-c", squatter, w.api, w.gateway, w.ops, w.hostListen, other.Address, "5432")
				if strings.Contains(r.stdout, "ALLOWED") || !strings.Contains(r.stdout, "FINISHED") {
					t.Errorf("%s must be able to bind its own and the shared ports, and no others:\n%s", service, r.all())
				}
			}
			up.signal(os.Interrupt)
			_ = up.wait()
			if left, _ := filepath.Glob("/sys/fs/cgroup/*/fairlead-" + victim.ID); len(left) > 0 {
				t.Errorf("cgroups remain: %v", left)
			}
		})
	}
}
