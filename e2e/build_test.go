//go:build slow && privileged

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestBuild_WithBuildah(t *testing.T) {
	w, app, tools := newFixture(t), t.TempDir(), t.TempDir()
	write := func(path, content string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(content), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	path, _ := exec.LookPath("busybox")
	busybox, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	write(app+"/busybox", string(busybox))
	write(app+"/Dockerfile", "FROM scratch\nCOPY busybox /\nCOPY index.html /www/\nEXPOSE 80\n"+
		`CMD ["/busybox", "httpd", "-f", "-h", "/www"]`+"\n")
	t.Setenv("XDG_CACHE_HOME", tools)
	t.Setenv("FAIRLEAD_BUILDER", "buildah --storage-driver vfs --root "+filepath.Join(tools, "root")+" --runroot "+filepath.Join(tools, "run"))
	up := w.up("--min-ready", "200ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	serves := func(want string) {
		t.Helper()
		eventually(t, "web to serve "+want, func() bool {
			_, body, _, _ := w.tryGet("web", "/")
			return body == want
		})
	}
	for _, step := range []struct {
		page, output string
		generation   int
	}{{"first", "for the image", 1}, {"first", "Uploaded nothing", 1}, {"second", "Uploaded 2 KiB", 2}} {
		write(app+"/index.html", step.page)
		out := w.must("deploy", "web", "--build", app).all()
		if !strings.Contains(out, step.output) || strings.Contains(out, "Saving") || w.status("web").Generation != step.generation {
			t.Errorf("want generation %d and %q, without a full export:\n%s", step.generation, step.output, out)
		}
		serves(step.page)
	}
	w.must("job", "deploy", "check", "--build", app, "--wait", "--", "/busybox", "grep", "second", "/www/index.html")
	write(app+"/Dockerfile", "FROM scratch\nCOPY absent /\n")
	if r := w.run("deploy", "web", "--build", app); r.code == 0 {
		t.Errorf("a failed build was deployed:\n%s", r.all())
	}
	w.must("rollback", "web")
	serves("first")
}
