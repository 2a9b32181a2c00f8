package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestScale_RepeatedWhileInstancesCrashIsNoSuccess(t *testing.T) {
	t.Parallel()
	w, broken := newFixture(t), filepath.Join(t.TempDir(), "broken")
	w.up("--min-ready", "100ms")
	w.must("deploy", "web", "--", "sh", "-c", `test -e "$0" && exit 3; exec "$1"`, broken, testapp)
	w.must("scale", "web", "0")
	if err := os.WriteFile(broken, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for attempt := range 2 {
		if r := w.run("scale", "web", "1", "--wait", "3s"); r.code != 1 {
			t.Errorf("attempt %d exited with %d, want 1: %s", attempt+1, r.code, r.all())
		}
	}
}

func TestDeploy_UnchangedWhileInstancesCrashIsNoSuccess(t *testing.T) {
	t.Parallel()
	w, broken := newFixture(t), filepath.Join(t.TempDir(), "broken")
	w.up("--min-ready", "100ms")
	deploy := func(flags ...string) result {
		return w.run(slices.Concat([]string{"deploy", "web"}, flags, []string{"--", "sh", "-c", `test -e "$0" && exit 3; exec "$1"`, broken, testapp})...)
	}
	if r := deploy(); r.code != 0 {
		t.Fatal(r.all())
	}
	if err := os.WriteFile(broken, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(w.status("web").Instances[0].Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the service is down", func() bool { return strings.Contains(w.must("status", "web").stdout, "down") })
	if r := deploy("--wait", "1s"); r.code != 1 || !strings.Contains(r.stderr, "has these settings, but it is down") {
		t.Errorf("while it is down: exit %d: %s", r.code, r.all())
	}
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	if r := deploy("--wait", "2m"); r.code != 0 {
		t.Errorf("once it can start: exit %d: %s", r.code, r.all())
	}
}
