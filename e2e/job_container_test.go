//go:build integration && privileged

package e2e

import (
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestJob_ContainerImage(t *testing.T) {
	t.Parallel()
	w, registry := newFixture(t), imagetest.StartRegistry(t)
	up := w.up()
	defer func() { // killing the host would leave containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	config := imagetest.Config{Entrypoint: []string{"/bin/sh", "-c"}, User: "app"}
	image := registry.Push(t, "task:latest", imagetest.Image(t, config, imagetest.Busybox(t))).Image
	run := w.jobRun(1, "deploy", "batch", "--image", image, "--tasks", "2", "--max-retries", "0", "--memory", "64Mi", "--wait",
		"--", `id -u; test $CLOUD_RUN_TASK_INDEX = 0 || exit 42`)
	if tasks := run.GetTasks(); run.GetCounts().GetSucceeded() != 1 || len(tasks) != 1 || !strings.Contains(tasks[0].GetLastError(), "42") {
		t.Errorf("want one success and one exit status 42, got %v", run)
	}
	w.expectLines([]string{"[task 0] 101", "[task 1] 101"}, "logs", "batch")
}

func TestJob_FailsIfAServiceWritesItsVolumeUnderAnotherName(t *testing.T) {
	t.Parallel()
	w, registry, dir := newFixture(t), imagetest.StartRegistry(t), t.TempDir()
	up := w.up("--min-ready", "200ms", "--volume", "data="+dir, "--volume", "alias="+dir)
	defer func() { // killing the host would leave containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	config := imagetest.Config{Entrypoint: []string{"/bin/sh", "-c"}, User: "app"}
	image := registry.Push(t, "task:latest", imagetest.Image(t, config, imagetest.Busybox(t))).Image
	w.must("deploy", "db", "--image", image, "--protocol", "tcp", "--port", "8080", "--volume", "data:/data", "--", "exec busybox httpd -f -p 8080")
	run := w.jobRun(1, "deploy", "batch", "--image", image, "--volume", "alias:/data", "--wait", "--", "true")
	if t.Log(run); !strings.Contains(run.String(), "VolumeInUse") {
		t.Errorf("want the reason VolumeInUse, got %v", run)
	}
}
