//go:build integration && slow && privileged

package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestCompose_VerifyStopsWaitingOnceAPartHasFailed(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "100ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	registry := imagetest.StartRegistry(t)
	push := func(name string) string {
		config := imagetest.Config{Cmd: []string{"/testapp", "-listen", ":80"}, Env: []string{"LABEL=" + name}}
		return registry.Push(t, name+":1", imagetest.Image(t, config, imagetest.Program(t, testapp, "/testapp"))).Image
	}
	admin, web := push("admin"), push("web") // services with the same program are rolled back together
	release := func(version int, adminFlag string) result {
		return w.run("apply", "--verify", "-f", writeProgram(t, "compose.yaml", fmt.Sprintf(`
name: shop
services:
  admin: {image: '%s', ports: ['80'], command: [/testapp, -listen, ':80', '%s']}
  web: {image: '%s', ports: ['80'], environment: {V: '%d'}}
`, admin, adminFlag, web, version)))
	}
	if r := release(1, "-graceful"); r.code != 0 {
		t.Fatalf("the first release: %s", r.all())
	}

	r := release(2, "-no-such-flag")
	if r.code != 1 || !strings.Contains(r.stderr, "This part of the release stays live: shop-web-00002.") {
		t.Errorf("the release exited with %d, want 1 and the part that stays: %s", r.code, r.all())
	}
	if status := w.must("rollout", "status", "shop-web", "-o", "json").stdout; !strings.Contains(status, `"Watching"`) {
		t.Errorf("the command has waited for the verdict on shop-web: %s", status)
	}
}
