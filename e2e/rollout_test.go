//go:build slow

package e2e

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestRollout_CanaryAndAutomaticRollback(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "500ms")
	w.must("deploy", "web", "--instances", "2", "--", testapp)
	w.startLoad("web", "/", 4)
	// expect runs a command, and checks the rollout and the share of one revision in its result.
	expect := func(line string, code int, phase, reason, revision string, percent int) {
		t.Helper()
		r := w.run(append([]string{"-o", "json"}, strings.Fields(line)...)...)
		var result struct {
			Rollout struct{ Phase, ReasonCode string }
			Traffic []struct {
				Revision string
				Percent  int
			}
		}
		if err := json.Unmarshal([]byte(r.stdout), &result); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, r.all())
		}
		share := 0
		for _, s := range result.Traffic {
			if s.Revision == revision {
				share += s.Percent
			}
		}
		if r.code != code || result.Rollout.Phase != phase || result.Rollout.ReasonCode != reason || share != percent {
			t.Fatalf("%s: exit code %d, want %d, %s (%s) and %d%% for %s\n%s", line, r.code, code, phase, reason, percent, revision, r.all())
		}
	}
	const canary = "deploy web --canary 25,50 --pause-at 25 --step-duration 5s --step-timeout 2m --min-requests 20"

	expect("deploy web --canary 25 --step-duration 1h --env FAIL_EVERY=4", 1, "RolledBack", "ErrorRateRegression", "web-00001", 100)
	if out := w.must("explain", "web").stdout; !strings.Contains(out, "web-00002 was rolled back at 25%") {
		t.Errorf("explain does not report the rollback:\n%s", out)
	}

	expect(canary+" --env V=3", 0, "Progressing", "AwaitingPromotion", "web-00003", 25)
	expect("abort web", 0, "RolledBack", "Aborted", "web-00001", 100)

	expect(canary+" --env V=4", 0, "Progressing", "AwaitingPromotion", "web-00004", 25)
	expect("promote web", 0, "Watching", "Watching", "web-00004", 100)

	expect("deploy web --verify --env FAIL_EVERY=1", 1, "RolledBack", "ErrorRateRegression", "web-00004", 100)
	expect("rollout status web", 1, "RolledBack", "ErrorRateRegression", "web-00004", 100)
	if r := w.run("rollback", "web"); r.code != 2 {
		t.Errorf("a rollback after the automatic one exited with %d, want 2: %s", r.code, r.all())
	}
	expect("deploy web --env V=6", 0, "Watching", "Watching", "web-00006", 100)
}
