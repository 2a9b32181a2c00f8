//go:build slow && privileged

package e2e

import (
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestMTLS_NginxContainerWithoutRoot(t *testing.T) {
	t.Parallel()
	w, registry := newFixture(t), imagetest.StartRegistry(t)
	up := w.up("--min-ready", "200ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	config, err := os.ReadFile("testdata/mtls/nginx.conf")
	if err != nil {
		t.Fatal(err)
	}
	image := registry.Push(t, "nginx:latest", imagetest.Nginx(t, imagetest.File("etc/nginx/nginx.conf", string(config))))
	w.must("deploy", "web", "--image", image.Image, "--port", "8443", "--user", "app", "--mtls", "--readiness-probe", "/")
	if code, body, _ := w.get("web", "/"); code != http.StatusOK || !strings.HasPrefix(body, "CN=gateway ") {
		t.Errorf("response = %d %q, want the gateway's name", code, body)
	}
}
