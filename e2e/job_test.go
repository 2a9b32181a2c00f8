package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

const (
	runSucceeded = fairleadv1.RunState_RUN_STATE_SUCCEEDED
	runFailed    = fairleadv1.RunState_RUN_STATE_FAILED
	runCancelled = fairleadv1.RunState_RUN_STATE_CANCELLED
)

// job runs `fairlead job ARGS` or `fairlead status`, checks its exit code, and reads its output into m.
func (w *fixture) job(code int, m proto.Message, args ...string) {
	w.t.Helper()
	if args[0] != "status" {
		args = append([]string{"job"}, args...)
	}
	r := w.run(append([]string{"-o", "json"}, args...)...)
	if err := protojson.Unmarshal([]byte(r.stdout), m); err != nil || r.code != code {
		w.t.Fatalf("fairlead %s: exit %d, want %d: %v\n%s", strings.Join(args, " "), r.code, code, err, r.all())
	}
}

// jobRun is like job for a command that prints a run.
func (w *fixture) jobRun(code int, args ...string) *fairleadv1.Run {
	w.t.Helper()
	run := &fairleadv1.Run{}
	w.job(code, run, args...)
	return run
}

// jobRuns returns a job's runs, newest first.
func (w *fixture) jobRuns(job string) []*fairleadv1.Run {
	w.t.Helper()
	var list fairleadv1.ListRunsResponse
	w.job(0, &list, "runs", job)
	return list.GetRuns()
}

// awaitRun waits until a run is finished, and checks its state.
func (w *fixture) awaitRun(name string, want fairleadv1.RunState) (run *fairleadv1.Run) {
	w.t.Helper()
	eventually(w.t, name+" is finished", func() bool {
		run = w.jobRun(0, "status", name)
		return run.GetState() >= runSucceeded
	})
	if run.GetState() != want {
		w.t.Fatalf("want %s, got %v", want, run)
	}
	return run
}

// expectLines fails the test unless a command prints exactly the given lines, in any order.
func (w *fixture) expectLines(want []string, args ...string) {
	w.t.Helper()
	got := strings.Split(strings.TrimSpace(w.must(args...).stdout), "\n")
	if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		w.t.Errorf("fairlead %s printed %q, want %q", strings.Join(args, " "), got, want)
	}
}

// writeProgram writes an executable file into a new directory, and returns its path.
func writeProgram(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestJob(t *testing.T) {
	t.Parallel()
	shared := newFixture(t)
	shared.up()
	for name, test := range map[string]func(*testing.T, *fixture){
		"tasks": testJobTasks, "retries": testJobRetries, "timeout": testJobTimeout, "cancel": testJobCancel,
		"schedule": testJobSchedule, "manifest": testJobManifest, "bad input": testJobBadInput,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := *shared
			w.t = t
			test(t, &w)
		})
	}
}

func testJobTasks(t *testing.T, w *fixture) {
	program := writeProgram(t, "resize", `#!/bin/sh
echo $FAIRLEAD_TASK_INDEX/$FAIRLEAD_TASK_COUNT/$FAIRLEAD_TASK_ATTEMPT $FAIRLEAD_JOB $FAIRLEAD_RUN \
  $CLOUD_RUN_TASK_INDEX/$CLOUD_RUN_TASK_COUNT/$CLOUD_RUN_TASK_ATTEMPT $CLOUD_RUN_JOB $CLOUD_RUN_EXECUTION $SIZE
`)
	w.must("job", "deploy", "resize", "--tasks", "100", "--parallelism", "8", "--max-retries", "3", "--task-timeout", "10m", "--", program)
	run := w.jobRun(0, "run", "resize", "--wait")
	var want []string
	for i := range 100 {
		want = append(want, fmt.Sprintf("[task %d] %[1]d/100/0 resize %[2]s %[1]d/100/0 resize %[2]s", i, run.GetName()))
	}
	w.expectLines(want, "logs", "resize")

	args := []string{"run", "resize", "--wait", "--tasks", "2", "--env", "SIZE=small", "--request-id", "once"}
	second := w.jobRun(0, args...).GetName()
	if again := w.jobRun(0, args...).GetName(); again != second || len(w.jobRuns("resize")) != 2 {
		t.Errorf("the same request ID started %s and %s", second, again)
	}
	w.expectLines([]string{fmt.Sprintf("1/2/0 resize %s 1/2/0 resize %[1]s small", second)}, "logs", second, "--task", "1")

	if out := w.must("explain", "resize").stdout; !strings.Contains(out, second) {
		t.Errorf("explain does not show the latest run:\n%s", out)
	}
	for _, command := range []string{"status", "events", "logs"} {
		for _, name := range []string{"resize", second} {
			if out := w.must(command, name).stdout; !strings.Contains(out, second) {
				t.Errorf("%s %s does not show the latest run:\n%s", command, name, out)
			}
		}
	}
	w.must("delete", "resize")
	if r := w.run("status", second); r.code != 2 {
		t.Errorf("the run of a deleted job exists: %+v", r)
	}
}

func testJobRetries(t *testing.T, w *fixture) {
	// Task N needs N retries.
	run := w.jobRun(1, "deploy", "flaky", "--tasks", "3", "--max-retries", "1", "--wait", "--",
		"sh", "-c", `echo "attempt $FAIRLEAD_TASK_ATTEMPT" >&2; test $FAIRLEAD_TASK_ATTEMPT -ge $FAIRLEAD_TASK_INDEX || exit 7`)
	if run.GetState() != runFailed || !proto.Equal(run.GetCounts(), &fairleadv1.TaskCounts{Succeeded: 2, Failed: 1}) || len(run.GetTasks()) != 1 {
		t.Fatalf("want one failed task, got %v", run)
	}
	if task := run.GetTasks()[0]; task.GetIndex() != 2 || task.GetAttempts() != 2 ||
		!strings.Contains(task.GetLastError(), "7") || !strings.Contains(task.GetLastError(), "attempt 1") {
		t.Errorf("want task 2 with its exit status and last line, got %v", task)
	}
	w.expectLines([]string{"attempt 0", "==> retry 1 <==", "attempt 1"}, "logs", "flaky", "--task", "2")
}

func testJobTimeout(t *testing.T, w *fixture) {
	marker := w.data + "/slow"
	run := w.jobRun(1, "deploy", "slow", "--task-timeout", "1s", "--grace-period", "1s", "--max-retries", "0",
		"--env", "MARKER="+marker, "--wait", "--", "sh", "-c", `trap "" TERM; sleep 1000 & wait`)
	if run.GetCounts().GetFailed() != 1 {
		t.Errorf("want a failed task, got %v", run)
	}
	eventually(t, "the task is killed", func() bool { return len(processesOf(marker)) == 0 })
}

func testJobCancel(t *testing.T, w *fixture) {
	marker := w.data + "/endless"
	w.must("job", "deploy", "endless", "--tasks", "5", "--parallelism", "2", "--env", "MARKER="+marker, "--",
		"sh", "-c", `trap "echo stopping; exit 1" TERM; echo started; sleep 1000 & wait`)
	interrupted := w.start("job", "run", "endless", "--wait")
	interrupted.waitFor("2 running")
	interrupted.signal(syscall.SIGINT)
	if err := interrupted.wait(); err == nil {
		t.Error("an interrupted wait succeeded")
	}
	logs := w.start("logs", "endless", "--follow")
	eventually(t, "two tasks start", func() bool { return strings.Count(logs.out.String(), "started") == 2 })
	waiting := w.start("job", "run", "endless", "--wait")
	waiting.waitFor("created")
	if runs := w.jobRuns("endless"); runs[0].GetState() != fairleadv1.RunState_RUN_STATE_PENDING {
		t.Errorf("runs on a shared queue overlap: %v", runs)
	}
	w.must("job", "cancel", "endless")
	for _, run := range w.jobRuns("endless") {
		if run.GetState() != runCancelled || run.GetCounts().GetPending() != 5 {
			t.Errorf("want 5 cancelled tasks, got %v", run)
		}
	}
	if left := processesOf(marker); len(left) > 0 || waiting.wait() == nil || logs.wait() != nil {
		t.Errorf("after the cancellation: processes %v, run --wait: %v, logs --follow: %v", left, waiting.err, logs.err)
	}
	if strings.Count(logs.out.String(), "stopping") != 2 {
		t.Errorf("the tasks did not log SIGTERM:\n%s", logs.out)
	}
}

func testJobSchedule(t *testing.T, w *fixture) {
	program := writeProgram(t, "report", "#!/bin/sh\necho $FAIRLEAD_SCHEDULED_TIME\n")
	w.must("job", "deploy", "report", "--schedule", "0 3 * * *", "--time-zone", "Europe/Berlin", "--queue", "per-run", "--", program)
	if out := w.must("status", "report").stdout; strings.Count(out, " 03:00:00 CE") != 3 {
		t.Errorf("status lacks the next three times in the schedule's zone:\n%s", out)
	}
	w.must("job", "deploy", "report", "--schedule", "@every 1s", "--history-limit", "2")
	seen := map[string]bool{}
	eventually(t, "three runs are scheduled", func() bool {
		for _, run := range w.jobRuns("report") {
			seen[run.GetName()] = true
		}
		return len(seen) >= 3
	})
	w.must("job", "suspend", "report")
	last := w.awaitRun(w.jobRuns("report")[0].GetName(), runSucceeded)
	out := strings.TrimSpace(w.must("logs", "report", "--task", "0").stdout)
	if at, err := time.Parse(time.RFC3339, out); err != nil || !at.Equal(last.GetScheduledFor().AsTime()) {
		t.Errorf("the task printed %q, want the scheduled time of %v", out, last)
	}
	eventually(t, "the history is trimmed", func() bool { return len(w.jobRuns("report")) == 2 })
	w.must("job", "resume", "report")
	eventually(t, "the schedule resumes", func() bool { return w.jobRuns("report")[0].GetName() != last.GetName() })
	var resp fairleadv1.DeployJobResponse
	if w.job(0, &resp, "deploy", "report", "--schedule="); len(resp.GetJob().GetNextRunTimes()) > 0 {
		t.Errorf("the schedule was not removed: %v", &resp)
	}
}

func testJobManifest(t *testing.T, w *fixture) {
	file := writeProgram(t, "job.yaml", `
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {url: postgres://db}
---
apiVersion: run.googleapis.com/v1
kind: Job
metadata:
  name: export
  annotations: {fairlead.dev/schedule: 0 0 1 1 *}
spec:
  template:
    spec:
      taskCount: 2
      template:
        spec:
          timeoutSeconds: "600"
          containers:
            - command: [sh, -c, 'echo $MODE $DB $(ls)']
              env:
                - {name: MODE, value: full}
                - {name: DB, valueFrom: {secretKeyRef: {name: db, key: latest}}}
fairlead: {source: .}
`)
	if r := w.run("diff", "-f", file); r.code != 1 {
		t.Errorf("diff of a new job: %+v", r)
	}
	w.must("apply", "-f", file)
	w.must("diff", "-f", file)
	w.must("apply", "-f", file)
	w.must("apply", "-f", writeProgram(t, "exported.yaml", w.must("get", "export", "-o", "yaml").stdout))
	var job fairleadv1.Job
	if w.job(0, &job, "status", "export"); job.GetGeneration() != 1 || job.GetLatestRun() != nil || len(job.GetNextRunTimes()) == 0 {
		t.Errorf("want one generation, a schedule and no run, got %v", &job)
	}
	w.must("job", "run", "export", "--wait")
	w.expectLines([]string{"full [redacted] job.yaml"}, "logs", "export", "--task", "1")
}

func testJobBadInput(t *testing.T, w *fixture) {
	w.must("job", "deploy", "valid", "--", "true")
	w.must("deploy", "web", "--no-wait", "--", testapp)
	for _, args := range [][]string{
		{"job", "deploy", "valid", "--schedule", "61 * * * *"},
		{"job", "deploy", "valid", "--schedule", "0 0 30 2 *"},
		{"job", "deploy", "valid", "--schedule", "@daily", "--time-zone", "Mars/Olympus"},
		{"job", "deploy", "valid", "--schedule", "@daily", "--overlap", "allow"},
		{"job", "deploy", "valid", "--tasks", "10000001"},
		{"job", "deploy", "valid", "--max-retries=-1"},
		{"job", "deploy", "valid", "--secret", "A=absent"},
		{"job", "deploy", "web", "--", "true"},
		{"deploy", "valid", "--", "true"},
		{"job", "run", "valid", "--env", "FAIRLEAD_JOB=x"},
		{"job", "run", "valid", "--parallelism=-1"},
		{"job", "run", "absent"},
		{"job", "suspend", "valid"},
		{"logs", "valid"},
		{"status", "absent"},
	} {
		if r := w.run(args...); r.code != 2 {
			t.Errorf("%q: %+v, want exit code 2", args, r)
		}
	}
	var job fairleadv1.Job
	if w.job(0, &job, "status", "valid"); job.GetGeneration() != 1 || job.GetLatestRun() != nil {
		t.Errorf("invalid input changed the job: %v", &job)
	}
}

func TestJob_EditDoesNotShipAFailedRelease(t *testing.T) {
	t.Parallel()
	w, source := newFixture(t), t.TempDir()
	w.up()
	write := func(version string) {
		if err := os.WriteFile(filepath.Join(source, "version"), []byte(version+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("good")
	w.must("deploy", "shop-web", "--app", "shop", "--source", source, "--", "sh", "-c", "grep good version && exec python3 -m http.server $PORT")
	w.must("job", "deploy", "shop-nightly", "--app", "shop", "--source", source, "--", "sh", "-c", "cat version")
	write("bad")
	if r := w.run("deploy", "shop-web", "--source", source); r.code == 0 {
		t.Fatalf("the bad release succeeded:\n%s", r.all())
	}
	w.must("job", "deploy", "shop-nightly", "--env", "A=b")
	w.must("job", "run", "shop-nightly", "--wait")
	run := w.jobRuns("shop-nightly")[0].GetName()
	if logs := w.must("logs", run).stdout; !strings.Contains(logs, "good") {
		t.Errorf("the job printed %q, want the earlier version", logs)
	}
	if _, edited := w.jobRun(0, "status", run).GetSpec().GetTemplate().GetEnv()["A"]; !edited {
		t.Error("the run lacks the new variable")
	}
	if r := w.run("retry", "shop-web"); !strings.Contains(r.stderr, "not part of the release") || !strings.Contains(r.stderr, "shop-nightly") {
		t.Errorf("retry does not warn that it leaves the job behind:\n%s", r.all())
	}
}
