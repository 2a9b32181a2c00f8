//go:build integration && privileged

package e2e

import (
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
