//go:build privileged

package e2e

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// glibc can use only port 53 and /etc/resolv.conf, so the cluster runs in its own namespaces.
func TestDNS_Glibc(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	const setup = `ip link set lo up
		printf 'nameserver 127.0.0.1\nsearch fairlead.internal\n' >"$0"
		mount --bind "$0" /etc/resolv.conf
		echo ready
		exec sleep infinity`
	cmd := exec.Command("unshare", "--mount", "--net", "sh", "-ec", setup, filepath.Join(w.data, "resolv.conf"))
	w.startCommand(cmd).waitFor("ready")
	w.enter = []string{"nsenter", "-t", strconv.Itoa(cmd.Process.Pid), "--mount", "--net"}
	_, port, _ := strings.Cut(w.gateway, ":")
	w.gateway = "0.0.0.0:" + port // published with the address from which the gateway connects
	w.up("--dns", "127.0.0.1:53")
	w.addStaticService()
	endpoints := w.addLargeService()
	w.must("deploy", "hello", "--", testapp)

	run := func(command ...string) string {
		line := w.commandLine(command...)
		out, _ := exec.Command(line[0], line[1:]...).CombinedOutput()
		return string(out)
	}
	for name, want := range map[string]int{"db.fairlead.internal": 2, "db": 2, "hello": 1, "big": endpoints, "missing": 0} {
		eventually(t, name+" resolves to "+strconv.Itoa(want)+" addresses", func() bool {
			return strings.Count(run("getent", "-s", "dns", "ahosts", name), "STREAM") == want
		})
	}
	url := "http://hello.fairlead.internal:" + port
	if out := run("curl", "-sS", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", url); out != "200" {
		t.Errorf("GET %s: %s", url, out)
	}
}
