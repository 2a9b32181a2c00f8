//go:build slow && privileged

package e2e

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// Each job is another workload, and so has other IDs on the host.
func TestVolume_SuitsEveryWorkloadsUser(t *testing.T) {
	t.Parallel()
	w, registry, archive := newFixtureIn(t, hosttest.InstanceDir(t)), imagetest.StartRegistry(t), filepath.Join(t.TempDir(), "db.tar")
	up := w.up("--isolate", "--instance-dir", hosttest.InstanceDir(t))
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	image := registry.Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t))).Image

	w.runScript("chown", "busybox chown app:app /db; busybox chmod 700 /db; busybox su app -c 'umask 77; echo one >/db/f'", "--image", image, "--volume", "db:/db")
	w.must("delete", "chown")
	w.must("volume", "export", "db", archive)
	w.must("volume", "import", "copy", archive)
	w.runScript("container", "echo two >>/db/f", "--image", image, "--user", "app", "--volume", "copy:/db")
	w.must("delete", "container")
	w.runScript("process", "test $(id -u) != 0; grep one db/f; grep two db/f; echo three >db/g", "--volume", "copy:db")
	w.runScript("reader", "grep three db/g; if touch db/h; then exit 1; fi", "--volume", "copy:db:ro")
	w.runScript("reading-container", "grep three /db/g", "--image", image, "--user", "app", "--volume", "copy:/db:ro")

	w.runScript("first", "umask 77; echo one >data/f", "--volume", "files:data:shared")
	w.runScript("second", "echo two >>data/f", "--volume", "files:data:shared")
	w.runScript("stranger", "if ls "+w.data+"/host/*/volumes/files; then exit 1; fi")
}
