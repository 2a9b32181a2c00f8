//go:build privileged

package dir_test

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/bucket"
)

func TestPut_FullDiskLeavesNoPartialBlob(t *testing.T) {
	const marker = "FAIRLEAD_PRIVATE_MOUNTS"
	if os.Getenv(marker) == "" {
		if os.Geteuid() != 0 {
			t.Fatal("this test mounts a file system: run it as root (in a container, for example)")
		}
		c := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.v")
		c.Env = append(os.Environ(), marker+"=1")
		c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		out, err := c.CombinedOutput()
		if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
			t.Fatalf("in private mounts: %v\n%s", err, out)
		}
		return
	}
	root := t.TempDir()
	if err := unix.Mount("tmpfs", root, "tmpfs", 0, "size=1048576"); err != nil {
		t.Fatalf("cannot mount a small disk: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(root, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	b := mustOpen(t, root)
	if _, err := b.Put(t.Context(), "small", strings.NewReader("x"), false); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		_, err := b.Put(t.Context(), "big", bytes.NewReader(make([]byte, 2<<20)), false)
		if !errors.Is(err, bucket.ErrFull) {
			t.Fatalf("got %v, want %v", err, bucket.ErrFull)
		}
	}
	list, err := b.List(t.Context(), "", "")
	if err != nil || len(list) != 1 {
		t.Fatalf("List = %v, %v; want one blob", list, err)
	}
	if _, err := b.Put(t.Context(), "half", bytes.NewReader(make([]byte, 512<<10)), false); err != nil {
		t.Fatalf("small Put after ErrFull: %v", err)
	}
}
