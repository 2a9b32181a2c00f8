package cli

import (
	"strings"
	"testing"
)

// failedRelease deploys "hello", then a release that crashes. It returns a function that runs a
// command and checks its exit code and output.
func failedRelease(t *testing.T) func(line string, code int, want ...string) string {
	p := startFakeServer(t)
	run := func(line string, code int, want ...string) string {
		t.Helper()
		got, stdout, stderr := p.run(strings.Fields(line)...)
		if got != code {
			t.Fatalf("%s: exit code %d, want %d\n%s%s", line, got, code, stdout, stderr)
		}
		for _, w := range want {
			if !strings.Contains(stdout+stderr, w) {
				t.Errorf("%s: output lacks %q\n%s%s", line, w, stdout, stderr)
			}
		}
		return stdout
	}
	p.mustDo(t, "auto-deploy", "on")
	run("deploy hello --instances 2 -- good", ExitOK)
	p.mustDo(t, "auto-deploy", "off")
	p.mustDo(t, "crash-deploy", "hello")
	run("deploy hello --instances 5 --env broken=1 --host-name broken.example -- broken",
		ExitFailed, "fairlead retry hello")
	return run
}

func TestDeploy_InheritsFromTheLastSuccessfulDeploy(t *testing.T) {
	run := failedRelease(t)
	run("deploy hello --env V=9 --no-wait", ExitOK)
	out := run("get hello -o yaml", ExitOK, "good", "name: V", "instances: 2")
	if strings.Contains(out, "broken") {
		t.Errorf("the deploy inherited from the failed release:\n%s", out)
	}
}

func TestGet_ShowsTheServingSettingsAfterAFailedRelease(t *testing.T) {
	run := failedRelease(t)
	for _, format := range []string{"yaml", "json", "table"} {
		if out := run("get hello -o "+format, ExitOK, "good", "warning:"); strings.Contains(out, "broken") {
			t.Errorf("-o %s shows the failed release:\n%s", format, out)
		}
	}
}

func TestRetry_RequestsTheFailedReleaseAgain(t *testing.T) {
	run := failedRelease(t)
	run("restart hello --no-wait", ExitOK)
	run("status hello", ExitOK, "CrashLoop", "fairlead retry hello")
	run("get -o yaml", ExitOK, "rollout: failed")
	run("explain hello", ExitOK, "CrashLoop", "fairlead retry hello")
	run("retry hello --no-wait", ExitOK)
	run("get hello -o yaml", ExitOK, "broken", "instances: 5")
	run("status hello -o yaml", ExitOK, "failedRelease: null")
	run("retry hello", ExitInvalid)
}

func TestScale_ReportsTheFailedFirstDeploy(t *testing.T) {
	p := startFakeServer(t)
	p.run("deploy", "hello", "--no-wait", "--", "one")
	p.run("deploy", "hello", "--no-wait", "--", "two")
	p.mustDo(t, "crash-deploy", "hello")
	code, out, _ := p.run("scale", "hello", "2", "--wait", "1m", "-o", "yaml")
	if code != ExitFailed || !strings.Contains(out, "reasonCode: CrashLoop") {
		t.Errorf("exit code %d, want a CrashLoop failure:\n%s", code, out)
	}
}

func TestDeploy_ExclusiveIsRejectedWhilePinned(t *testing.T) {
	p := startFakeServer(t)
	p.mustDo(t, "auto-deploy", "on")
	for _, step := range []struct {
		line string
		code int
	}{
		{"deploy hello --handover exclusive -- one", ExitOK},
		{"deploy hello -- two", ExitOK},
		{"rollback hello", ExitOK},
		{"traffic hello hello-00001=100", ExitOK},
		{"deploy hello -- three", ExitInvalid},
		{"deploy hello --handover= -- three", ExitInvalid},
		{"deploy hello --instances 2", ExitOK}, // creates no revision
		{"traffic hello LATEST=100", ExitOK},
		{"deploy hello -- three", ExitOK},
		{"rollback hello", ExitOK},
		{"deploy hello -- four", ExitOK},
	} {
		if code, out, errs := p.run(strings.Fields(step.line)...); code != step.code {
			t.Fatalf("%s: exit code %d, want %d\n%s%s", step.line, code, step.code, out, errs)
		}
	}
}
