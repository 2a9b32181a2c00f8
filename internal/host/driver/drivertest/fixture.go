package drivertest

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// patience bounds waits that end quickly unless the test fails.
const patience = time.Minute

// fixture is one instance under test.
type fixture struct {
	driver.Instance
	t    *testing.T
	cfg  Config
	spec driver.Spec
}

func newFixture(t *testing.T, cfg Config) *fixture {
	id := rand.Text()
	f := &fixture{t: t, cfg: cfg, spec: driver.Spec{
		Ref: driver.Ref{
			ID: id, Template: cfg.Template, Addr: netip.MustParseAddrPort("127.0.0.1:0"),
			Dir: t.TempDir(), StateDir: t.TempDir(), LogPath: filepath.Join(t.TempDir(), "log"), LogLimits: shim.LogLimits{FileBytes: 1 << 20},
		},
		Env:        map[string]string{driver.EnvInstance: id},
		UserNumber: workload.UserNumber{Holder: "test"},
	}}
	f.spec.Template.GracePeriod = time.Hour
	t.Cleanup(func() {
		f.adopt()
		f.must(f.Kill())
		f.wait()
		f.must(cmp.Or(cfg.Driver.Cleanup(f.spec.Ref), cfg.Driver.Cleanup(f.spec.Ref)))
	})
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatalf("%v; log: %q", err, f.lines())
	}
}

func (f *fixture) start(command ...string) (err error) {
	f.spec.Template.Command = command
	f.Instance, err = f.cfg.Driver.Start(f.t.Context(), f.spec)
	return err
}

// run starts a shell script, and waits until it prints "ready".
func (f *fixture) run(script string) {
	f.t.Helper()
	f.must(f.start("sh", "-c", script))
	f.awaitLine("ready")
}

// detach stops supervising the instance, as a host does when it exits.
func (f *fixture) detach() {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	cancel()
	if exit, err := f.Wait(ctx); err == nil {
		f.t.Fatalf("canceled Wait = %v, want an error", exit)
	}
}

func (f *fixture) adopt() {
	f.t.Helper()
	inst, err := f.cfg.Driver.Adopt(f.spec.Ref)
	f.must(err)
	f.Instance = inst
}

func (f *fixture) wait() driver.Exit {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	exit, err := f.Wait(ctx)
	f.must(err)
	return exit
}

func (f *fixture) wantExit(want driver.Exit) {
	f.t.Helper()
	if got := f.wait(); got != want {
		f.t.Errorf("exit = %#v, want %#v; log: %q", got, want, f.lines())
	}
}

func (f *fixture) lines() []string { return (&logs.File{Path: f.spec.LogPath}).LastLines(100) }

func (f *fixture) awaitLine(line string) {
	f.t.Helper()
	f.await("the line "+line, func() bool { return slices.Contains(f.lines(), line) })
}

func (f *fixture) await(what string, ok func() bool) {
	f.t.Helper()
	for deadline := time.Now().Add(patience); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("timed out waiting for %s; log: %q", what, f.lines())
		}
	}
}

// processes returns the IDs of the instance's shim and of all its descendants.
func (f *fixture) processes() (shimPID int, descendants []int) {
	f.t.Helper()
	if f.cfg.Remote {
		return 0, nil
	}
	main, err := process.Stat(f.PID())
	f.must(err)
	descendants = shim.Children(main.Parent)
	for i := 0; i < len(descendants); i++ {
		descendants = append(descendants, shim.Children(descendants[i])...)
	}
	return main.Parent, descendants
}

func (f *fixture) signalShim(sig syscall.Signal) {
	f.t.Helper()
	if pid, _ := f.processes(); !f.cfg.Remote {
		f.must(syscall.Kill(pid, sig))
	}
}

func (f *fixture) signalMain(sig syscall.Signal) {
	f.t.Helper()
	if !f.cfg.Remote {
		f.must(syscall.Kill(f.PID(), sig))
		return
	}
	_, err := f.Exec(f.t.Context(), driver.Command{Args: []string{"sh", "-c", fmt.Sprintf("kill -%d 1", sig)}})
	f.must(err)
}

func (f *fixture) wantGone(pids []int) {
	f.t.Helper()
	for _, pid := range pids {
		if p, err := process.Stat(pid); err == nil && !p.Exited() {
			f.t.Errorf("%s (pid %d) survived in state %c", p.Name, pid, p.State)
		}
	}
}

func running(pid int) bool {
	p, err := process.Stat(pid)
	return err == nil && !p.Exited()
}
