//go:build integration

package daemon

import (
	"os"
	"strings"
	"testing"
)

func TestDeploy_IsPreviewedAndThenInTheHistory(t *testing.T) {
	t.Parallel()
	up, data := spawnUpWithService(t, nil)
	deploy := []string{"deploy", "hello", "--env", "TOKEN=hunter2", "--instances", "2"}
	wantLines := func(out string, lines ...string) {
		t.Helper()
		for _, line := range lines {
			if !strings.Contains(out, line) {
				t.Errorf("the output lacks %q:\n%s", line, out)
			}
		}
	}
	wantLines(mustRun(t, data, append(deploy, "--dry-run")...),
		"would create revision hello-00002", "would start 2 instances", "100% to hello-00002")
	if out := mustRun(t, data, "rollout", "history", "hello"); strings.Contains(out, "generation 2") {
		t.Errorf("the dry run made a change:\n%s", out)
	}
	mustRun(t, data, deploy...)
	mustRun(t, data, "rollback", "hello")
	out := mustRun(t, data, "rollout", "history", "hello")
	wantLines(out, "+ env TOKEN", "done (hello-00002)", "rollback to hello-00001")
	if t.Log(out); strings.Contains(out, "hunter2") || strings.Contains(out, "  open") {
		t.Error("the history has a variable's value, or an open change")
	}
	up.signal(os.Interrupt)
	wantCleanExit(t, up, data)
}
