//go:build slow

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// startDemo runs a script as a terminal's foreground job, and waits for each of the given lines.
func (w *fixture) startDemo(script string, lines ...string) *process {
	w.t.Helper()
	// Tests that run in the background ignore SIGINT. A shell that inherits that cannot trap it.
	cmd := exec.Command("env", "--default-signal=INT", "../scripts/"+script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = []string{"PATH=" + filepath.Dir(fairlead) + ":" + os.Getenv("PATH"), "TMPDIR=" + w.data}
	demo := w.startCommand(cmd)
	// This runs first. The script's children hold its output open, so killing only it would hang.
	w.t.Cleanup(func() { killStrays(w.t, w.data) })
	for _, line := range lines {
		demo.waitFor(line)
	}
	return demo
}

func TestDemo_InterruptLeavesNoProcesses(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	demo := w.startDemo("demo.sh", "Start a single-process cluster", "fails half of its requests", "50 times slower")
	link := demo.waitFor("/console/#")
	var list struct {
		Services []struct {
			Requests struct{ RequestsPerSecond float64 }
		}
	}
	signIn(t, link).call(t, "ServiceAPIService/ListServices", &list)
	if n := len(list.Services); n == 0 || list.Services[n-1].Requests.RequestsPerSecond == 0 {
		t.Errorf("the console shows no traffic: %+v", list)
	}
	// The script's own processes match too, through TMPDIR.
	if n := len(processesOf(w.data)); n < 3 {
		t.Fatalf("%d processes are running, want at least the script, fairlead up and an instance", n)
	}
	if err := syscall.Kill(-demo.cmd.Process.Pid, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	if err := demo.wait(); err != nil {
		t.Errorf("the demo failed: %v", err)
	}
	if left := processesOf(w.data); len(left) != 0 {
		t.Errorf("left running: %v", left)
	}
}

func TestDemo_RegionsFailsNoRequest(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	demo := w.startDemo("demo-regions.sh", "Start three regions", "Send equal traffic", "eu   0%",
		"The shift-back to region eu is complete")
	if err := demo.wait(); err != nil {
		t.Errorf("the demo failed: %v", err)
	}
	if left := processesOf(w.data); len(left) != 0 {
		t.Errorf("left running: %v", left)
	}
}
