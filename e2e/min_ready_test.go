package e2e

import (
	"strings"
	"testing"
)

func TestDeploy_WaitsForMinReady(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "250ms")
	if out := w.must("deploy", "hello", "--", testapp).stdout; !strings.Contains(out, "live for 250ms") {
		t.Errorf("deploy output lacks the minimum ready time:\n%s", out)
	}
	if r := w.run("control", "--min-ready", "0s"); r.code != 2 || !strings.Contains(r.all(), "must be positive") {
		t.Errorf("--min-ready 0s: exit %d, want 2\n%s", r.code, r.all())
	}
}
