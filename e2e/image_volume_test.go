//go:build integration && privileged

package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestCompose_ImageVolumeOutlivesARestart(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "100ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	config := imagetest.Config{Env: []string{"PATH=/bin"}, Cmd: []string{"/testapp", "-listen", ":80"}, Volumes: map[string]struct{}{"/data": {}}}
	built := imagetest.Image(t, config, imagetest.Busybox(t), imagetest.Program(t, testapp, "/testapp"))
	image := imagetest.StartRegistry(t).Push(t, "db:1", built).Image

	if r := w.run("deploy", "db", "--image", image); r.code != 2 {
		t.Errorf("a deploy that would lose the files exited with %d: %s", r.code, r.all())
	}
	w.must("apply", "-f", writeProgram(t, "compose.yaml", "name: shop\nservices: {db: {expose: [80], tmpfs: [/scratch], image: '"+image+"'}}"))
	w.must("exec", "shop-db", "--", "sh", "-c", "echo kept >/data/row; echo gone >/scratch/row")
	w.must("restart", "shop-db")
	if r := w.run("exec", "shop-db", "--", "cat", "/data/row", "/scratch/row"); strings.TrimSpace(r.stdout) != "kept" {
		t.Errorf("after a restart: %s", r.all())
	}
}

func TestCompose_VerifyNamesAServiceThatItCannotWatch(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	up := w.up("--min-ready", "100ms")
	defer func() { // as above
		up.signal(syscall.SIGTERM)
		_ = up.wait()
	}()
	config := imagetest.Config{Env: []string{"PATH=/bin"}, Cmd: []string{"/testapp", "-listen", ":80"}}
	built := imagetest.Image(t, config, imagetest.Busybox(t), imagetest.Program(t, testapp, "/testapp"))
	image := imagetest.StartRegistry(t).Push(t, "blog:1", built).Image
	release := func(web, worker int) result {
		return w.run("apply", "--verify", "-f", writeProgram(t, "compose.yaml", fmt.Sprintf(`
name: blog
services:
  web: {image: '%s', ports: ['80:80'], volumes: ['uploads:/uploads'], environment: {V: '%d'}}
  worker: {image: '%[1]s', command: [sleep, '1000'], stop_grace_period: 1s, environment: {V: '%[3]d'}}
volumes: {uploads: {}}
`, image, web, worker)))
	}
	if r := release(1, 1); r.code != 0 {
		t.Fatalf("the first release: %s", r.all())
	}
	if r := release(1, 2); r.code != 0 {
		t.Errorf("a release of the worker, which gets no requests: %s", r.all())
	}
	if r := release(2, 3); r.code != 4 || !strings.Contains(r.stderr, "blog-web is not verified") {
		t.Errorf("a release of the service with a volume exited with %d: %s", r.code, r.all())
	}
}
