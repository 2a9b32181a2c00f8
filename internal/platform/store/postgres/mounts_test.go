//go:build integration && privileged

package postgres

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/postgres/postgrestest"
)

// inPrivateMounts runs the body in this test binary started again, with mounts
// of its own that nobody else sees and that end with it.
func inPrivateMounts(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	const marker = "FAIRLEAD_PRIVATE_MOUNTS"
	if os.Getenv(marker) == t.Name() {
		body(t)
		return
	}
	if os.Geteuid() != 0 {
		t.Fatal("this test mounts a file system of its own: run it as root (in a container, for example)")
	}
	c := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.v")
	c.Env = append(os.Environ(), marker+"="+t.Name())
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	out, err := c.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("in private mounts: %v\n%s", err, out)
	}
}

func TestOnAFullDiskNothingIsWrittenAndTheErrorSaysSo(t *testing.T) {
	inPrivateMounts(t, func(t *testing.T) {
		server := postgrestest.Start(t)
		disk := filepath.Join(server.Dir, "disk")
		if err := os.Mkdir(disk, 0o777); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=8m,mode=777"); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := errors.Join(server.Stop(), unix.Unmount(disk, unix.MNT_DETACH)); err != nil {
				t.Error(err)
			}
		})
		if out, err := server.Command("mkdir", disk+"/space").CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		// The server was started before the mount, and is started again to see it.
		if err := server.Restart(); err != nil {
			t.Fatal(err)
		}
		conn := raw(t, server.URL)
		rawExec(t, conn, "CREATE TABLESPACE small LOCATION '"+disk+"/space'")
		s := mustOpen(t, Options{URL: server.URL + "&default_tablespace=small"})
		isDone(t, applying(within(t), s, writing("first")))
		full := fillUp(t, s)
		if _, err := s.Get(within(t), full.Writes[0].Key); !errors.Is(err, store.ErrNotFound) {
			t.Fatalf("got %v after it was said that nothing was written", err)
		}
		if r := isDone(t, applying(within(t), s, writing("first"))); !r.Repeated {
			t.Fatalf("a repeated Apply on a full disk: %+v", r)
		}
		if a := <-applying(within(t), s, store.Apply{ID: "conflicting", Writes: writing("first").Writes}); store.AsConflict(a.err) == nil {
			t.Fatalf("a conflict on a full disk: %v", a.err)
		}
	})
}

// fillUp applies large bodies until there is no room, and returns the one that
// was refused.
func fillUp(t *testing.T, s *Store) store.Apply {
	for i := range 100 {
		a := writing(fmt.Sprintf("large%02d", i))
		var text strings.Builder
		for n := range 40_000 { // of a kind that is not compressed away
			fmt.Fprintf(&text, "%x", n*n*2_654_435_761)
		}
		a.Writes[0].Body = fmt.Appendf(nil, "%q", text.String())
		got := <-applying(within(t), s, a)
		if got.err == nil {
			continue
		}
		if !errors.Is(got.err, store.ErrFull) || errors.Is(got.err, store.ErrUnknown) {
			t.Fatalf("got %v", got.err)
		}
		return a
	}
	t.Fatal("the disk is not full")
	return store.Apply{}
}
