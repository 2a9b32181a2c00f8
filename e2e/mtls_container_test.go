//go:build slow && privileged

package e2e

import (
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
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
	w.must("deploy", "web", "--image", image.Image, "--port", "8080", "--user", "app", "--mtls", "--readiness-probe", "/")
	if code, body, _ := w.get("web", "/"); code != http.StatusOK || body != "scheme http" {
		t.Errorf("response = %d %q, want one to a plaintext request", code, body)
	}
	w.checkRefusesPlaintext("web")
}

func TestMTLS_OtherMachinesCannotBypassIt(t *testing.T) {
	t.Parallel()
	w, network := newFixture(t), newPartitionedNetwork(t)
	w.up("--min-ready", "200ms")
	for name, flag := range map[string]string{"plain": "--no-mtls", "closed": "--mtls"} {
		w.must("deploy", name, flag, "--", testapp, "-listen", ":$(PORT)") // on all addresses
		var port []string
		eventually(t, "the program to log its port", func() bool {
			port = regexp.MustCompile(` on (:\d+)`).FindStringSubmatch(w.must("logs", name).stdout)
			return port != nil
		})
		curl := append(slices.Clone(network.enter), "curl", "-sS", "--noproxy", "*", "http://"+network.hostIP+port[1])
		if out, err := exec.Command(curl[0], curl[1:]...).CombinedOutput(); !strings.Contains(string(out), "Failed to connect") {
			t.Errorf("%s, from another network namespace: %v: %s", flag, err, out)
		}
	}
	w.checkRefusesPlaintext("closed")
}
