//go:build integration

package container

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/container/imagecache"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/driver/drivertest"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newDriver returns a driver that has cached img, and a template for it. The registry is then gone.
func newDriver(t *testing.T, img imagetest.Manifest) (*Driver, workload.Template) {
	dir, registry := t.TempDir(), imagetest.StartRegistry(t)
	defer registry.Stop()
	t.Cleanup(func() { must(t, userns.RemoveAll(dir)) })
	d := &Driver{IDs: userns.Detect(), BlockDir: dir + "/users", MachineDir: t.TempDir(), Images: imagecache.Open(t.Context(), imagecache.Config{
		Dir: dir, IDs: userns.Detect(), InUse: func() map[string]bool { return nil }, Log: slog.New(slog.DiscardHandler),
	})}
	tmpl := workload.Template{Container: registry.Push(t, "app:1", img), GracePeriod: time.Minute}
	must(t, d.Prepare(t.Context(), tmpl))
	return d, tmpl
}

// testContainer is an instance that is removed at the end of the test.
type testContainer struct {
	driver.Instance
	t    *testing.T
	d    *Driver
	spec driver.Spec
}

func newContainer(t *testing.T, d *Driver, tmpl workload.Template, command ...string) *testContainer {
	return newContainerIn(t, t.TempDir(), d, tmpl, command...)
}

func newContainerIn(t *testing.T, stateDir string, d *Driver, tmpl workload.Template, command ...string) *testContainer {
	tmpl.Command = command
	ref := driver.Ref{ID: rand.Text(), Template: tmpl, Addr: netip.MustParseAddrPort(porttest.Free(t)), StateDir: stateDir}
	ref.LogPath, ref.LogLimits.FileBytes = filepath.Join(stateDir, "log"), 1<<20
	t.Cleanup(func() {
		inst, err := d.Adopt(ref)
		must(t, err)
		must(t, inst.Kill())
		_, err = inst.Wait(context.Background())
		must(t, cmp.Or(err, d.Cleanup(ref)))
	})
	return &testContainer{t: t, d: d, spec: driver.Spec{
		Ref: ref, UserNumber: workload.UserNumber{Holder: "test"},
		Env: map[string]string{driver.EnvInstance: ref.ID, "PORT": strconv.Itoa(int(ref.Addr.Port()))},
	}}
}

func (c *testContainer) start() *testContainer {
	c.t.Helper()
	var err error
	if c.Instance, err = c.d.Start(c.t.Context(), c.spec); err != nil {
		c.t.Fatalf("%v; log: %s", err, c.log())
	}
	return c
}

func (c *testContainer) log() string {
	return strings.Join((&logs.File{Path: c.spec.LogPath}).LastLines(100), "\n")
}

func (c *testContainer) await(ok func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out; log: %s", c.log())
		}
	}
}

func (c *testContainer) listening() bool { return c.CheckListening(false).Listening }

// check runs shell commands in the container, each of which must succeed.
func (c *testContainer) check(commands ...string) {
	c.t.Helper()
	script := `for c; do eval "$c" || { echo "failed: $c"; exit 1; }; done`
	res, err := c.Exec(c.t.Context(), driver.Command{Args: append([]string{"sh", "-c", script, "sh"}, commands...)})
	if err != nil || res.Code != 0 {
		c.t.Errorf("Exec = %d, %v: %s", res.Code, err, res.Output)
	}
}

func (c *testContainer) wantExit(code int, sig syscall.Signal) {
	c.t.Helper()
	if exit, err := c.Wait(c.t.Context()); err != nil || exit.Code != code || exit.Signal != sig || exit.GraceExpired {
		c.t.Errorf("exit = %#v, %v; want code %d and signal %d; log: %s", exit, err, code, sig, c.log())
	}
}

var httpd = []string{"httpd", "-f", "-p", "$(PORT)"}

func TestDriver_Conformance(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	drivertest.Run(t, drivertest.Config{Driver: d, Template: tmpl, Server: httpd})
}

func TestDriver_Settings(t *testing.T) {
	config := imagetest.Config{
		Entrypoint: []string{"sh", "-c"}, Cmd: []string{`trap "exit 9" USR2; echo >/dev/stdout && httpd -f -p $PORT & wait`},
		User: "app", WorkingDir: "/home/app", Env: []string{"A=image", "B=image"}, StopSignal: "USR2",
	}
	file := imagetest.File
	d, tmpl := newDriver(t, imagetest.Image(t, config,
		append(imagetest.Busybox(t), file("deleted", ""), file("opaque/old", "")),
		imagetest.Layer{file("tmp/x", ""), file("home/app/x", "")}, // no entries for the parents
		imagetest.Layer{file(".wh.deleted", ""), file("opaque/new", ""), file("opaque/.wh..wh..opq", "")}))

	t.Run("FromImage", func(t *testing.T) {
		c, identity := newContainer(t, d, tmpl), t.TempDir()
		must(t, fsutil.WriteFile(identity+"/key", []byte("first")))
		c.spec.Env["B"], c.spec.Mounts = "template", []driver.Mount{{Source: identity, Target: "/run/id"}}
		c.start().await(c.listening)
		c.check(`test "$A $B $PWD" = "image template /home/app"`, "touch own", "grep first /run/id/key",
			"test -k /tmp", "grep $HOSTNAME /etc/hostname",
			"test ! -e /deleted", `test "$(ls -A /opaque)" = new`, "grep $HOSTNAME /etc/hosts",
			"grep -E 'CapEff:.0+$' /proc/1/status", "grep Seccomp:.2 /proc/1/status", "grep NoNewPrivs:.1 /proc/1/status")
		if !d.IDs.SingleID() {
			c.check(`test "$(id -u):$(id -g):$HOME" = 101:101:/home/app`, "! touch /file")
		}
		must(t, cmp.Or(fsutil.WriteFile(identity+"/key", []byte("second")), d.RefreshMount(t.Context(), c.spec.StateDir, identity)))
		c.check("grep second /run/id/key", "! touch /run/id/key")
		if mounts, _ := os.ReadFile("/proc/self/mounts"); strings.Contains(string(mounts), c.spec.StateDir) {
			t.Error("the container's mounts are visible on the host")
		}
		must(t, c.Terminate())
		c.wantExit(9, 0)
	})
	t.Run("FromTemplate", func(t *testing.T) {
		c := newContainer(t, d, tmpl, httpd...)
		c.spec.Template.User, c.spec.Template.Dir = "root:0", "/new"
		settings := &c.spec.Template.Container
		settings.ReadOnlyRoot, settings.EmptyDirs, settings.DropCapabilities = true, []string{"/opaque", "/dev/shm"}, []string{"chown"}
		c.start().await(c.listening)
		c.check("test $(id -u)$PWD = 0/new", "! touch /file", "touch /opaque/file /dev/shm/file", "test ! -e /opaque/new",
			"test ! -e /home/app/own", "test ! -e "+c.spec.StateDir, "grep -E 'CapBnd:.0+405fa' /proc/1/status")
		must(t, c.Terminate()) // httpd has no signal handler
		c.wantExit(0, syscall.SIGUSR2)
	})
	t.Run("RefusedUser", func(t *testing.T) {
		for _, user := range []string{"root", "missing"} {
			spec := newContainer(t, d, tmpl).spec
			spec.Template.User, spec.Template.Container.RunAsNonRoot = user, true
			if _, err := d.Start(t.Context(), spec); !errors.Is(err, errcode.Invalid) {
				t.Errorf("Start as %s = %v, want Invalid", user, err)
			}
		}
	})
}

func TestDriver_PassesItsOwnChecks(t *testing.T) {
	dir := t.TempDir()
	must(t, cmp.Or(userns.Detect().Check(t.Context()), CheckMounts(t.Context(), userns.Detect(), dir), os.Remove(dir)))
}

func TestDriver_HasOwnNamespaces(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	loopbackOnly := newContainer(t, d, tmpl, "httpd", "-f", "-p", "127.0.0.1:$(PORT)")
	portless := newContainer(t, d, tmpl, "sleep", "700")
	portless.spec.Addr = netip.AddrPortFrom(portless.spec.Addr.Addr(), 0)
	portless.spec.Network.Access.Loopback = true
	seen := map[string]bool{}
	for _, pid := range []int{os.Getpid(), loopbackOnly.start().PID(), portless.start().PID()} {
		for _, kind := range []string{"user", "net"} {
			id, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
			if must(t, err); seen[id] {
				t.Errorf("namespace %s is shared", id)
			}
			seen[id] = true
		}
	}
	loopbackOnly.await(loopbackOnly.listening)
	toHost := strings.NewReplacer("127.0.0.1", hostAlias)
	portless.check("wget -O- "+toHost.Replace(server.URL), "! wget -O- "+server.URL,
		"wget -O- "+strings.Replace(server.URL, "127.0.0.1", "$FAIRLEAD_HOST_LOOPBACK", 1),
		"wget -O- http://"+toHost.Replace(loopbackOnly.spec.Addr.String())+"/etc/passwd")
}

func TestDriver_StopSignal(t *testing.T) {
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t), imagetest.Layer{
		imagetest.File("app", `trap "sleep 0.1; exit 7" TERM; trap "exit 8" USR1; httpd -f -p $PORT & wait`),
	}))
	for name, tc := range map[string]struct {
		script string
		want   int
	}{
		"entrypoint with a handler": {`trap 'sleep 0.3; kill -USR1 $!; wait $!; exit $?' TERM; sh /app & wait`, 8},
		"nested shells":             {`sh -c 'sh /app; exit $?'; exit $?`, 7},
		"npm":                       {`echo -n npm start >/proc/1/comm; trap 'exit 1' TERM; sh /app & wait $!`, 7},
	} {
		t.Run(name, func(t *testing.T) {
			c := newContainer(t, d, tmpl, "sh", "-c", tc.script)
			c.start().await(c.listening)
			must(t, c.Terminate())
			c.wantExit(tc.want, 0)
		})
	}
}

func TestDriver_RejectsPipeAsAccountFile(t *testing.T) {
	pipe := imagetest.Entry{Header: tar.Header{Typeflag: tar.TypeFifo, Name: "etc/passwd"}}
	d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Layer{pipe, imagetest.File("app", "")}))
	if _, err := d.Start(t.Context(), newContainer(t, d, tmpl, "/app").spec); !errors.Is(err, errcode.Invalid) {
		t.Errorf("Start = %v, want Invalid", err)
	}
}

func TestDriver_RejectsLinksToRuntimeDirectories(t *testing.T) {
	for link, target := range map[string]string{"data": "/dev", "dev": "data", "etc/hosts": "../proc/sys/kernel/core_pattern"} {
		d, tmpl := newDriver(t, imagetest.Image(t, imagetest.Config{}, imagetest.Layer{imagetest.Symlink(link, target), imagetest.File("app", "")}))
		tmpl.Container.EmptyDirs = []string{"/data"}
		if _, err := d.Start(t.Context(), newContainer(t, d, tmpl, "/app").spec); !errors.Is(err, errcode.Invalid) {
			t.Errorf("with %s linked to %s, Start = %v, want Invalid", link, target, err)
		}
	}
}

func TestCleanup_IgnoresTornRuncState(t *testing.T) {
	for _, torn := range []string{"", "\x00\x00\x00", `{"id":"fairlead-`} {
		ref := driver.Ref{ID: rand.Text(), StateDir: t.TempDir()}
		dir := bundlePath(ref.StateDir, dirRunc, runtimeID(ref))
		must(t, cmp.Or(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/state.json", []byte(torn), 0o600)))
		must(t, cmp.Or(new(Driver).Cleanup(ref), os.Remove(ref.StateDir)))
	}
}
