//go:build integration && slow

package e2e

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// jobCluster runs shell tasks that record their executions in the file $LEDGER.
type jobCluster struct {
	*cluster
	ledgerFile string
}

func newJobCluster(t *testing.T, controlArgs ...string) jobCluster {
	t.Helper()
	p := newCluster(t, clusterOptions{controlArgs: controlArgs})
	return jobCluster{p, filepath.Join(p.data, "executions")}
}

// deployScript deploys a job whose tasks run script. In it, `await NAME` waits for release(NAME).
func (p jobCluster) deployScript(job, script string, flags ...string) {
	p.t.Helper()
	const await = `await() { until test -e "$LEDGER.$1"; do sleep 0.1; done; }; `
	p.must(slices.Concat([]string{"job", "deploy", job, "--env", "LEDGER=" + p.ledgerFile}, flags, []string{"--", "sh", "-c", await + script})...)
}

func (p jobCluster) release(name string) {
	p.t.Helper()
	if err := os.WriteFile(p.ledgerFile+"."+name, nil, 0o600); err != nil {
		p.t.Fatal(err)
	}
}

// executions returns the lines of the ledger.
func (p jobCluster) executions() []string {
	text, _ := os.ReadFile(p.ledgerFile) // it does not exist before the first task
	return strings.FieldsFunc(string(text), func(c rune) bool { return c == '\n' })
}

func (p jobCluster) awaitExecutions(n int) {
	p.t.Helper()
	eventually(p.t, fmt.Sprintf("the ledger has %d lines", n), func() bool { return len(p.executions()) >= n })
}

// awaitCleanup waits until the cluster has neither queues nor processes other than its daemons.
func (p jobCluster) awaitCleanup() {
	p.t.Helper()
	var daemons []*process
	for _, m := range slices.Concat([]*member{p.control}, p.hosts, p.gateways) {
		daemons = append(daemons, m.process)
	}
	p.awaitProcesses(daemons, func() int { return 0 })
	if out := p.must("get", "queues", "-o", "json").stdout; strings.Contains(out, `"name"`) {
		p.t.Errorf("queues are left over:\n%s", out)
	}
}

func TestJob_SurvivesKillsDuring2000Tasks(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"sqlite", "postgres"} {
		for _, mode := range []string{"shared", "per-run"} {
			t.Run(store+"/"+mode, func(t *testing.T) {
				var args []string
				if store == "postgres" {
					args = []string{"--store", postgrestest.Start(t).URL, "--ca-dir", t.TempDir(), "--bucket", t.TempDir()}
				}
				testKillsDuringRun(t, newJobCluster(t, args...), mode)
			})
		}
	}
}

func testKillsDuringRun(t *testing.T, p jobCluster, queueMode string) {
	const tasks, batch = 2000, 200
	restart := func(members ...*member) {
		for _, m := range members {
			m.kill()
		}
		for _, m := range members {
			m.start()
		}
	}
	killTasks := func() {
		for _, pid := range processesOf("LEDGER=" + p.ledgerFile) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may just have exited
		}
	}
	faults := []func(){
		func() { restart(p.control) },
		func() { restart(p.hosts[0]) },
		killTasks,
		func() { restart(p.control, p.hosts[1]) },
		func() { p.hosts[0].kill(); killTasks(); p.hosts[0].start() },
		func() { p.control.kill(); killTasks(); p.control.start() },
		func() { restart(p.hosts...) },
		killTasks,
		func() { restart(p.control, p.hosts[0], p.hosts[1]) },
	}
	// Each batch of tasks is released just before a fault, so that no fault comes too late.
	p.deployScript("work", fmt.Sprintf(`await $((FAIRLEAD_TASK_INDEX / %d)); sleep 0.02; `, batch)+
		`echo $FAIRLEAD_TASK_INDEX $FAIRLEAD_TASK_ATTEMPT >> $LEDGER`,
		"--tasks", strconv.Itoa(tasks), "--parallelism", "16", "--max-retries", "20", "--queue", queueMode)
	wait := p.start("job", "run", "work", "--wait")
	for i, fault := range faults {
		p.release(strconv.Itoa(i))
		p.awaitExecutions(i*batch + batch/2)
		fault()
	}
	p.release(strconv.Itoa(len(faults)))
	if err := wait.wait(); err != nil {
		t.Fatalf("%v\n%s", err, wait.out)
	}
	if runs := p.jobRuns("work"); len(runs) != 1 || !proto.Equal(runs[0].GetCounts(), &fairleadv1.TaskCounts{Succeeded: tasks}) {
		t.Errorf("want one run with one result per task, got %v", runs)
	}
	attempts, done := map[string]bool{}, map[string]bool{}
	for _, line := range p.executions() {
		if attempts[line] {
			t.Errorf("task and attempt %q ran twice", line)
		}
		attempts[line], done[strings.Fields(line)[0]] = true, true
	}
	for i := range tasks {
		if !done[strconv.Itoa(i)] {
			t.Errorf("task %d never ran to its end", i)
		}
	}
	t.Logf("%d tasks ran to their end %d times", tasks, len(attempts))
	if queueMode == "shared" { // the queue lives as long as the job
		p.must("delete", "work")
	}
	p.awaitCleanup()
}

func TestJob_OverlappingRunsStaySeparateAcrossKill(t *testing.T) {
	t.Parallel()
	const tasks, parallelism = 12, 2
	p := newJobCluster(t)
	p.deployScript("work", `echo $FAIRLEAD_RUN $COLOR $FAIRLEAD_TASK_INDEX >> $LEDGER; await $COLOR`,
		"--queue", "per-run", "--tasks", strconv.Itoa(tasks), "--parallelism", strconv.Itoa(parallelism))
	red := p.jobRun(0, "run", "work", "--env", "COLOR=red", "--no-wait").GetName()
	p.awaitExecutions(parallelism)
	blue := p.jobRun(0, "run", "work", "--env", "COLOR=blue", "--no-wait").GetName()
	p.awaitExecutions(2 * parallelism)
	p.control.kill()
	p.control.start()
	p.must("job", "cancel", red)
	p.release("blue")
	if run := p.awaitRun(blue, runSucceeded); run.GetCounts().GetSucceeded() != tasks {
		t.Errorf("want %d results, got %v", tasks, run)
	}
	if run := p.awaitRun(red, runCancelled); run.GetCounts().GetSucceeded() != 0 {
		t.Errorf("the cancelled run has results: %v", run)
	}
	want := []string{red + " red 0", red + " red 1"}
	for i := range tasks {
		want = append(want, fmt.Sprintf("%s blue %d", blue, i))
	}
	got := p.executions()
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("executions = %q, want %q", got, want)
	}
	p.awaitCleanup()
}

// See hashicorp/nomad issue 5883.
func TestJob_HostRestartDoesNotRepeatFinishedTask(t *testing.T) {
	t.Parallel()
	p := newJobCluster(t)
	p.deployScript("once", `echo started >> $LEDGER; await finish`)
	run := p.jobRun(0, "run", "once", "--no-wait").GetName()
	p.awaitExecutions(1)
	p.control.kill()
	p.release("finish")
	eventually(t, "the task exits", func() bool { return len(processesOf("LEDGER="+p.ledgerFile)) == 0 })
	for _, host := range p.hosts {
		host.kill()
		host.start()
	}
	p.control.start()
	if p.awaitRun(run, runSucceeded); len(p.executions()) != 1 {
		t.Errorf("the task ran %d times, want once", len(p.executions()))
	}
}

// See kubernetes/kubernetes issue 58748.
func TestJob_RunsDoNotPileUpWhileArtifactIsUnavailable(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	program := []byte("#!/bin/sh\necho report\n")
	w.must("job", "deploy", "report", "--max-retries", "100", "--queue", "per-run", "--", writeProgram(t, "report", string(program)))
	var artifact string
	err := filepath.WalkDir(w.data, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() && strings.Contains(path, "/bucket/") {
			if text, _ := os.ReadFile(path); bytes.Equal(text, program) {
				artifact = path
			}
		}
		return err
	})
	store := func(content []byte) {
		if err := cmp.Or(err, os.Remove(artifact), os.WriteFile(artifact, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	store(bytes.ToUpper(program)) // hosts reject it for its digest
	w.must("job", "deploy", "report", "--schedule", "@every 1s")
	eventually(t, "a run is scheduled", func() bool { return len(w.jobRuns("report")) > 0 })
	for _, schedule := range []string{"@every 1s", "@every 2s", "@every 1s"} {
		w.must("job", "deploy", "report", "--schedule", schedule)
		time.Sleep(4 * time.Second)
	}
	runs := w.jobRuns("report")
	if len(runs) != 1 || runs[0].GetState() >= runSucceeded {
		t.Fatalf("want one unfinished run, got %v", runs)
	}
	store(program)
	w.awaitRun(runs[0].GetName(), runSucceeded)
}
