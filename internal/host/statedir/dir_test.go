package statedir_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
)

func TestHealth_FailsUntilTheDiskAcceptsWrites(t *testing.T) {
	d, err := statedir.Open(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	d.WriteFile = func(string, []byte) error { return unix.EROFS }
	_ = d.Write("record", 1)
	if d.CheckDisk(); !errors.Is(d.Health(), unix.EROFS) {
		t.Errorf("Health = %v, want a read-only file system", d.Health())
	}
	d.WriteFile = fsutil.WriteFile
	if d.CheckDisk(); d.Health() != nil {
		t.Errorf("Health = %v after the repair", d.Health())
	}
}

func TestCheckDisk_RepeatsFailedRemovals(t *testing.T) {
	d, err := statedir.Open(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	for name, rewritten := range map[string]bool{"a": false, "b": true} {
		obstacle := filepath.Join(d.Path(name), "file")
		if err := errors.Join(os.Mkdir(d.Path(name), 0o700), os.WriteFile(obstacle, nil, 0o600)); err != nil || d.Remove(name) == nil {
			t.Fatalf("the removal did not fail: %v", err)
		}
		if err = os.Remove(obstacle); rewritten {
			err = errors.Join(err, os.Remove(d.Path(name)), d.Write(name, struct{ N int }{1}))
		}
		d.CheckDisk()
		if _, statErr := os.Stat(d.Path(name)); err != nil || (statErr == nil) != rewritten {
			t.Errorf("rewritten = %v: %v, %v", rewritten, err, statErr)
		}
	}
}

func TestWrite_FreesReservedInodes(t *testing.T) {
	d, err := statedir.Open(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	spare := func() int { entries, _ := os.ReadDir(d.Path("ballast.d")); return len(entries) }
	used, spareFiles := 0, spare()
	if spareFiles == 0 {
		t.Fatal("no files are reserved")
	}
	d.WriteFile = func(string, []byte) error { // only the files that the ballast gives up are free
		if used >= spareFiles-spare() {
			return unix.ENOSPC
		}
		used++
		return nil
	}
	for i := range spareFiles {
		if err := d.Write("record", struct{ N int }{i}); err != nil {
			t.Fatalf("write %d: %v", i, err)
		}
	}
	if d.CheckDisk(); spare() != spareFiles {
		t.Errorf("%d files are reserved after the recovery", spare())
	}
}
