//go:build integration

package host_test

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestLaunch_RejectsDoubleFork(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, workload.Template{Command: []string{"python3", "-c", `
import os, time
if os.fork(): os._exit(0)
os.setsid()
if os.fork(): os._exit(0)
time.sleep(600)`}})
	inst := r.awaitDetail(t, ") detached as a daemon; run it in the foreground")
	if !strings.Contains(inst.GetDetail(), "python3 (pid ") {
		t.Errorf("detail = %q, want the program's name and PID", inst.GetDetail())
	}
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	waitFor(t, "no process", func() bool { return len(host.InstancePIDs(inst.GetId())) == 0 }) // SIGKILL can be slow on a busy machine
}

func TestLaunch_FindsCommandInPATH(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, workload.Template{Command: []string{"python3", "-m", "http.server", "$(PORT)"}})
	inst := r.awaitLive(t)
	if got := get(t, inst.GetAddress(), "/"); !strings.Contains(got, "Directory listing") || strings.Contains(got, "<li>") {
		t.Errorf("the working directory is not empty: %s", got)
	}
}
