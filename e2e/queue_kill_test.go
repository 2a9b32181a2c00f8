//go:build integration && slow

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

func TestQueue_SurvivesKillsDuring2000Tasks(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"sqlite", "postgres"} {
		t.Run(store, func(t *testing.T) {
			args := []string{"--min-ready", "200ms"}
			if store == "postgres" {
				args = append(args, "--store", postgrestest.Start(t).URL, "--ca-dir", t.TempDir(), "--bucket", t.TempDir())
			}
			testKillsDuringPoolTasks(t, newCluster(t, clusterOptions{controlArgs: args}))
		})
	}
}

func testKillsDuringPoolTasks(t *testing.T, p *cluster) {
	const tasks, batch = 2000, 200
	p.must("set", "queue/mail", "maxAttempts=20", "leaseDuration=10s")
	// A worker stops at every batch until the test lets it go on, so that no fault comes too late.
	ledger := p.deployShellWorker(fmt.Sprintf(`until [ -e $LEDGER.$((task / %d)) ]; do sleep 0.1; done
	echo $task >> $LEDGER
	[ "$(queue "complete?lease=$lease" -w '%%{http_code}')" = 204 ] && echo $task >> $LEDGER.accepted`, batch), "--instances", "6")
	lines := func(file string) []string {
		text, _ := os.ReadFile(file) // it does not exist before the first task
		return strings.Fields(string(text))
	}
	write := func(file, text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var input strings.Builder
	for i := range tasks {
		fmt.Fprintln(&input, i)
	}
	write(ledger+".input", input.String())
	publish := func() { p.must("queue", "publish", "mail", "--file", ledger+".input", "--idempotency-key", "all") }
	publish()

	restart := func(members ...*member) {
		for _, m := range members {
			m.kill()
		}
		for _, m := range members {
			m.start()
		}
	}
	killWorkers := func() {
		for _, pid := range processesOf("LEDGER=" + ledger) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may just have exited
		}
	}
	faults := []func(){
		func() { restart(p.control) },
		func() { restart(p.hosts[0]) },
		killWorkers,
		func() { restart(p.control, p.hosts[1]) },
		func() { p.hosts[0].kill(); killWorkers(); p.hosts[0].start() },
		func() { p.control.kill(); killWorkers(); p.control.start() },
		func() { restart(p.hosts...) },
		killWorkers,
		func() { restart(p.control, p.hosts[0], p.hosts[1]) },
	}
	for i, fault := range faults {
		write(ledger+"."+strconv.Itoa(i), "")
		eventually(t, fmt.Sprintf("batch %d is half done", i), func() bool { return len(lines(ledger)) >= i*batch+batch/2 })
		fault()
	}
	write(ledger+"."+strconv.Itoa(len(faults)), "")
	p.awaitQueue("mail", tasks, 0)
	if publish(); p.queue("mail").GetPublished() != tasks {
		t.Error("repeating the publish added tasks")
	}

	ran, accepted := map[string]bool{}, map[string]bool{}
	for _, task := range lines(ledger) {
		ran[task] = true
	}
	for _, task := range lines(ledger + ".accepted") {
		if accepted[task] {
			t.Errorf("task %s has two accepted results", task)
		}
		accepted[task] = true
	}
	for i := range tasks {
		if !ran[strconv.Itoa(i)] {
			t.Errorf("task %d never ran", i)
		}
	}
	t.Logf("%d tasks ran %d times", tasks, len(lines(ledger)))

	p.must("delete", "mailer")
	p.must("delete", "queue/mail")
	eventually(t, "no workers or undelivered results are left", func() bool {
		var files []string
		for _, pattern := range []string{"*/queue-results/*", "*/*/queue-results/*"} {
			more, _ := filepath.Glob(filepath.Join(p.data, pattern))
			files = append(files, more...)
		}
		return len(files) == 0 && len(processesOf("LEDGER="+ledger)) == 0
	})
}
