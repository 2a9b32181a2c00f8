package e2e

import (
	"os"
	"path/filepath"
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
