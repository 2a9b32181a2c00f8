//go:build slow

package e2e

import (
	"bytes"
	"cmp"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

// newRemoteHostCluster starts a control plane, a gateway, and a host with its own data directory.
func newRemoteHostCluster(t *testing.T) *cluster {
	p := &cluster{fixture: newFixture(t), availability: &availability{}}
	p.control = p.member("control", "control is up", func() *exec.Cmd {
		return exec.Command(fairlead, "control", "--api", p.api, "--ops", p.ops, "--min-ready", "200ms")
	})
	p.control.start()
	p.addGateway("gw1", p.token("gateway"))
	p.gateway = p.addrs[0].address
	p.hostArgs = []string{"--data", filepath.Join(p.data, "remote")}
	p.addHost("h1", "a", p.token("host"))
	return p
}

// writeTree creates executable files in dir.
func writeTree(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, content := range files {
		file := filepath.Join(dir, name)
		err := cmp.Or(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, []byte(content), 0o700))
		if err != nil {
			t.Fatal(err)
		}
	}
}

// awaitEnv waits until the service responds from an instance that has the given NAME=VALUE.
func (p *cluster) awaitEnv(service, variable string) {
	p.t.Helper()
	eventually(p.t, service+" has "+variable, func() bool {
		_, env, _, _ := p.tryGet(service, "/env")
		return slices.Contains(strings.Split(env, "\n"), variable)
	})
}

// restartDuringOutage kills the control plane, the host and the service's instances, and restarts only
// the host.
func (p *cluster) restartDuringOutage(service string) {
	instances := p.status(service).Instances
	p.control.kill()
	p.hosts[0].kill()
	for _, i := range instances {
		if i.Pid != 0 && syscall.Kill(i.Pid, syscall.SIGKILL) == nil {
			eventually(p.t, "the instance is dead", func() bool { return !alive(i.Pid) })
		}
	}
	p.hosts[0].start()
}

// mustRefuse runs a command that must be rejected as invalid.
func (p *cluster) mustRefuse(args ...string) {
	p.t.Helper()
	if r := p.run(args...); r.code != 2 {
		p.t.Errorf("fairlead %v: exit %d, want 2:\n%s", args, r.code, r.all())
	}
}

func TestSource_IsPartOfTheRevision(t *testing.T) {
	t.Parallel()
	p, dir := newRemoteHostCluster(t), t.TempDir()
	writeTree(t, dir, map[string]string{
		"web/run.sh": "#!/bin/sh -e\nexport SEEN=\"$(cat page) $(ls ..)\"\necho modified >page\nexec " + testapp,
		"web/page":   "one", ".fairleadignore": "*.log",
		"data/control/format": "2", "data/control/lock": "", "data/secret.key": "private",
	})
	p.must("deploy", "shop", "--source", dir, "--dir", "web", "--", "./run.sh")
	p.awaitEnv("shop", "SEEN=one web")

	writeTree(t, dir, map[string]string{"web/page": "one", "debug.log": "ignored"})
	p.must("deploy", "shop", "--source", dir)
	p.mustRefuse("deploy", "shop", "--", "./missing.sh")
	p.assertDeployed("shop", 1, 1)

	writeTree(t, dir, map[string]string{"web/page": "two"})
	p.must("deploy", "shop", "--source", dir)
	p.awaitEnv("shop", "SEEN=two web")
	p.must("rollback", "shop")
	p.awaitEnv("shop", "SEEN=one web")
	p.restartDuringOutage("shop")
	p.awaitEnv("shop", "SEEN=one web")
}

func TestSecrets_RotateAndStayPrivate(t *testing.T) {
	t.Parallel()
	const password = "hunter2"
	p, dir := newRemoteHostCluster(t), t.TempDir()
	set := func(value string) {
		writeTree(t, dir, map[string]string{"url.txt": value + "\n"})
		p.must("secret", "set", "db", "--from-file", filepath.Join(dir, "url.txt"))
	}
	deploy := []string{
		"deploy", "shop", "--secret", "DB=db", "--secret", "./keys/db=db", "--",
		"sh", "-c", `SEEN="$DB $(cat keys/db)" exec ` + testapp,
	}
	p.mustRefuse(deploy...)
	set(password + "-a")
	p.must(deploy...)
	p.awaitEnv("shop", "SEEN=hunter2-a hunter2-a")
	p.mustRefuse("delete", "secret/db")

	set(password + "-b")
	if out := p.must("explain", "shop", "-o", "json").stdout; !strings.Contains(out, "SecretOutdated") {
		t.Errorf("explain does not report the new version:\n%s", out)
	}
	p.must("deploy", "shop")
	p.awaitEnv("shop", "SEEN=hunter2-b hunter2-b")
	p.must("rollback", "shop", "--old-secrets")
	p.awaitEnv("shop", "SEEN=hunter2-a hunter2-a")
	assertNoFileContains(t, p.data, password)

	output := p.run("deploy", "leaky", "--secret", "DB=db", "--", "sh", "-c", `echo "bad URL $DB"; exit 1`).all()
	for _, command := range []string{"get leaky", "status leaky", "explain leaky", "events leaky", "get secrets"} {
		output += p.must(strings.Fields(command + " -o json")...).all()
	}
	output += p.control.out.String() + p.hosts[0].out.String()
	if strings.Contains(output, password) || !strings.Contains(output, "bad URL [redacted]") {
		t.Errorf("the secret was not redacted:\n%s", output)
	}
	assertNoFileContains(t, filepath.Join(p.data, "control"), password)

	p.restartDuringOutage("shop")
	p.awaitEnv("shop", "SEEN=hunter2-a hunter2-a")

	if err := os.Remove(filepath.Join(p.data, "secret.key")); err != nil {
		t.Fatal(err)
	}
	p.control.start()
	p.mustFail("secret.key", "deploy", "shop")
	p.must("deploy", "plain", "--", testapp)
}

// assertNoFileContains searches the files under dir, except for instances' secret files.
func assertNoFileContains(t *testing.T, dir, text string) {
	t.Helper()
	filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() && !strings.HasSuffix(path, "/keys/db") {
			if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(text)) {
				t.Errorf("%s contains the secret", path)
			}
		}
		return nil
	})
}
