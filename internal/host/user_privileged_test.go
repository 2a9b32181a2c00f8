//go:build privileged

package host_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

// script is an HTTP server that reports which paths it can read. It uses the system Python, which any
// user can run.
const script = `
import http.server, os, sys
class H(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        out = ["uid=%d gid=%d groups=%s" % (os.getuid(), os.getgid(), sorted(os.getgroups())), "cwd=" + os.getcwd(), "home=" + os.environ["HOME"]]
        for p in sys.argv[2:]:
            try:
                os.listdir(p) if os.path.isdir(p) else open(p).close()
                out.append("reads " + p)
            except OSError:
                out.append("cannot read " + p)
        for d in (os.getcwd(), os.environ["TMPDIR"]):
            open(d + "/mine", "w").close()
        self.send_response(200); self.end_headers(); self.wfile.write("\n".join(out).encode())
http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), H).serve_forever()
`

func TestUser_CannotReadStateDirectory(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Fatal("this test starts a process as another user: run it as root")
	}
	defer syscall.Umask(syscall.Umask(0o077)) // must not lock the user out of its own directories
	data := hosttest.InstanceDir(t)           // the instance has its own /tmp
	dir := filepath.Join(data, "host")
	users := hosttest.InstanceDir(t)
	sock := filepath.Join(data, "api.sock")
	l, err := net.Listen("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	if err := os.Chmod(sock, 0o600); err != nil {
		t.Fatal(err)
	}
	r := startHostIn(t, dir, func(c *host.Config) { c.InstanceDir = users; c.Path = "/usr/bin:/bin" })
	r.assign(t, workload.Template{
		User:    "nobody",
		Command: []string{"/usr/bin/python3", "-c", script, "$(PORT)", dir, filepath.Join(dir, "slots"), filepath.Join(dir, "marker.json"), sock},
	})
	inst := r.awaitLive(t)
	got := get(t, inst.GetAddress(), "/")
	for _, want := range []string{"uid=65534", "cwd=" + users, "home=/nonexistent"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %s", want, got)
		}
	}
	if strings.Contains(got, "\nreads ") || strings.Count(got, "cannot read") != 4 {
		t.Errorf("the instance can read the host's files: %s", got)
	}
	if strings.Contains(got, "groups=[0") {
		t.Errorf("the instance inherited root's groups: %s", got)
	}
	r.shutdown(t)
	if left, err := os.ReadDir(users); err != nil || len(left) > 0 {
		t.Errorf("after shutdown, the instance directory has %v, %v", left, err)
	}
}

func TestInstanceDir_UnsuitableAncestorIsRefused(t *testing.T) {
	t.Parallel()
	for name, create := range map[string]func(string) error{
		"sticky":         func(dir string) error { return fsutil.MkdirExact(dir, 0o777|os.ModeSticky) },
		"group-writable": func(dir string) error { return fsutil.MkdirExact(dir, 0o775) },
		"closed":         func(dir string) error { return os.Mkdir(dir, 0o700) },
		"link":           func(dir string) error { return os.Symlink("/tmp", dir) },
		"another owner":  func(dir string) error { return errors.Join(fsutil.MkdirExact(dir, 0o755), os.Chown(dir, 1, 1)) },
	} {
		ancestor := filepath.Join(hosttest.InstanceDir(t), name)
		if err := create(ancestor); err != nil {
			t.Fatal(err)
		}
		cfg := config(filepath.Join(t.TempDir(), "host"))
		cfg.InstanceDir, cfg.UIDFirst, cfg.UIDLast = filepath.Join(ancestor, "instances"), 5000, 50000
		if _, err := host.New(cfg); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: New = %v, want Invalid", name, err)
		}
	}
}

func TestUser_ErrorsDoNotRevealPrivatePaths(t *testing.T) {
	t.Parallel()
	private := filepath.Join(hosttest.InstanceDir(t), "private")
	if err := errors.Join(os.Mkdir(private, 0o750), os.Mkdir(private+"/there", 0o755), os.Symlink("/bin/true", private+"/there/run")); err != nil {
		t.Fatal(err)
	}
	d := &process.Driver{Path: "/usr/bin:/bin", Isolated: true}
	for name, template := range map[string]func(dir string) workload.Template{
		"directory": func(dir string) workload.Template { return workload.Template{Command: []string{"true"}, Dir: dir} },
		"command":   func(dir string) workload.Template { return workload.Template{Command: []string{dir + "/run"}} },
		"PATH": func(dir string) workload.Template {
			return workload.Template{Command: []string{"run"}, Env: map[string]string{"PATH": dir}}
		},
	} {
		outcome := func(dir string) string {
			spec := driver.Spec{Ref: driver.Ref{Template: template(dir), Dir: hosttest.InstanceDir(t)}, Env: template(dir).Env}
			spec.User = &driver.User{Credential: &syscall.Credential{Uid: 5000, Gid: 5000}}
			_, err := d.Start(t.Context(), spec)
			return strings.ReplaceAll(fmt.Sprint(d.Prepare(t.Context(), spec.Template), err), dir, "DIR")
		}
		if there, missing := outcome(private+"/there"), outcome(private+"/missing"); there != missing {
			t.Errorf("%s: %q, but %q if it is missing", name, there, missing)
		}
	}
}
