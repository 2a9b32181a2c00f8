//go:build integration

package daemon

import (
	"os"
	"strings"
	"testing"
)

func TestDeploy_LabelsAndProtocolReachView(t *testing.T) {
	t.Parallel()
	up, data := spawnUpWithService(t, nil)
	mustRun(t, data, "deploy", "hello", "--label", "team=greeters", "--visibility", "cluster-local")
	waitForOutput(t, data, "greeters", "resolve", "hello", "-o", "json")
	if out := mustRun(t, data, "rollout", "history", "hello"); strings.Contains(out, "hello-00002") {
		t.Errorf("a change of labels and visibility created a revision:\n%s", out)
	}
	mustRun(t, data, "deploy", "hello", "--protocol", "tcp")
	waitForOutput(t, data, "protocol: tcp", "resolve", "hello", "-o", "yaml")
	up.signal(os.Interrupt)
	wantCleanExit(t, up, data)
}
