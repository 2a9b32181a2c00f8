//go:build integration && privileged

package container

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// untilStopped is a script that logs when it is ready and when it stops.
const untilStopped = `trap 'sleep 0.1; echo stopped; exit 0' TERM; echo ready; sleep 700 & wait`

func sidecar(name, script string) workload.Sidecar {
	return workload.Sidecar{Name: name, Command: []string{"sh", "-c", script}}
}

func initContainer(name, script string) workload.Sidecar {
	s := sidecar(name, script)
	s.Init = true
	return s
}

// with adds sidecars that have the main container's image and directories.
func (c *testContainer) with(sidecars ...workload.Sidecar) *testContainer {
	c.spec.Sidecars = map[string]driver.Sidecar{}
	for _, s := range sidecars {
		s.Container = c.spec.Template.Container
		c.spec.Template.Sidecars = append(c.spec.Template.Sidecars, s)
		c.spec.Sidecars[s.Name] = driver.Sidecar{Env: map[string]string{"NAME": s.Name}}
	}
	return c
}

func (c *testContainer) startContainers(names ...string) *testContainer {
	c.t.Helper()
	for _, name := range names {
		if err := c.Instance.(driver.Group).StartContainer(c.t.Context(), name); err != nil {
			c.t.Fatalf("cannot start %q: %v; log: %s", name, err, c.log())
		}
	}
	return c
}

func (c *testContainer) awaitLog(lines ...string) {
	c.t.Helper()
	for _, line := range lines {
		c.await(func() bool { return slices.Contains(strings.Split(c.log(), "\n"), line) })
	}
}

// restartHost stops supervising the instance, and adopts it.
func (c *testContainer) restartHost() {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.t.Context())
	cancel()
	_, _ = c.Wait(ctx)
	var err error
	c.Instance, err = c.d.Adopt(c.spec.Ref)
	must(c.t, err)
}

func TestDriver_Sidecars(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	tmpl.Container.EmptyDirs, tmpl.Container.EmptyDirNames = []string{"/shared", "/own"}, map[string]string{"/shared": "work"}

	t.Run("ShareNetworkAndDirectories", func(t *testing.T) {
		setup := initContainer("setup", `mkdir /shared/bin && cp /bin/busybox /shared/bin/httpd && echo page >/shared/page && touch /own/f && printf done`)
		files := sidecar("files", `echo up >/dev/stdout && exec httpd -f -p 127.0.0.1:9000 -h /shared`)
		setup.User, files.User, files.Startup = "101", "102:102", fleet.Probe{Type: fleet.ProbeTCP}
		c := newContainer(t, d, tmpl, "/shared/bin/httpd", "-f", "-p", "$(PORT)").with(setup, files)
		main := &c.spec.Template.Container
		main.EmptyDirs, main.ReadOnlyDirs, main.ShmBytes = []string{"/own"}, []string{"/shared"}, 5<<20
		c.start().startContainers("setup")
		c.restartHost()
		group := c.Instance.(driver.Group)
		if _, err := group.Dial(t.Context(), "tcp", ":9000"); err == nil || !group.WasStarted("setup") || group.WasStarted("files") {
			t.Errorf("after the init container, Dial = %v, or the wrong containers have started", err)
		}
		c.startContainers("setup", "files").await(func() bool {
			conn, err := group.Dial(t.Context(), "tcp", ":9000")
			return err == nil && conn.Close() == nil
		})
		if state := c.CheckListening(true); state.Listening || strings.Contains(state.Detail, "9000") {
			t.Errorf("the sidecar's socket counts as the main container's: %+v", state)
		}
		c.startContainers("").await(c.listening)
		c.check("wget -O- 127.0.0.1:9000/page | grep page", "! touch /shared/f", "test ! -e /own/f", `test -z "$NAME"`,
			"grep /dev/shm /proc/mounts | grep size=5120k")
		script := fmt.Sprintf(`test "$NAME$PORT" = files && touch /shared/f && wget -O- 127.0.0.1:%d/etc/passwd`, c.spec.Addr.Port())
		if res, err := c.Exec(t.Context(), driver.Command{Container: "files", Args: []string{"sh", "-c", script}}); err != nil || res.Code != 0 {
			t.Errorf("Exec in the sidecar = %d, %v: %s", res.Code, err, res.Output)
		}
		c.awaitLog("[setup] done", "[files] up")
		must(t, c.Terminate()) // neither has a signal handler
		c.wantExit(0, syscall.SIGTERM)
	})

	t.Run("StopInReverseOrder", func(t *testing.T) {
		c := newContainer(t, d, tmpl, "sh", "-c", untilStopped).with(sidecar("a", untilStopped), sidecar("b", untilStopped))
		c.start().startContainers("a", "b", "").awaitLog("[a] ready", "[b] ready", "ready")
		must(t, c.Terminate())
		if c.wantExit(0, 0); !strings.HasSuffix(c.log(), "\nstopped\n[b] stopped\n[a] stopped") {
			t.Errorf("log: %s", c.log())
		}
	})

	const afterSidecar = "until test -e /shared/ready; do sleep 0.01; done; sleep 0.2; "
	for name, tc := range map[string]struct {
		kind    workload.WorkloadKind
		main    string
		sidecar workload.Sidecar
		want    driver.Exit // without Detail
	}{
		"InitContainerFails":     {"", "echo must-not-run", initContainer("s", "exit 3"), driver.Exit{Code: 3, Container: "s"}},
		"SidecarExits":           {"", untilStopped, sidecar("s", "true"), driver.Exit{Code: 1, Container: "s"}},
		"TaskSidecarFails":       {workload.JobWorkload, untilStopped, sidecar("s", "exit 4"), driver.Exit{Code: 4, Container: "s"}},
		"TaskSidecarFinishes":    {workload.JobWorkload, afterSidecar, sidecar("s", "touch /shared/ready"), driver.Exit{}},
		"SidecarOutlastsTheTask": {workload.JobWorkload, afterSidecar + "exit 5", sidecar("s", "trap '' TERM; touch /shared/ready; sleep 700"), driver.Exit{Code: 5}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newContainer(t, d, tmpl, "sh", "-c", tc.main).with(tc.sidecar)
			c.spec.Template.Kind, c.spec.Template.GracePeriod = tc.kind, time.Second
			if group := c.start().Instance.(driver.Group); group.StartContainer(t.Context(), "s") == nil {
				_ = group.StartContainer(t.Context(), "") // the instance may have ended
			}
			exit, err := c.Wait(t.Context())
			if exit.Detail = ""; err != nil || exit != tc.want || strings.Contains(c.log(), "must-not-run") {
				t.Errorf("exit = %#v, %v; want %#v; log: %s", exit, err, tc.want, c.log())
			}
		})
	}

	t.Run("StoppedDuringInit", func(t *testing.T) {
		c := newContainer(t, d, tmpl, "echo", "must-not-run").with(initContainer("s", untilStopped)).start()
		group, finished := c.Instance.(driver.Group), make(chan error)
		go func() {
			finished <- errors.Join(group.StartContainer(t.Context(), "s"), group.StartContainer(t.Context(), ""))
		}()
		c.awaitLog("[s] ready")
		must(t, c.Terminate())
		if c.wantExit(0, syscall.SIGTERM); <-finished == nil || c.log() != "[s] ready\n[s] stopped" {
			t.Errorf("log: %s", c.log())
		}
	})

	t.Run("MissingCommand", func(t *testing.T) {
		c := newContainer(t, d, tmpl, "sh").with(workload.Sidecar{Name: "s", Command: []string{"missing"}})
		if _, err := d.Start(t.Context(), c.spec); !errors.Is(err, errcode.Invalid) || !strings.Contains(err.Error(), "container s:") {
			t.Errorf("Start = %v, want Invalid and the container's name", err)
		}
	})

	t.Run("KilledShim", func(t *testing.T) {
		c := newContainer(t, d, tmpl, "sleep", "700").with(sidecar("a", "sleep 700"), sidecar("created", "sleep 700"))
		main, err := process.Stat(c.start().startContainers("a").PID())
		must(t, err)
		children := map[int]bool{}
		for _, pid := range shim.Children(main.Parent) {
			children[pid] = true
		}
		must(t, syscall.Kill(main.Parent, syscall.SIGKILL))
		c.restartHost()
		_, err = c.Wait(t.Context())
		must(t, errors.Join(err, d.Cleanup(c.spec.Ref)))
		maps.DeleteFunc(children, func(pid int, _ bool) bool {
			p, err := process.Stat(pid)
			return err != nil || p.Exited()
		})
		if _, err := os.Stat(bundlePath(c.spec.StateDir)); err == nil || len(children) > 0 {
			t.Errorf("the bundle or the processes %v remain", children)
		}
	})
}
