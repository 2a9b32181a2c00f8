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

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
)

// inPrivateMounts runs body in a child process with its own mount namespace.
func inPrivateMounts(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	const marker = "FAIRLEAD_PRIVATE_MOUNTS"
	if os.Getenv(marker) == t.Name() {
		body(t)
		return
	}
	if os.Geteuid() != 0 {
		t.Fatal("this test mounts a file system: run it as root (in a container, for example)")
	}
	c := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.v")
	c.Env = append(os.Environ(), marker+"="+t.Name())
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	out, err := c.CombinedOutput()
	if err != nil || !bytes.Contains(out, []byte("--- PASS: "+t.Name())) {
		t.Fatalf("in private mounts: %v\n%s", err, out)
	}
}

func TestApply_FullDiskWritesNothing(t *testing.T) {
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
		// Restart the server so that it sees the mount.
		if err := server.Restart(); err != nil {
			t.Fatal(err)
		}
		conn := rawConn(t, server.URL)
		rawExec(t, conn, "CREATE TABLESPACE small LOCATION '"+disk+"/space'")
		s := mustOpen(t, Options{URL: server.URL + "&default_tablespace=small"})
		mustSucceed(t, applyAsync(testContext(t), s, putRequest("first")))
		full := fillUp(t, s)
		if _, err := s.Get(testContext(t), full.Writes[0].Key); !errors.Is(err, store.ErrNotFound) {
			t.Fatalf("Get after a failed write = %v, want ErrNotFound", err)
		}
		if r := mustSucceed(t, applyAsync(testContext(t), s, putRequest("first"))); !r.Repeated {
			t.Fatalf("a repeated Apply on a full disk: %+v", r)
		}
		if a := <-applyAsync(testContext(t), s, store.Transaction{ID: "conflicting", Writes: putRequest("first").Writes}); store.AsConflict(a.err) == nil {
			t.Fatalf("a conflict on a full disk: %v", a.err)
		}
	})
}

// fillUp writes large documents until the disk is full, and returns the request that failed.
func fillUp(t *testing.T, s *Store) store.Transaction {
	for i := range 100 {
		a := putRequest(fmt.Sprintf("large%02d", i))
		var text strings.Builder
		for n := range 40_000 { // hard to compress
			fmt.Fprintf(&text, "%x", n*n*2_654_435_761)
		}
		a.Writes[0].Body = fmt.Appendf(nil, "%q", text.String())
		got := <-applyAsync(testContext(t), s, a)
		if got.err == nil {
			continue
		}
		if !errors.Is(got.err, store.ErrFull) || errors.Is(got.err, store.ErrUnknown) {
			t.Fatalf("got %v", got.err)
		}
		return a
	}
	t.Fatal("the disk is not full")
	return store.Transaction{}
}
