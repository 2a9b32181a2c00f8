//go:build integration && slow

package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// migration returns the arguments that deploy a pool whose release command waits for the gate of the given name.
func migration(p jobCluster, gate string) []string {
	script := `echo started $GATE with $PASSWORD; echo $GATE >> $LEDGER; until [ -e $LEDGER.$GATE ]; do sleep 0.05; done; ` +
		`echo ending; exit $(cat $LEDGER.$GATE)`
	return []string{
		"deploy", "--pool", "work", "--env", "GATE=" + gate, "--env", "LEDGER=" + p.ledgerFile, "--secret", "PASSWORD=password",
		"--release", script, "--", "env", "-i", "sleep", "600",
	}
}

func TestReleaseCommand_RunsOnceAcrossKills(t *testing.T) {
	t.Parallel()
	const password, marker = "correct-horse", "FAIRLEAD_RELEASE=work"
	p := newJobCluster(t)
	write := func(path, text string) {
		if err := os.WriteFile(path+".new", []byte(text), 0o644); err != nil || os.Rename(path+".new", path) != nil {
			t.Fatal("cannot write "+path, err)
		}
	}
	secret := filepath.Join(t.TempDir(), "password")
	write(secret, password)
	p.must("secret", "set", "password", "--from-file", secret)
	wantFailure := func(deploy *process, lines ...string) {
		t.Helper()
		for _, line := range lines {
			deploy.waitFor(line)
		}
		status := p.must("status", "work", "-o", "json").stdout
		if deploy.wait() == nil || !strings.Contains(status, "ReleaseCommandFailed") || strings.Contains(deploy.out.String()+status, password) {
			t.Fatalf("want a failed release without the secret, got:\n%s\n%s", deploy.out, status)
		}
	}

	deploy := p.start(migration(p, "first")...)
	deploy.waitFor("| started first with [redacted]")
	for _, m := range append([]*member{p.control}, p.hosts...) {
		m.kill()
		m.start()
	}
	write(p.ledgerFile+".first", "0")
	if out := deploy.out; deploy.wait() != nil || strings.Count(out.String(), "| started") != 1 || strings.Count(out.String(), "| ending") != 1 {
		t.Fatalf("want a success that shows each line once, got:\n%s", out)
	}
	if logs := p.must("logs", "work").stdout; !strings.Contains(logs, "ending") {
		t.Errorf("the logs lack the release command's output:\n%s", logs)
	}

	write(p.ledgerFile+".failing", "3")
	wantFailure(p.start(migration(p, "failing")...), "exit status 3", "Last output")
	wantFailure(p.start(append([]string{"deploy", "--release-timeout", "1s"}, migration(p, "slow")[1:]...)...), "timed out")

	deploy = p.start(migration(p, "aborted")...)
	deploy.waitFor("| started aborted")
	if p.must("abort", "work"); len(processesOf(marker)) > 0 {
		t.Error("the release command outlasts the abort")
	}

	deploy = p.start(migration(p, "lost")...)
	deploy.waitFor("| started lost")
	for _, host := range p.hosts {
		host.kill()
	}
	for _, pid := range processesOf(marker) {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	for _, host := range p.hosts {
		host.start()
	}
	wantFailure(deploy, "the release command failed")

	if got, want := strings.Join(p.executions(), " "), "first failing slow aborted lost"; got != want {
		t.Errorf("the release commands that ran are %q, want %q", got, want)
	}
	p.checkHistory("work")
}
