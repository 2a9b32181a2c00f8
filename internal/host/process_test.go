package host_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestStartup_DoesNotWaitForThePeriodicCheck(t *testing.T) {
	t.Parallel()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.CheckInterval = time.Hour })
	r.assign(t, hosttest.TemplateOf(hosttest.Prints))
	r.awaitLive(t)
}

func TestLaunch_SetsCleanEnvironment(t *testing.T) {
	t.Setenv("SECRET_OF_THE_HOST", "x")
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Env)
	tmpl.Env = map[string]string{"GREETING": "hi", "FAIRLEAD_SERVICE": "forged", "PORT": "1"}
	r.assign(t, tmpl)
	inst := r.awaitLive(t)
	got := get(t, inst.GetAddress(), "/")
	port := inst.GetAddress()[strings.LastIndexByte(inst.GetAddress(), ':')+1:]
	for _, want := range []string{
		"K_SERVICE=hello\n", "K_CONFIGURATION=hello\n", "K_REVISION=hello-00001\n",
		"GREETING=hi\n", "PORT=" + port + "\n", "FAIRLEAD_SERVICE=hello\n", "FAIRLEAD_REVISION=hello-00001\n",
		"FAIRLEAD_INSTANCE=" + inst.GetId() + "\n", "PATH=", "HOME=" + r.dir, "TMPDIR=" + r.dir, "LANG=", "cwd=" + r.dir,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	if strings.Contains(got, "SECRET_OF_THE_HOST") {
		t.Error("the instance inherited the host's environment")
	}
}

func TestLaunch_UsesAndPreservesWorkingDirectory(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Env)
	tmpl.Dir = t.TempDir()
	r.assign(t, tmpl)
	inst := r.awaitLive(t)
	if got := get(t, inst.GetAddress(), "/"); !strings.Contains(got, "cwd="+tmpl.Dir+"\n") {
		t.Errorf("wrong working directory: %s", got)
	}
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	if _, err := os.Stat(tmpl.Dir); err != nil {
		t.Error(err)
	}
	waitFor(t, "the instance's directory is removed", func() bool {
		left, err := os.ReadDir(filepath.Join(r.dir, "work"))
		return err == nil && len(left) == 0
	})
}

func TestReadiness_ReportsWrongListenAddress(t *testing.T) {
	t.Parallel()
	for program, want := range map[hosttest.Program]string{
		hosttest.Loopback6:     "only; bind to 0.0.0.0 or 127.0.0.1",
		hosttest.OtherLoopback: "listens on 127.0.0.2:",
		hosttest.WrongPort:     "not on its PORT",
	} {
		t.Run(string(program), func(t *testing.T) {
			r := startHost(t)
			r.assign(t, hosttest.TemplateOf(program))
			if inst := r.awaitDetail(t, want); inst.GetState() != "starting" {
				t.Errorf("state = %s, want starting", inst.GetState())
			}
		})
	}
}

func TestReadiness_RequiresReadyPath(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.Probes.Readiness = fleet.HTTPProbe("/unready")
	r.assign(t, tmpl)
	if inst := r.awaitDetail(t, "GET /unready returned 503"); inst.GetState() != "starting" {
		t.Errorf("state = %s, want starting", inst.GetState())
	}
}

func TestReadiness_AcceptsChildProcessSocket(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	inner := hosttest.TemplateOf(hosttest.Serves).Command
	r.assign(t, workload.Template{Command: []string{"sh", "-c", strings.Join(inner[:3], " ") + ` "$PORT"; true`}})
	inst := r.awaitLive(t)
	if got := get(t, inst.GetAddress(), "/"); strings.Contains(got, fmt.Sprintf("from %d\n", inst.GetPid())) {
		t.Fatalf("the session leader responded instead of its child: %s", got)
	}
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	if left := host.InstancePIDs(inst.GetId()); len(left) != 0 {
		t.Errorf("processes %v of the session are left", left)
	}
}

func TestLaunch_RejectsDaemon(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	inner := strings.Join(hosttest.TemplateOf(hosttest.Serves).Command[:3], " ")
	r.assign(t, workload.Template{Command: []string{"sh", "-c", `setsid sh -c '` + inner + ` "$PORT" & wait' & sleep 0.5`}})
	inst := r.awaitDetail(t, "detached as a daemon")
	if inst.GetState() == "live" {
		t.Error("a daemonized instance is reported live")
	}
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	waitFor(t, "no stray", func() bool { return len(host.InstancePIDs(inst.GetId())) == 0 })
}

func TestStop_KillsProcessThatIgnoresSIGTERM(t *testing.T) {
	r, zombies := startHost(t), host.WatchZombies()
	r.assign(t, hosttest.TemplateOf(hosttest.IgnoresSIGTERM))
	inst := r.awaitLive(t)
	started := time.Now()
	if err := r.Stop(workload.Stop{Slot: inst.GetSlot()}); err != nil {
		t.Fatal(err)
	}
	waitFor(t, "no instance", func() bool { return len(r.Reports()) == 0 })
	if took := time.Since(started); took < 500*time.Millisecond {
		t.Errorf("killed after %v, before the end of the grace period", took)
	}
	if left := append(host.InstancePIDs(inst.GetId()), zombies()...); len(left) != 0 {
		t.Errorf("processes %v are left", left)
	}
}

func TestRestart_BacksOff(t *testing.T) {
	r, zombies := startHost(t), host.WatchZombies()
	starts := filepath.Join(t.TempDir(), "starts")
	r.assign(t, workload.Template{Command: []string{"sh", "-c", `date +%s%N >> "$0"; echo fatal error; exit 3`, starts}})
	inst := r.await(t, "fourth process", func(inst *pb.InstanceReport) bool {
		return inst.GetRestarts() >= 3 && inst.GetState() == "exited"
	})
	text, err := os.ReadFile(starts)
	if err != nil {
		t.Fatal(err)
	}
	var before int64
	for i, line := range strings.Fields(string(text)) {
		at, err := strconv.ParseInt(line, 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		if wait := time.Duration(at - before); i > 0 && wait < 50*time.Millisecond<<i {
			t.Errorf("start %d had a backoff of only %s", i+1, wait)
		}
		before = at
	}
	if inst.GetExitStatus() != "exit status 3" || !strings.Contains(strings.Join(inst.GetLastLines(), "\n"), "fatal error") {
		t.Errorf("unexpected exit status %q or last lines %q", inst.GetExitStatus(), inst.GetLastLines())
	}
	waitFor(t, "all shims are reaped", func() bool { return len(zombies()) == 0 })
}

func TestLaunch_ReportsAndRetriesFailure(t *testing.T) {
	t.Parallel()
	r, missing := startHost(t), hosttest.TemplateOf(hosttest.Missing)
	missing.Env = map[string]string{"PATH": t.TempDir()}
	r.assign(t, missing)
	r.await(t, "second try", func(inst *pb.InstanceReport) bool {
		return inst.GetState() == "exited" && inst.GetRestarts() >= 1 && !inst.GetHostError() &&
			strings.Contains(inst.GetDetail(), missing.Command[0])
	})
}

func TestAssign_StartsSlotsConcurrently(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	const n = 12
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			a := assignment(hosttest.TemplateOf(hosttest.Serves))
			a.Slot = fmt.Sprintf("hello-00001.%d", i)
			if err := r.Assign(a); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	seen := map[string]bool{}
	waitFor(t, "all instances are live on distinct addresses", func() bool {
		for _, inst := range r.Reports() {
			if inst.GetState() == "live" {
				seen[inst.GetAddress()] = true
			}
		}
		return len(seen) == n
	})
}

func TestShutdown_StopsInstancesAndKeepsAssignments(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	first := r.awaitLive(t)
	r.shutdown(t)
	if left := host.InstancePIDs(first.GetId()); len(left) != 0 {
		t.Errorf("processes %v are left", left)
	}
	restarted := startHostIn(t, dir, nil)
	if inst := restarted.awaitLive(t); inst.GetId() == first.GetId() || inst.GetAdopted() {
		t.Errorf("report = %v, want a new instance", inst)
	}
}

func TestShutdown_KeepInstancesAllowsAdoption(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, func(c *host.Config) { c.KeepInstances = true })
	r.assign(t, hosttest.TemplateOf(hosttest.Prints))
	first := r.awaitLive(t)
	r.shutdown(t)
	get(t, first.GetAddress(), "/host-is-down")
	restarted := startHostIn(t, dir, nil)
	inst := restarted.awaitLive(t)
	if inst.GetId() != first.GetId() || inst.GetPid() != first.GetPid() || !inst.GetAdopted() {
		t.Errorf("report = %v, want %v adopted", inst, first)
	}
	shim := host.ShimOf(int(first.GetPid()))
	restarted.shutdown(t)
	if _, err := process.Stat(shim); err == nil {
		t.Error("the shim was not reaped")
	}
}

func TestAdopt_InstanceSurvivesHostCrash(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "host")
	r := startHostIn(t, dir, nil)
	r.assign(t, hosttest.TemplateOf(hosttest.Prints))
	r.awaitLive(t)
	r.shutdown(t) // the assignment is persisted

	first := startHostProcess(t, dir)
	waitFor(t, "a process", func() bool { return len(host.InstanceRecords(dir)) == 1 })
	old := host.InstanceRecords(dir)[0]
	address := fmt.Sprintf("127.0.0.1:%d", old.Port)
	waitFor(t, "the instance responds", func() bool { return responds(address) })
	kill(t, first)
	for i := range 200 { // if stdout were a pipe to the dead host, the first write would raise SIGPIPE
		if got := get(t, address, fmt.Sprintf("/%d", i)); got != fmt.Sprintf("hello from %d\n", old.Pid) {
			t.Fatalf("request %d: unexpected response %q", i, got)
		}
	}
	kill(t, startHostProcess(t, dir)) // kill a second host during startup

	restarted := startHostIn(t, dir, nil)
	inst := restarted.awaitLive(t)
	if inst.GetId() != old.ID || int(inst.GetPid()) != old.Pid || !inst.GetAdopted() {
		t.Errorf("report = %v, want %+v adopted", inst, old)
	}
	if err := syscall.Kill(old.Pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	restarted.await(t, "exit of the adopted instance", func(inst *pb.InstanceReport) bool {
		return inst.GetId() == old.ID && inst.GetExitStatus() == "signal: killed"
	})
	restarted.await(t, "a new process", func(inst *pb.InstanceReport) bool { return inst.GetId() != old.ID && inst.GetState() == "live" })
}

func responds(address string) bool {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Second}
	resp, err := client.Get("http://" + address)
	if err != nil {
		return false
	}
	return resp.Body.Close() == nil
}

func TestReadiness_ReplacesInstanceThatStopsListening(t *testing.T) {
	t.Parallel()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.NotListeningTimeout = 3 * time.Second })
	tmpl := hosttest.TemplateOf(hosttest.ClosesListener)
	tmpl.Drain = 100 * time.Millisecond
	r.assign(t, tmpl)
	first := r.awaitLive(t)
	get(t, first.GetAddress(), "/close")
	inst := r.awaitDetail(t, fmt.Sprintf("no longer listens on its PORT %d (last seen listening ", portOf(t, first)))
	if inst.GetId() != first.GetId() || inst.GetState() != "unhealthy" || inst.GetPid() != first.GetPid() {
		t.Errorf("report = %v, want the same instance, unhealthy", inst)
	}
	next := r.await(t, "replacement instance", func(inst *pb.InstanceReport) bool {
		return inst.GetId() != first.GetId() && inst.GetRestarts() == 1 && strings.Contains(inst.GetDetail(), "no longer listens on its PORT")
	})
	r.await(t, "live replacement", func(inst *pb.InstanceReport) bool { return inst.GetId() == next.GetId() && inst.GetState() == "live" })
	waitFor(t, "the old instance exits", func() bool { return len(host.InstancePIDs(first.GetId())) == 0 && len(r.Reports()) == 1 })
}

func TestReadiness_SuspendedProcessIsNotLive(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	r.assign(t, hosttest.TemplateOf(hosttest.Serves))
	first := r.awaitLive(t)
	pid := int(first.GetPid())
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	inst := r.awaitDetail(t, fmt.Sprintf("process %d is stopped", pid))
	if inst.GetState() != "unhealthy" || inst.GetId() != first.GetId() {
		t.Errorf("report = %v, want the same instance, unhealthy", inst)
	}
	if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if inst := r.awaitLive(t); inst.GetId() != first.GetId() || inst.GetRestarts() != 0 {
		t.Errorf("%v was replaced by %v", first, inst)
	}
}

func TestReadiness_FailingPathDoesNotRestart(t *testing.T) {
	t.Parallel()
	r := startHostIn(t, filepath.Join(t.TempDir(), "host"), func(c *host.Config) { c.Timing.NotListeningTimeout = time.Millisecond })
	tmpl := hosttest.TemplateOf(hosttest.FlapsReadiness)
	tmpl.Probes.Readiness = fleet.Probe{Type: fleet.ProbeHTTP, Path: "/ready", Period: 200 * time.Millisecond, FailureThreshold: 1}
	r.assign(t, tmpl)
	first := r.awaitLive(t)
	r.awaitDetail(t, "GET /ready returned 503")
	if inst := r.awaitLive(t); inst.GetId() != first.GetId() || inst.GetRestarts() != 0 {
		t.Errorf("%v was replaced by %v", first, inst)
	}
}
