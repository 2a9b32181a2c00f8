//go:build slow

package container

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// quotaDirVariable names a directory with project quotas, for the test's second run inside User-Mode Linux.
const quotaDirVariable = "FAIRLEAD_TEST_QUOTA_DIR"

// Many kernels of containers and small virtual machines lack quotas, so the test brings its own.
func TestVolumeLimit_IsEnforced(t *testing.T) {
	if dir := os.Getenv(quotaDirVariable); dir != "" {
		testVolumeLimit(t, ManagedVolumes(filepath.Join(dir, "volumes")))
		return
	}
	t.Parallel()
	for _, mkfs := range [][]string{{"mkfs.ext4", "-q", "-O", "quota,project"}, {"mkfs.xfs", "-q"}} {
		t.Run(mkfs[0], func(t *testing.T) {
			dir := t.TempDir()
			disk, start := filepath.Join(dir, "disk"), filepath.Join(dir, "init")
			self, err := os.Executable()
			script := fmt.Sprintf(`#!/bin/sh
				mount -t proc proc /proc
				for module in quota_tree quota_v2; do busybox insmod /usr/lib/uml/modules/*/kernel/fs/quota/$module.ko; done
				mount -o prjquota /dev/ubda /mnt && %s=/mnt %q -test.run '^TestVolumeLimit_IsEnforced$'
				echo "the test exited with $?"
				busybox poweroff -f`, quotaDirVariable, self)
			if err = errors.Join(err, os.WriteFile(start, []byte(script), 0o700), os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 400<<20)); err != nil {
				t.Fatal(err)
			}
			if out, err := exec.Command(mkfs[0], append(mkfs[1:], disk)...).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			kernel := exec.CommandContext(t.Context(), "linux.uml", "mem=512M", "quiet", "con=null", "con0=null,fd:1", "uml_dir="+dir,
				"root=/dev/root", "rootfstype=hostfs", "rootflags=/", "ro", "ubda="+disk, "init="+start)
			kernel.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it signals its process group when it halts
			if out, err := kernel.CombinedOutput(); !strings.Contains(string(out), "the test exited with 0") {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
}

func testVolumeLimit(t *testing.T, m ManagedVolumes) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// write adds a file as a user, because ext4 lets root exceed a quota.
	write := func(volume, file string, mebibytes int) error {
		check(os.Chmod(m.Path(volume), 0o777))
		cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf("cd /proc/self/fd/3 && /bin/dd if=/dev/zero of=%s bs=1M count=%d conv=fsync", file, mebibytes))
		dir, err := os.Open(m.Path(volume))
		check(err)
		defer dir.Close()
		cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{dir}, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1000, Gid: 1000}}
		return cmd.Run()
	}
	check(errors.Join(m.Create("db"), m.Create("other")))
	check(write("db", "a", 4))
	if err := m.SetLimit("db", 2<<20); errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("a limit below the use: %v", err)
	}
	check(m.SetLimit("db", 8<<20))
	check(write("db", "b", 2))
	if write("db", "c", 8) == nil {
		t.Error("a write has exceeded the limit")
	}
	if usage, err := m.Quota("db"); err != nil || usage.Limit != 8<<20 || usage.Bytes < 6<<20 || usage.Bytes > usage.Limit {
		t.Errorf("usage = %+v, %v", usage, err)
	}
	check(write("other", "a", 16))
	check(m.SetLimit("db", 0))
	check(write("db", "c", 8))

	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	check(w.WriteHeader(&tar.Header{Name: "imported", Mode: 0o644, Size: 3 << 20}))
	_, err := w.Write(make([]byte, 3<<20))
	check(errors.Join(err, w.Close()))
	detached, err := m.Unpack(t.Context(), &archive)
	check(err)
	if err := detached.SetLimit("db", 2<<20); errcode.CodeOf(err) != errcode.Invalid {
		t.Errorf("an import beyond the limit: %v", err)
	}
	check(errors.Join(detached.SetLimit("db", 4<<20), m.Exchange("db", detached), detached.Remove()))
	if write("db", "d", 2) == nil {
		t.Error("the imported data has no limit")
	}
	removed, err := m.Detach("db")
	check(errors.Join(err, removed.Remove(), m.Create("db")))
	check(write("db", "a", 16))

	check(os.MkdirAll(m.Path("earlier"), 0o755))
	if err := m.SetLimit("earlier", 8<<20); errcode.ReasonOf(err) != ReasonLimitUnavailable {
		t.Errorf("a volume without a project: %v", err)
	}
}
