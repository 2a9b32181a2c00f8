//go:build slow && privileged

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// stageApps copies Compose applications into a new directory, where they use stand-ins for the official
// images. It returns that directory, and the setting that selects a builder for them.
func stageApps(t *testing.T, apps ...string) (dir, builder string) {
	t.Helper()
	dir, registry := t.TempDir(), imagetest.StartRegistry(t)
	for _, app := range apps {
		if out, err := exec.Command("../scripts/stage-app.sh", app, dir, registry.Address).CombinedOutput(); err != nil {
			t.Fatalf("cannot stage %s: %v\n%s", app, err, out)
		}
	}
	return dir, filepath.Join(dir, "buildah")
}

func replaceInFile(t *testing.T, file, old, replacement string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil || !strings.Contains(string(text), old) {
		t.Fatalf("%s does not contain %q (error: %v)", file, old, err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(string(text), old, replacement, 1)), 0o644); err != nil {
		t.Fatal(err)
	}
}

// keepRequesting requests a page until the returned function is called, and fails the test for each error.
func (w *fixture) keepRequesting(service, path string) (stop func()) {
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			if code, body, _, err := w.tryGet(service, path); err != nil || code != http.StatusOK {
				w.t.Errorf("GET %s from %s: %d %.200q %v", path, service, code, body, err)
			}
			select {
			case <-done:
				return
			case <-time.After(250 * time.Millisecond):
			}
		}
	})
	stop = sync.OnceFunc(func() { close(done); wg.Wait() })
	w.t.Cleanup(stop)
	return stop
}

// Wagtail and a Node.js application each have a PostgreSQL named db, and share the hosts.
func TestApplication_WagtailBesideNode(t *testing.T) {
	dir, builder := stageApps(t, "testdata/wagtail", "../examples/shop")
	t.Setenv("FAIRLEAD_BUILDER", builder)
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	p := newCluster(t, clusterOptions{})
	p.commandTimeout = 5 * hangTimeout
	defer func() { // killing the hosts would leave their containers and cgroups behind
		p.run("delete", "--app", "cms")
		p.run("delete", "--app", "shop")
		for _, h := range p.hosts {
			h.signal(syscall.SIGTERM)
			_ = h.wait()
		}
	}()
	cms, settings := filepath.Join(dir, "wagtail"), filepath.Join(dir, "wagtail", "settings.py")
	p.must("apply", "-f", filepath.Join(dir, "shop", "compose.yaml"))
	p.must("apply", "-f", filepath.Join(cms, "compose.yaml"))

	requests := 0
	runs := func(release string) {
		t.Helper()
		want := fmt.Sprintf("web=%s worker=%[1]s", release)
		eventually(t, want, func() bool {
			requests++
			_, body, _, _ := p.tryGet("cms-web", fmt.Sprint("/releases/", requests))
			return body == want
		})
	}
	databases := func() (instances []string) {
		for _, service := range []string{"cms-db", "cms-redis", "shop-db"} {
			for _, inst := range p.status(service).Instances {
				instances = append(instances, inst.ID)
			}
		}
		return instances
	}
	runs("one")
	before := databases()
	for service, want := range map[string]string{"cms-web": "Wagtail", "shop-web": "rope"} {
		if _, body, _ := p.get(service, "/"); !strings.Contains(body, want) {
			t.Fatalf("%s serves %.300q, want %q", service, body, want)
		}
	}
	if code, _, _ := p.get("cms-db", "/"); code != http.StatusNotFound {
		t.Errorf("the gateway answers %d for a published database, want 404", code)
	}
	if out, _ := exec.Command("redis-cli", "-u", "redis://"+p.status("cms-redis").Instances[0].Address, "ping").CombinedOutput(); strings.Contains(string(out), "PONG") {
		t.Error("a private service answers a direct connection to its host's port")
	}
	if out := p.must("exec", "cms-db", "--", "df", "--output=size", "-m", "/dev/shm").stdout; !strings.Contains(out, "256") {
		t.Errorf("/dev/shm does not have 256 MiB:\n%s", out)
	}
	const query = "from wagtail.models import Page; raise SystemExit(40 + Page.objects.count())"
	if r := p.run("run", "cms-web", "--", "python", "manage.py", "shell", "-c", query); r.code != 42 {
		t.Errorf("run exited with %d, want 42:\n%s", r.code, r.all())
	}

	stop := p.keepRequesting("cms-web", "/")
	replaceInFile(t, settings, `"one"`, `"two"`)
	p.must("deploy", "cms-web", "--build", cms)
	runs("two")

	// The release command of this one fails, so neither the web server nor the worker may get it.
	replaceInFile(t, settings, `"two"`, `"three"`)
	replaceInFile(t, settings, `"HOST": "db"`, `"HOST": "db", "PORT": "none"`)
	if r := p.run("apply", "-f", filepath.Join(cms, "compose.yaml")); r.code != 1 {
		t.Fatalf("a failed migration exited with %d:\n%s", r.code, r.all())
	}
	runs("two")

	// Control is killed during the release of the fix.
	replaceInFile(t, settings, `, "PORT": "none"`, "")
	p.must("apply", "-f", filepath.Join(cms, "compose.yaml"), "--no-wait")
	p.control.kill()
	p.control.start()
	runs("three")
	p.must("apply", "-f", filepath.Join(cms, "compose.yaml"))

	p.must("rollback", "--app", "cms")
	runs("two")
	stop()
	if after := databases(); !slices.Equal(after, before) {
		t.Errorf("the releases restarted a database: instances %v became %v", before, after)
	}

	// The data outlives the application.
	p.must("exec", "shop-db", "--", "psql", "-U", "shop", "-c", "INSERT INTO products VALUES ('shackle')")
	p.must("delete", "--app", "shop")
	p.must("apply", "-f", filepath.Join(dir, "shop", "compose.yaml"))
	if _, body, _ := p.get("shop-web", "/"); !strings.Contains(body, "shackle") {
		t.Errorf("the recreated application serves %q", body)
	}
}
