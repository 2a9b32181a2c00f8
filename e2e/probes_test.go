//go:build slow

package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

const slowDjangoApp = `import os, time
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

settings.configure(ALLOWED_HOSTS=[os.environ["ALLOWED"]], ROOT_URLCONF=__name__, SECRET_KEY="test",
                   MIDDLEWARE=["django.middleware.common.CommonMiddleware"])
urlpatterns = [path("sleep/<int:ms>", lambda request, ms: HttpResponse(time.sleep(ms / 1000)))]
app = get_wsgi_application()
`

func TestProbes_DjangoOnOneWorker(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.up()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "app.py"), []byte(slowDjangoApp), 0o644); err != nil {
		t.Fatal(err)
	}
	deploy := func(name, allowedHost, readyPath string) {
		w.must("deploy", name, "--host-name", name+".example.com", "--env", "ALLOWED="+allowedHost,
			"--ready-path", readyPath, "--dir", dir, "--", "gunicorn", "-b", ":$(PORT)", "app:app")
	}
	deploy("shop", "shop.example.com", "/sleep/1200")
	deploy("blog", "blog.localhost", "/sleep/0")
	for range 6 {
		if code, body, _ := w.get("blog", "/sleep/2500"); code != http.StatusOK {
			t.Fatalf("status %d: %s", code, body)
		}
	}
	for _, name := range []string{"shop", "blog"} {
		if i := w.status(name).Instances[0]; i.State != "live" || i.Eligibility != "eligible" {
			t.Errorf("%s: instance = %+v, want live and eligible", name, i)
		}
	}
}

func TestProbes_BlockedEventLoop(t *testing.T) {
	t.Parallel()
	const app = `process.on("SIGUSR2", () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0));
process.on("SIGTERM", () => process.exit());
require("http").createServer((req, res) => res.end()).listen(process.env.PORT)`
	w := newFixture(t)
	w.up()
	deployAndBlock := func(name string, flags ...string) {
		w.must(slices.Concat([]string{"deploy", name, "--grace-period", "1s"}, flags, []string{"--", "node", "-e", app})...)
		if err := syscall.Kill(w.status(name).Instances[0].Pid, syscall.SIGUSR2); err != nil {
			t.Fatal(err)
		}
	}
	deployAndBlock("stuck", "--ready-path", "/")
	deployAndBlock("healed", "--liveness-probe", "/,periodSeconds=1,failureThreshold=1")

	eventually(t, "the instance with a liveness probe is restarted", func() bool {
		i := w.status("healed").Instances[0]
		return i.Restarts > 0 && i.State == "live" &&
			strings.Contains(w.must("events", "healed", "-o", "json").stdout, "LivenessProbeFailed")
	})
	eventually(t, "the other instance is unhealthy", func() bool { return w.status("stuck").Instances[0].State == "unhealthy" })
	if out := w.must("explain", "stuck", "-o", "json").stdout; !strings.Contains(out, "NoLivenessProbe") {
		t.Errorf("explain does not suggest a liveness probe:\n%s", out)
	}
}
