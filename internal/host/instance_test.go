package host

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/host/driver"
)

// failingCleanup is a driver whose Cleanup returns err.
type failingCleanup struct {
	driver.Driver
	err error
}

func (d failingCleanup) Cleanup(driver.Ref) error { return d.err }

func TestInstanceRecord_LastsExactlyUntilCleanupSucceeds(t *testing.T) {
	t.Parallel()
	h, err := New(Config{Name: "alpha", Dir: t.TempDir(), PortDir: filepath.Join(t.TempDir(), "ports")})
	if err != nil {
		t.Fatal(err)
	}
	defer h.dir.Close()
	defer h.launcher.instanceAPI.Close()
	defer h.cancel()
	inst := h.launcher.newInstance(instanceRecord{ID: "one"})
	record := h.dir.Path(instanceFile(inst.rec.ID))
	h.supervisor.files.recordAnnounced(inst)
	close(inst.done)

	h.launcher.processes = failingCleanup{err: errors.New("busy")}
	h.supervisor.removeInstanceFiles(inst)
	if _, err := os.Stat(record); err != nil {
		t.Errorf("after a failed cleanup: %v", err)
	}

	h.launcher.processes = failingCleanup{}
	h.supervisor.removeInstanceFiles(inst)
	h.supervisor.files.recordAnnounced(inst) // a probe that passed just before the exit
	if _, err := os.Stat(record); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after the cleanup, Stat = %v; want no record", err)
	}
}
