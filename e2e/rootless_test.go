//go:build integration && privileged

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// TestRootless_DefaultsAreSafe repeats the tests of safe defaults that start instances, as a user without root.
func TestRootless_DefaultsAreSafe(t *testing.T) {
	t.Parallel()
	names := []string{
		"TestCompose_ImageVolumeOutlivesARestart",
		"TestCompose_ServicesAreCalledOnAnyPort",
		"TestCredentials_StayOutOfUploadsAndLogs",
		"TestDeploy_UnchangedWhileInstancesCrashIsNoSuccess",
		"TestExclusiveHandover_HeldConnectionsDoNotDelayIt",
		"TestMTLS_OutlastsAnOutageOfAYear",
		"TestRelease_ServesUnlessItIsRefusedOrAskedNotTo",
		"TestRollback_KeepsRotatedSecrets",
		"TestScale_RepeatedWhileInstancesCrashIsNoSuccess",
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	home := hosttest.InstanceDir(t)
	tests := filepath.Join(home, "e2e.test")
	mustRun(t, "cp", self, tests)
	mustRun(t, "chown", "-R", "65534:65534", home)

	line := append(asNobody(t), tests, "-test.v", "-test.run", "^("+strings.Join(names, "|")+")$")
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Dir = home
	cmd.Env = append(os.Environ(), rootlessEnv+"=1", "HOME="+home, "TMPDIR="+home, "PATH=/usr/sbin:/usr/bin:/sbin:/bin")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, name := range names {
		if !strings.Contains(string(out), "--- PASS: "+name+" ") {
			t.Errorf("%s did not run", name)
		}
	}
}
