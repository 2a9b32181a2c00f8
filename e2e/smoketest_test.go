package e2e

import (
	"regexp"
	"strings"
	"testing"
)

func TestSmokeTest_KeepsABadReleaseFromUsers(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	test := `echo "using $DB_PASSWORD"; test "$(` + testapp + ` -get http://127.0.0.1:$PORT/label)" = good`
	w.must("deploy", "web", "--env", "LABEL=good", "--env", "DB_PASSWORD=correct-horse", "--smoke-test", test, "--", testapp)

	load := w.startLoad("web", "/", 2)
	r := w.run("deploy", "web", "--env", "LABEL=bad")
	if r.code != 1 || !strings.Contains(r.all(), "exited with 1") || !strings.Contains(r.all(), "using [") {
		t.Errorf("exit %d, want 1 with the test's result and output:\n%s", r.code, r.all())
	}
	if all := r.all() + w.run("explain", "web").all(); strings.Contains(all, "correct-horse") {
		t.Errorf("the output has the password:\n%s", all)
	}
	if seen := load.finish(); seen["web-00002"] > 0 {
		t.Errorf("the bad release served users: %v", seen)
	}

	w.must("deploy", "web", "--env", "LABEL=bad", "--smoke-test", "")
	w.checkHistory("web")
}

func TestSmokeTest_GatesTheNextDeployIfItsOwnFails(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.must("deploy", "web", "--", testapp)
	for _, flags := range [][]string{{"--env", "LABEL=bad", "--smoke-test", `test "$LABEL" = good`}, {"--env", "LABEL=worse"}} {
		if r := w.run(append([]string{"deploy", "web"}, flags...)...); r.code != 1 || !strings.Contains(r.all(), "exited with 1") {
			t.Errorf("%v: exit %d, want 1 with the test's result:\n%s", flags, r.code, r.all())
		}
	}
	w.must("deploy", "web", "--env", "LABEL=worse", "--smoke-test", "")
}

func TestSmokeTest_DecidesOnAPoolsRevision(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "200ms")
	w.must("deploy", "mailer", "--pool", "--env", "LABEL=good", "--smoke-test", `test "$LABEL" = good`, "--", "/bin/sleep", "600")
	if r := w.run("deploy", "mailer", "--env", "LABEL=bad"); r.code != 1 || !strings.Contains(r.all(), "exited with 1") {
		t.Errorf("exit %d, want 1 with the test's result:\n%s", r.code, r.all())
	}
	if out := w.must("rollout", "history", "mailer").stdout; !regexp.MustCompile(`mailer-00001 +active`).MatchString(out) {
		t.Errorf("the first revision has lost its tasks:\n%s", out)
	}
	if r := w.run("deploy", "mailer", "--canary", "10", "--gate", "up == 1"); r.code == 0 || !strings.Contains(r.all(), "is a pool") {
		t.Errorf("exit %d, want a gate to be refused:\n%s", r.code, r.all())
	}
}
