//go:build integration && privileged

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// asDeployer returns a fixture whose commands have the token of a new deployer for team-*.
func (w *fixture) asDeployer(name string) *fixture {
	token := strings.TrimSpace(w.must("auth", "add-user", name, "--role", "deployer", "--service", "team-*", "--quiet").stdout)
	deployer := *w
	deployer.enter = []string{"env", "FAIRLEAD_DATA=", "FAIRLEAD_API=https://" + w.api, "FAIRLEAD_TOKEN=" + token}
	return &deployer
}

// refuses checks that a command fails, and names the setting.
func (w *fixture) refuses(setting, command string) {
	w.t.Helper()
	if r := w.run(strings.Fields(command)...); r.code == 0 || !strings.Contains(r.all(), setting) {
		w.t.Errorf("%s: exit %d, want a refusal that names %s:\n%s", command, r.code, setting, r.all())
	}
}

func (p *process) terminate() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	if err := p.wait(); err != nil {
		p.t.Error(err)
	}
}

func TestUp_IsolatesByDefaultAsRoot(t *testing.T) {
	t.Parallel()
	w := newFixtureIn(t, hosttest.InstanceDir(t))
	flags := []string{"--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms"}
	up := w.upWithDefaults(flags...)
	dev := w.asDeployer("dev")
	dev.must("deploy", "team-a", "--", testapp)
	for _, verb := range []string{"exec", "run"} {
		if id := dev.must(verb, "team-a", "--", "id", "-u").stdout; id == "0\n" {
			t.Errorf("%s runs as root", verb)
		}
		if r := dev.run(verb, "team-a", "--", "ls", filepath.Join(w.data, "ca")); !strings.Contains(r.stderr, "Permission denied") {
			t.Errorf("%s can list the CA's directory: %s", verb, r.all())
		}
	}

	private := filepath.Join(w.data, "private")
	if err := os.WriteFile(private, []byte("#!/bin/sh\nexec sleep 600\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	w.refuses("its own user", "deploy private --pool --ready-timeout 3s --dir "+w.data+" -- sleep 600")
	w.refuses("its own user", "run team-a --env PATH=/bin -- "+private)

	script := filepath.Join(hosttest.InstanceDir(t), "script")
	if err := os.WriteFile(script, []byte("#!"+private+"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	w.refuses("its interpreter", "run team-a -- "+script)

	t.Log("turning isolation off does not give the deployer's program root")
	up.terminate()
	up = w.upWithDefaults(append(flags, "--no-isolate")...)
	defer up.terminate()
	eventually(t, "the host to refuse team-a", func() bool {
		return strings.Contains(w.run("status", "team-a").all(), "only an administrator")
	})
}

func TestUp_WithoutIsolationRunsOnlyAdministratorsCode(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"root", "rootless"} {
		t.Run(mode, func(t *testing.T) {
			w, flags := newFixture(t), []string{"--min-ready", "100ms"}
			if mode == "rootless" {
				mustRun(t, "chown", "65534:65534", w.data)
				w.enter = []string{"setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups"}
			} else {
				flags = append(flags, "--no-isolate")
			}
			up := w.upWithDefaults(flags...)
			dev, leak := w.asDeployer("dev"), filepath.Join(w.data, "leak")
			w.must("deploy", "team-a", "--pool", "--", "sleep", "600")
			w.must("job", "deploy", "team-job", "--", "true")
			for _, command := range []string{
				"deploy team-b --pool -- touch " + leak,
				"deploy team-a --pool -- touch " + leak,
				"deploy team-a --env LD_PRELOAD=x",
				"job deploy team-other -- touch " + leak,
				"job deploy team-job -- touch " + leak,
				"job run team-job --env LD_PRELOAD=x",
				"exec team-a -- touch " + leak,
				"run team-a -- touch " + leak,
				"run team-job -- touch " + leak,
			} {
				dev.refuses("--trust-deployers", command)
			}
			if _, err := os.Stat(leak); err == nil {
				t.Error("the deployer's command has run")
			}
			dev.must("scale", "team-a", "2")
			dev.must("job", "run", "team-job")
			w.must("deploy", "team-a", "--env", "A=1") // the refusals have left nothing behind

			limited := "deploy limited --pool --memory 256Mi -- sleep 600"
			if mode == "rootless" {
				w.refuses("--ignore-limits", limited)
				w.refuses("--ignore-limits", "job deploy limited --memory 256Mi -- true")
			}
			up.terminate()
			up = w.upWithDefaults(append(flags, "--trust-deployers", "--ignore-limits")...)
			defer up.terminate()
			dev.must("deploy", "team-b", "--pool", "--", "sleep", "600")
			dev.must("exec", "team-b", "--", "true")
			w.must(strings.Fields(limited)...)
		})
	}
}

func TestUp_KeepsRootForServicesThatPredateIsolation(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	flags := []string{"--instance-dir", hosttest.InstanceDir(t), "--min-ready", "100ms"}
	up := w.up(flags...)
	w.must("deploy", "team-a", "--", testapp)
	dev := w.asDeployer("dev")
	up.terminate()
	if err := os.Remove(filepath.Join(w.data, "isolates.json")); err != nil { // version 0.1 does not write it
		t.Fatal(err)
	}
	for _, step := range []struct {
		flags []string
		root  bool
	}{{nil, true}, {nil, true}, {[]string{"--isolate"}, false}, {nil, false}} {
		up = w.upWithDefaults(append(step.flags, flags...)...)
		var id result
		eventually(t, fmt.Sprint("team-a to run with ", step.flags), func() bool {
			id = w.run("exec", "team-a", "--", "id", "-u")
			return id.code == 0
		})
		if root := id.stdout == "0\n"; root != step.root {
			t.Errorf("with %v, the user ID is %s", step.flags, id.stdout)
		}
		if step.root {
			dev.refuses("--trust-deployers", "exec team-a -- id")
		}
		up.terminate()
	}
}
