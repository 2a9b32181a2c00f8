package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// poolWorker logs each task before it completes it. On SIGTERM, it finishes its task and exits.
const poolWorker = `#!/bin/sh
trap 'stop=1' TERM
call() { curl -sf -X POST -H "Authorization: Bearer $FAIRLEAD_SELF_TOKEN" "$@"; }
while [ -z "$stop" ]; do
	call -D headers -o task "$FAIRLEAD_QUEUE_URL/lease?wait=1" || { sleep 0.1; continue; }
	lease=$(sed -n 's/^Fairlead-Lease: *//p' headers | tr -d '\r')
	[ -n "$lease" ] || continue
	echo "$(cat task) $CLOUD_RUN_REVISION" >> "$LEDGER"
	sleep 0.05
	call "$FAIRLEAD_QUEUE_URL/complete?lease=$lease"
done
`

func TestPool_RolloutAndRollbackLoseNoTask(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up("--min-ready", "500ms")
	dir := t.TempDir()
	source, ledger := filepath.Join(dir, "source"), filepath.Join(dir, "ledger")
	if err := os.Mkdir(source, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(source, "worker"), []byte(poolWorker), 0o755); err != nil {
		t.Fatal(err)
	}
	// executions returns the revision that last ran each task.
	executions := func() map[string]string {
		text, _ := os.ReadFile(ledger) // missing until the first task
		byTask := map[string]string{}
		for line := range strings.Lines(string(text)) {
			task, revision, _ := strings.Cut(strings.TrimSpace(line), " ")
			byTask[task] = revision
		}
		return byTask
	}
	published := 0
	publish := func(n int) (last string) {
		var lines strings.Builder
		for range n {
			published++
			fmt.Fprintln(&lines, published)
		}
		file := filepath.Join(dir, "tasks.jsonl")
		if err := os.WriteFile(file, []byte(lines.String()), 0o644); err != nil {
			t.Fatal(err)
		}
		w.must("queue", "publish", "mail", "--file", file)
		return fmt.Sprint(published)
	}
	// change runs a command while there is a backlog. Tasks published afterwards must go to revision.
	change := func(revision string, args ...string) {
		t.Helper()
		publish(40)
		w.must(args...)
		last := publish(1)
		eventually(t, "task "+last+" runs", func() bool { return executions()[last] != "" })
		if got := executions()[last]; got != revision {
			t.Errorf("after %v, task %s ran on %s, want %s", args, last, got, revision)
		}
	}

	w.must("deploy", "mailer", "--pool", "--instances", "2", "--queue", "mail", "--env", "LEDGER="+ledger, "--source", source, "--", "./worker")
	change("mailer-00002", "deploy", "mailer", "--pool", "--env", "VERSION=2")
	change("mailer-00001", "rollback", "mailer")
	eventually(t, "every task is completed", func() bool {
		return strings.Contains(strings.Join(strings.Fields(w.must("status", "queue/mail", "-o", "json").stdout), ""), fmt.Sprintf(`"completed":"%d"`, published))
	})
	if n := len(executions()); n != published {
		t.Errorf("%d of %d tasks ran", n, published)
	}

	if r := w.run("delete", "queue/mail"); r.code != 2 {
		t.Errorf("deleting the pool's queue: exit %d, want 2\n%s", r.code, r.all())
	}
	w.must("delete", "mailer")
	w.must("delete", "queue/mail")
}
