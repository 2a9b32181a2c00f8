//go:build integration && privileged

package imagecache

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
)

func TestGet_FullDisk(t *testing.T) {
	dir := os.Getenv("TEST_SMALL_DISK")
	if dir == "" { // run again in a private mount namespace
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), "TEST_SMALL_DISK="+t.TempDir())
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		return
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	f := newFixture(t)
	f.open(dir)
	first := f.getLongAgo(f.push(fileLayer(strings.Repeat("a", 600<<10))), time.Hour)
	second := f.push(fileLayer(strings.Repeat("b", 600<<10)))

	f.inUse[first.Digest] = true
	_, err := f.Get(t.Context(), second, anonymous)
	if !errors.Is(err, errcode.Exhausted) || !errcode.HasReason(err, image.ReasonTooLarge) || !strings.Contains(err.Error(), second.Image) {
		t.Errorf("Get = %v, want %s and the image's name", err, image.ReasonTooLarge)
	}
	f.wantEntries(f.path(dirTemp), 0)
	f.wantEntries(f.path(dirLayers), 1)

	clear(f.inUse)
	f.getLongAgo(first, time.Hour)
	f.get(second, nil)
}
