// Package drivertest is the conformance suite for implementations of [driver.Driver].
package drivertest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// Config describes the driver under test.
type Config struct {
	Driver driver.Driver
	// Template is the base of every instance's template. Instances must find sh, cat, env, setsid,
	// sleep and stty in their PATH.
	Template workload.Template
	// Server is a command that listens on $(PORT).
	Server []string
	// Remote is set if instances are pods, which have no local processes or shim. Their driver can signal only the
	// main process, cannot signal or kill the command of Exec, and finds a missing command only after Start.
	Remote bool
}

// Run runs the suite.
func Run(t *testing.T, cfg Config) {
	for name, test := range map[string]func(*fixture){
		"OutputAndExitCode":              testOutputAndExitCode,
		"MissingCommand":                 testMissingCommand,
		"SecretsAndMounts":               testSecretsAndMounts,
		"TerminateReachesWrappedProcess": testTerminateReachesWrappedProcess,
		"GracePeriodExpires":             testGracePeriodExpires,
		"KillLeavesNoProcess":            testKillLeavesNoProcess,
		"AdoptRunning":                   testAdoptRunning,
		"AdoptExited":                    testAdoptExited,
		"ShimKilled":                     func(f *fixture) { testShimKilled(f, false) },
		"ShimKilledWhileHostIsDown":      func(f *fixture) { testShimKilled(f, true) },
		"Processes":                      testProcesses,
		"Listening":                      testListening,
		"Exec":                           testExec,
		"ExecAttached":                   func(f *fixture) { testAttached(f, false) },
		"StartAttached":                  func(f *fixture) { testAttached(f, true) },
	} {
		if !cfg.Remote || !slices.Contains(localCases, name) {
			t.Run(name, func(t *testing.T) { test(newFixture(t, cfg)) })
		}
	}
}

// localCases do not apply with [Config.Remote].
var localCases = []string{"TerminateReachesWrappedProcess", "ShimKilled", "ShimKilledWhileHostIsDown", "Processes"}

const (
	// idle waits in a way that lets the shell run its traps at once.
	idle = `sh -c "echo ready; exec sleep 700" & wait`
	// withDaemon starts a process that has lost its parent, Unix session and environment.
	withDaemon = `(setsid env -i sh -c 'echo ready; sleep 700' &); sleep 700`
)

func testOutputAndExitCode(f *fixture) {
	f.spec.Env["WORD"] = "three"
	f.must(f.start("sh", "-c", `echo one; echo two >/dev/stderr; printf $(WORD) >/dev/stdout; exit 7`))
	f.wantExit(driver.Exit{Code: 7})
	got, want := f.lines(), []string{"one", "two", "three"}
	if f.cfg.Remote { // standard error has its own pipe
		slices.Sort(got)
		slices.Sort(want)
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("log = %q, want %q", got, want)
	}
}

func testProcesses(f *fixture) {
	// The time of the loops remains visible only through the shell that waited for them.
	f.run(`(setsid env -i sleep 700 &); while read -r stat </proc/self/stat; set -- $stat; [ ${16} -lt 3 ]; do
		(i=0; while [ $((i += 1)) -lt 5000 ]; do :; done); done; echo ready; exec sleep 700`)
	f.detach()
	f.adopt()
	pids, cpuTime := f.Processes()
	if len(pids) != 2 || cpuTime < 30*time.Millisecond {
		f.t.Errorf("Processes = %v, %v; want the main process and the orphan, and at least 30ms", pids, cpuTime)
	}
	f.await("resident memory, of which a process has none during exec", func() bool {
		return process.ResidentBytes([]int{f.PID()}) > 0 && process.ResidentBytes(pids) > 0
	})
	f.must(f.Kill())
	f.wait()
	if pids, _ := f.Processes(); len(pids) > 0 {
		f.t.Errorf("Processes = %v after the exit, want none", pids)
	}
}

func testMissingCommand(f *fixture) {
	if err := f.start("no-such-command"); f.cfg.Remote {
		f.must(err)
		if exit := f.wait(); exit.Code == 0 || !strings.Contains(exit.Detail, "no-such-command") {
			f.t.Errorf("exit = %#v, want a failure that names the command", exit)
		}
	} else if !errors.Is(err, errcode.Invalid) {
		f.t.Errorf("Start = %v, want Invalid", err)
	}
}

func testSecretsAndMounts(f *fixture) {
	secret, file := rand.Text(), filepath.Join(f.t.TempDir(), "file")
	f.must(os.WriteFile(file, []byte("ready\n"), 0o644))
	f.spec.Env["SECRET"], f.spec.Mounts = secret, []driver.Mount{{Source: file, Target: file}}
	f.run(`test -n "$SECRET" && cat ` + file + `; sleep 700`)
	f.must(filepath.WalkDir(f.spec.StateDir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			if b, _ := os.ReadFile(path); bytes.Contains(b, []byte(secret)) {
				return fmt.Errorf("%s contains the secret", path)
			}
		}
		return nil
	}))
}

func testTerminateReachesWrappedProcess(f *fixture) {
	script := `sh -c 'trap "sleep 0.1; echo finished; exit" TERM; ` + idle + `'; true`
	f.run(script)
	f.must(cmp.Or(f.Terminate(), f.Terminate()))
	if exit := f.wait(); exit.GraceExpired || !slices.Contains(f.lines(), "finished") {
		f.t.Errorf("exit = %v, log = %q; want a clean shutdown", exit, f.lines())
	}
}

func testGracePeriodExpires(f *fixture) {
	if f.spec.Template.GracePeriod = 50 * time.Millisecond; f.cfg.Remote {
		f.spec.Template.GracePeriod = 2 * time.Second // a kubelet's minimum
	}
	f.run(`trap "" TERM; ` + idle)
	f.signalShim(syscall.SIGSTOP) // must not extend the grace period
	f.must(f.Terminate())
	f.wantExit(driver.Exit{Signal: syscall.SIGKILL, GraceExpired: true})
}

func testKillLeavesNoProcess(f *fixture) {
	f.run(withDaemon)
	_, pids := f.processes()
	f.must(f.Kill())
	f.wantExit(driver.Exit{Signal: syscall.SIGKILL})
	f.wantGone(pids)
}

func testAdoptRunning(f *fixture) {
	f.run(`trap "exit 7" TERM; ` + idle)
	pid := f.PID()
	shimPID, _ := f.processes()
	f.detach()
	f.signalShim(syscall.SIGTERM) // as by pkill
	if f.adopt(); f.PID() != pid {
		f.t.Fatalf("adopted PID = %d, want %d", f.PID(), pid)
	}
	f.must(f.Terminate())
	f.wantExit(driver.Exit{Code: 7})
	if slices.Contains(shim.Children(os.Getpid()), shimPID) {
		f.t.Error("the shim was not reaped")
	}
}

func testAdoptExited(f *fixture) {
	f.run(`trap "echo failing; exit 7" USR1; ` + idle)
	shimPID, _ := f.processes()
	f.detach()
	f.signalMain(syscall.SIGUSR1)
	f.await("the shim to exit", func() bool { return !running(shimPID) })
	if f.adopt(); f.PID() != 0 {
		f.t.Errorf("adopted PID = %d, want 0", f.PID())
	}
	f.wantExit(driver.Exit{Code: 7})
	f.awaitLine("failing")
}

func testShimKilled(f *fixture, hostDown bool) {
	f.run(withDaemon)
	shimPID, pids := f.processes()
	if hostDown {
		f.detach()
	}
	f.must(syscall.Kill(shimPID, syscall.SIGKILL))
	if hostDown {
		f.adopt()
	}
	f.wantExit(driver.Exit{Unknown: true})
	f.wantGone(pids)
}

func testListening(f *fixture) {
	f.spec.Addr = netip.MustParseAddrPort(porttest.Free(f.t))
	f.spec.Env["PORT"] = strconv.Itoa(int(f.spec.Addr.Port()))
	f.must(f.start(append([]string{"sh", "-c", `trap '"$@"' USR1; ` + idle, "sh"}, f.cfg.Server...)...))
	f.awaitLine("ready")
	if s := f.CheckListening(true); s.Listening || s.Detail == "" {
		f.t.Errorf("before the server starts, CheckListening = %+v", s)
	}
	f.signalMain(syscall.SIGUSR1)
	f.await("the server to listen", func() bool { return f.CheckListening(false).Listening })
	if f.cfg.Remote { // it has an IP address of its own, to which CheckListening has connected
		return
	}
	conn, err := net.Dial("tcp", f.spec.Addr.String())
	f.must(err)
	f.must(conn.Close())
}

func testExec(f *fixture) {
	f.spec.Env["WORD"] = "hello"
	f.run(idle)
	f.detach()
	f.adopt()
	got, err := f.Exec(f.t.Context(), driver.Command{Args: []string{"sh", "-c", "echo $WORD; exit 3"}})
	if err != nil || got.Code != 3 || string(got.Output) != "hello\n" {
		f.t.Errorf("Exec = %d, %q, %v; want 3 and hello", got.Code, got.Output, err)
	}
	count := func() int {
		_, pids := f.processes()
		return len(slices.DeleteFunc(pids, func(pid int) bool { return !running(pid) }))
	}
	before := count()
	ctx, cancel := context.WithTimeout(f.t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := f.Exec(ctx, driver.Command{Args: []string{"sleep", "700"}}); !errors.Is(err, context.DeadlineExceeded) {
		f.t.Errorf("Exec of a slow command = %v, want DeadlineExceeded", err)
	}
	f.await("the command to be killed", func() bool { return count() <= before })
}
