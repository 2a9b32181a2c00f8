package process_test

import (
	"context"
	"crypto/rand"
	"os"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/driver/drivertest"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/reaper"
)

func TestMain(m *testing.M) {
	runNetworkProgram()
	hosttest.Main()
	reaper.Start()
	m.Run()
}

func TestDriver(t *testing.T) {
	drivertest.Run(t, drivertest.Config{
		Driver: &process.Driver{Path: os.Getenv("PATH")},
		Server: hosttest.TemplateOf(hosttest.Serves).Command,
	})
}

// becomeReady begins the script of a helper.
const becomeReady = "printf " + shim.HelperReady + " >&3; exec 3>&-; "

func TestLaunch_Steps(t *testing.T) {
	sh := func(script string) shim.Command {
		return shim.Command{Path: "/bin/sh", Args: []string{"sh", "-c", script}}
	}
	dir := t.TempDir()
	limited := sh(`test "$(cat ` + dir + `/cgroup.procs)" = $$ && exit 5`)
	limited.Cgroups = []string{dir}
	reader := sh("exit $(cat <&4)")
	reader.Input = []byte("6")
	sleeper := shim.Step{Command: sh("exec sleep 700")}
	for name, c := range map[string]struct {
		steps []shim.Step
		want  string // the exit status; empty if the launch fails
	}{
		"joins cgroups first": {[]shim.Step{{Command: limited}}, "exit status 5"},
		"reads input":         {[]shim.Step{{Command: reader}}, "exit status 6"},
		"follows a PID file": {[]shim.Step{
			{Command: sh("sleep 700 & echo $! >" + dir + "/pid"), PIDFile: dir + "/pid"},
			{Command: sh(becomeReady + "exec sleep 700"), Role: shim.Helper},
			{Command: sh("kill " + shim.MainPID), Role: shim.Setup},
		}, "signal: terminated"},
		"helper exits":          {[]shim.Step{sleeper, {Command: sh(becomeReady), Role: shim.Helper}}, "signal: killed"},
		"helper is never ready": {[]shim.Step{sleeper, {Command: sh("true"), Role: shim.Helper}}, ""},
		"setup fails":           {[]shim.Step{sleeper, {Command: sh("false"), Role: shim.Setup}}, ""},
		"log is unwritable":     {[]shim.Step{{Command: sh("seq 100000")}}, "exit status 0"},
	} {
		t.Run(name, func(t *testing.T) {
			spec := driver.Spec{Ref: driver.Ref{ID: rand.Text(), StateDir: t.TempDir(), LogPath: dir}}
			inst, err := process.Launch(t.Context(), spec, nil, c.steps...)
			if (err != nil) != (c.want == "") {
				t.Fatalf("Launch: %v; want exit %q", err, c.want)
			}
			if err != nil {
				return
			}
			if exit, err := inst.Wait(t.Context()); err != nil || exit.String() != c.want {
				t.Errorf("Wait = %v, %v; want %s", exit, err, c.want)
			}
		})
	}
}

// A process that is exiting has neither an environment nor an output pipe, but may still hold locks and
// ports. These steps look the same for longer, and ignore the death of their shim.
func TestWait_KillsUnmarkedProcessesAfterAdoption(t *testing.T) {
	unmarked := func(script string) shim.Command {
		return shim.Command{Path: "/bin/sh", Args: []string{
			"sh", "-c", `exec setpriv --pdeathsig clear sh -c '` + script + `exec sleep 700' >/dev/null 2>&1`,
		}}
	}
	started := t.TempDir() + "/started"
	spec := driver.Spec{Ref: driver.Ref{ID: rand.Text(), StateDir: t.TempDir(), LogPath: t.TempDir() + "/log"}}
	inst, err := process.Launch(t.Context(), spec, nil,
		shim.Step{Command: unmarked("touch " + started + "; ")},
		shim.Step{Command: unmarked("until [ -e " + started + " ]; do sleep 0.01; done; " + becomeReady), Role: shim.Helper})
	if err != nil {
		t.Fatal(err)
	}
	main, err := process.Stat(inst.PID())
	if err != nil {
		t.Fatal(err)
	}
	steps := shim.Children(main.Parent)
	if len(steps) != 2 {
		t.Fatalf("the shim's children are %v, want two", steps)
	}
	hostExited, cancel := context.WithCancel(t.Context())
	cancel()
	_, _ = inst.Wait(hostExited)
	if err := syscall.Kill(main.Parent, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if _, err := syscall.Wait4(main.Parent, nil, 0, nil); err != nil {
		t.Fatal(err)
	}

	if inst, err = process.Attach(spec.Ref); err != nil {
		t.Fatal(err)
	}
	if exit, err := inst.Wait(t.Context()); err != nil || exit != (driver.Exit{Unknown: true}) {
		t.Errorf("Wait = %#v, %v; want an unknown exit", exit, err)
	}
	for _, pid := range steps {
		if p, err := process.Stat(pid); err == nil && !p.Exited() {
			t.Errorf("%s (pid %d) survived", p.Name, pid)
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}
