package daemon

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/cli"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// execAs runs a CLI command with the given streams, as the user with token unless that is empty.
func execAs(ctx context.Context, data, token string, in io.Reader, out, errs io.Writer, args ...string) int {
	env := map[string]string{"FAIRLEAD_TOKEN": token}
	return cli.Run(ctx, cli.Env{
		Args: append([]string{"--data", data}, args...), Stdin: in, Stdout: out, Stderr: errs, Getenv: func(name string) string { return env[name] },
	})
}

// endless is an input that a command cannot finish.
type endless struct{}

func (endless) Read(p []byte) (int, error) { return len(p), nil }

// startStalled starts `fairlead VERB worker` with a command that never reads its input. wantEnd checks that the CLI
// fails, and that the command is killed.
func startStalled(t *testing.T, data, token, verb string) (wantEnd func()) {
	t.Helper()
	r := run(t, func(ctx context.Context, p options.Process) error {
		return fmt.Errorf("exit %d", execAs(ctx, data, token, endless{}, p.Stdout, p.Stderr, verb, "worker", "--", "sh", "-c", "echo pid=$$; exec sleep 700"))
	}, data)
	pid, _ := strconv.Atoi(r.waitFor(`pid=(\d+)\n`)[1])
	return func() {
		t.Helper()
		wantErrorContains(t, r.wait(), "exit 255")
		noError(t, pollUntil(t.Context(), func() bool { return !isRunning(pid) }))
	}
}

func TestExec(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	spawnUp(t, data, "--min-ready", "1ms").waitFor(upLine)
	if code := execAs(t.Context(), data, "", strings.NewReader("hidden"), io.Discard, io.Discard, "secret", "set", "key"); code != 0 {
		t.Fatalf("secret set: exit %d", code)
	}
	mustRun(t, data, "job", "deploy", "batch", "--secret", "KEY=key", "--", "false")
	dev := addUser(t, data, "dev", "--role", "deployer", "--service", "worker", "--service", "batch")
	// No host has fetched the secret yet.
	if code, out, errs := fairlead(t, data, "run", "batch", "--", "printenv", "KEY"); code != 0 || out != "hidden\n" {
		t.Errorf("run of a job that has never run: exit %d, %q, %s", code, out, errs)
	}
	mustRun(t, data, "deploy", "worker", "--pool", "--secret", "KEY=key", "--volume", "files:files", "--", "sleep", "700")
	mustRun(t, data, "set", "outside", "endpoints=127.0.0.1:9")
	binary := strings.Repeat("0123456789\x00\xff\r\n", 200_000)
	const script = `echo $KEY $(echo $EXTRA); echo warning >&2; exit 7`
	for _, c := range []struct {
		token, args, script, in string
		code                    int
		out, errs               string
	}{
		{token: dev, args: "exec worker --env EXTRA=x", script: script, code: 7, out: "hidden x\n", errs: "warning\n"},
		{token: dev, args: "run worker --env EXTRA=x", script: script, code: 7, out: "hidden x\n", errs: "warning\n"},
		{args: "run batch --env KEY=other", script: "echo $KEY", out: "other\n"},
		{args: "run worker", script: "echo written >$FAIRLEAD_VOLUME_FILES/f"},
		{args: "exec worker", script: "cat $FAIRLEAD_VOLUME_FILES/f", out: "written\n"},
		{token: dev, args: "exec worker", script: "cat", in: binary, out: binary},
		{args: "exec worker -i worker-00001.0", in: "echo $FAIRLEAD_POOL", out: "worker\n"},
		{args: "run worker --tty", script: "stty size", out: "24 80\r\n"},
		{args: "exec worker -- no-such-command", code: 255, errs: "no-such-command"},
		{args: "run worker -- no-such-command", code: 255, errs: "no-such-command"},
		{args: "exec worker -i other", code: 255, errs: `no instance "other"`},
		{args: "exec worker -c proxy", code: 255, errs: `no sidecar "proxy"`},
		{args: "exec batch", code: 255, errs: "fairlead run batch"},
		{args: "run outside", code: 255, errs: "kubectl exec"},
		{token: dev, args: "exec outside", code: 255, errs: "services.exec"},
	} {
		args := strings.Fields(c.args)
		if c.script != "" {
			args = append(args, "--", "sh", "-c", c.script)
		}
		var out, errs bytes.Buffer
		code := execAs(t.Context(), data, c.token, strings.NewReader(c.in), &out, &errs, args...)
		if code != c.code || out.String() != c.out || !strings.Contains(errs.String(), c.errs) {
			t.Errorf("%q: exit %d, output %.100q and %q; want %d, %.100q and %q", args, code, &out, &errs, c.code, c.out, c.errs)
		}
	}

	// Running commands are already in the audit log, are not instances, and end with their user.
	ends := []func(){startStalled(t, data, dev, "run")}
	mustRun(t, data, "restart", "worker") // although the one-off instance writes to its volume
	ends = append(ends, startStalled(t, data, dev, "exec"))
	if log := mustRun(t, data, "cluster", "audit", "list", "-o", "json"); strings.Count(log, "exec sleep 700") != 2 {
		t.Errorf("the audit log lacks the running commands:\n%s", log)
	}
	if status := mustRun(t, data, "status", "worker", "-o", "json"); strings.Contains(status, "worker.run") {
		t.Errorf("the status shows the one-off instance:\n%s", status)
	}
	mustRun(t, data, "delete", "user/dev")
	for _, wantEnd := range ends {
		wantEnd()
	}
}
