package host

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"os"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// writerFunc is an [io.Writer] that calls a function, and discards the data.
type writerFunc func()

func (f writerFunc) Write(p []byte) (int, error) { f(); return len(p), nil }

func TestManagedVolumes_NeverLoseOrInventData(t *testing.T) {
	t.Parallel()
	dir, err := openStateDir(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	var m *managedVolumes
	table := &slotTable{}
	restart := func(declared map[string]string) (err error) {
		next, err := openManagedVolumes(dir, declared, table)
		if err == nil {
			m = next
		}
		return err
	}
	mounting := func(name string) workload.Template {
		return workload.Template{Volumes: []workload.VolumeMount{{Name: name}}}
	}
	perform := func(action string, force bool, in io.Reader, out io.Writer) error {
		return m.perform(t.Context(), &pb.VolumeCommand{Volume: "v", Action: action, Force: force}, struct {
			io.Reader
			io.Writer
		}{in, out}, func(string) {})
	}
	var archive bytes.Buffer
	restore := func(force bool) error {
		return perform(workload.VolumeImport, force, bytes.NewReader(archive.Bytes()), nil)
	}
	expect := func(step string, err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Fatalf("%s: error = %v, want %v", step, err, want)
		}
	}
	expect("start", errors.Join(restart(map[string]string{"old": "/srv"}), restart(nil)), nil)
	expect("formerly declared", m.provide(mounting("old")), errcode.Invalid)
	expect("bucket", m.provide(mounting("gs:b")), errcode.Invalid)
	expect("first use", errors.Join(m.provide(mounting("v")), os.WriteFile(m.store.Path("v")+"/f", nil, 0o600)), nil)
	expect("declaration that hides it", restart(map[string]string{"v": "/srv"}), errcode.Invalid)

	table.claims = []instanceRecord{{Assignment: workload.Assignment{Template: mounting("v")}}}
	expect("export in use", perform(workload.VolumeExport, false, nil, io.Discard), errcode.Conflict)
	expect("forced export", perform(workload.VolumeExport, true, nil, &archive), nil)
	expect("import in use", restore(true), errcode.Conflict)
	expect("deletion in use", perform(workload.VolumeDelete, true, nil, nil), errcode.Conflict)
	table.claims = nil
	expect("writer starts during an export", perform(workload.VolumeExport, false, nil, writerFunc(func() { _ = m.provide(mounting("v")) })), errcode.Conflict)
	expect("import over data", restore(false), errcode.Conflict)
	expect("forced import", restore(true), nil)

	expect("loss", errors.Join(os.RemoveAll(dir.Path(dirVolumes)), restart(nil)), nil)
	expect("use after the loss", m.provide(mounting("v")), errcode.Invalid)
	expect("import after the loss", errors.Join(restore(false), m.provide(mounting("v"))), nil)
	expect("fresh start", errors.Join(perform(workload.VolumeDelete, false, nil, nil), m.provide(mounting("v"))), nil)
	_, err = os.Stat(m.store.Path("v") + "/f")
	expect("file after the deletion", err, os.ErrNotExist)
}
