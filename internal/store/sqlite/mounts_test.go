//go:build privileged

package sqlite

import (
	"bytes"
	"context"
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

// smallDisk mounts a tmpfs of size bytes and returns its path.
func smallDisk(t *testing.T, size int) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		t.Fatalf("cannot mount a small disk: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	return dir
}

// fillUp creates a file that uses all free space in dir.
func fillUp(t *testing.T, dir string) (filler string) {
	t.Helper()
	filler = filepath.Join(dir, "filler")
	f, err := os.OpenFile(filler, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	for block := make([]byte, 64<<10); err == nil || len(block) > 1; {
		if _, err = f.Write(block); err != nil {
			block = block[:(len(block)+1)/2]
		}
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	return filler
}

const ballastSize = 16 << 20

func TestFullDisk_AllowsDeletesAndEssentialWrites(t *testing.T) {
	inPrivateMounts(t, func(t *testing.T) {
		dir := smallDisk(t, 40<<20)
		o := Options{Path: filepath.Join(dir, "store.db"), ReserveBytes: ballastSize}
		d := &fullDisk{T: t, s: mustOpen(t, o), names: map[string]bool{}}
		d.checkBallast(true)
		for i := range 20 {
			d.mustApply(putRequest(fmt.Sprintf("before%02d", i)))
		}
		filler := fillUp(t, dir)
		d.writeUntilFull()
		d.checkBallast(false)

		fillUp(t, dir) // the program that filled the disk continues
		for i := range 500 {
			a := putRequest(fmt.Sprintf("recovery%03d", i))
			a.Essential = true
			d.mustApply(a)
		}
		if d.s.ReserveUsedUp() {
			t.Error("the reserve is reported as used up")
		}
		d.mustApply(deleteRequest("before00"))
		essential := putRequest("route")
		essential.Essential = true
		d.mustApply(essential)
		d.wantFull(putRequest("more"))
		d.wantFull(store.Transaction{ID: "mixed", Writes: append(deleteRequest("before01").Writes, putRequest("x").Writes...)})
		if r, err := d.s.Apply(t.Context(), putRequest("before02")); err != nil || !r.Repeated {
			t.Fatalf("a repeated Apply on a full disk: %+v, %v", r, err)
		}
		conflicting := putRequest("before02")
		conflicting.ID = "conflicting"
		if _, err := d.s.Apply(t.Context(), conflicting); store.AsConflict(err) == nil {
			t.Fatalf("a conflict on a full disk: got %v", err)
		}
		d.checkDocuments()

		// Restart while the disk is still full.
		if err := d.s.Close(); err != nil {
			t.Fatal(err)
		}
		fillUp(t, dir)
		d.s = mustOpen(t, o)
		d.checkDocuments()
		d.wantFull(putRequest("after-restart"))
		fillUp(t, dir)
		d.mustApply(deleteRequest("before04"))

		if err := os.Remove(filler); err != nil {
			t.Fatal(err)
		}
		d.mustApply(putRequest("space-freed"))
		d.checkBallast(true)
		d.mustApply(deleteRequest("before03"))
		d.checkDocuments()
	})
}

func TestFullDisk_ExhaustedBallastLosesNothing(t *testing.T) {
	inPrivateMounts(t, func(t *testing.T) {
		dir := smallDisk(t, 24<<20)
		o := Options{Path: filepath.Join(dir, "store.db"), ReserveBytes: 4 << 20}
		d := &fullDisk{T: t, s: mustOpen(t, o), names: map[string]bool{}}
		d.mustApply(putRequest("before"))
		filler := fillUp(t, dir)
		d.writeUntilFull()
		var err error
		for i := 0; err == nil; i++ {
			a := putRequest(fmt.Sprintf("essential%05d", i))
			a.Essential = true
			a.Writes[0].Body = fmt.Appendf(nil, "%q", strings.Repeat("x", 100<<10))
			if _, err = d.s.Apply(t.Context(), a); err == nil {
				d.names[a.ID] = true
			}
		}
		if !errors.Is(err, store.ErrFull) || !d.s.ReserveUsedUp() {
			t.Fatalf("got %v, want %v and a reserve that is reported as used up", err, store.ErrFull)
		}
		d.checkDocuments()
		if err := os.Remove(filler); err != nil {
			t.Fatal(err)
		}
		d.mustApply(putRequest("space-freed"))
		if err := d.s.Close(); err != nil {
			t.Fatal(err)
		}
		d.s = mustOpen(t, o)
		d.checkDocuments()
	})
}

// fullDisk is a store on a small disk, with the names of the documents it should contain.
type fullDisk struct {
	*testing.T
	s     *Store
	names map[string]bool
}

func deleteRequest(name string) store.Transaction {
	return store.Transaction{ID: "delete-" + name, Writes: []store.Write{{Key: store.Key{Kind: "thing", Name: name}, Unconditional: true, Delete: true}}}
}

func (d *fullDisk) mustApply(a store.Transaction) {
	d.Helper()
	if _, err := d.s.Apply(context.Background(), a); err != nil {
		d.Fatalf("%s: %v", a.ID, err)
	}
	for _, w := range a.Writes {
		d.names[w.Name] = true
		if w.Delete {
			delete(d.names, w.Name)
		}
	}
}

func (d *fullDisk) wantFull(a store.Transaction) {
	d.Helper()
	_, err := d.s.Apply(context.Background(), a)
	if !errors.Is(err, store.ErrFull) || !strings.Contains(err.Error(), "free disk space in ") {
		d.Fatalf("%s: got %v, want %v with advice", a.ID, err, store.ErrFull)
	}
	checkErrorPrefix(d.T, err, a, "disk is full: free disk space in ")
}

// writeUntilFull uses up the store's allocated pages.
func (d *fullDisk) writeUntilFull() {
	d.Helper()
	for i := range 5000 {
		a := putRequest(fmt.Sprintf("last%04d", i))
		_, err := d.s.Apply(context.Background(), a)
		if errors.Is(err, store.ErrFull) {
			d.wantFull(a)
			return
		}
		if err != nil {
			d.Fatal(err)
		}
		d.names[a.ID] = true
	}
	d.Fatal("the disk does not fill up")
}

// checkBallast checks the ballast's size, and that DiskFull agrees with it.
func (d *fullDisk) checkBallast(reserved bool) {
	d.Helper()
	var st unix.Stat_t
	err := unix.Stat(d.s.reserve.path, &st)
	if d.s.DiskFull() == reserved || err != nil || reserved && st.Blocks*512 < ballastSize || !reserved && st.Blocks*512 > ballastSize/8 {
		d.Fatalf("DiskFull = %t with %d bytes of ballast: %v", d.s.DiskFull(), st.Blocks*512, err)
	}
}

func (d *fullDisk) checkDocuments() {
	d.Helper()
	list, _, err := d.s.List(context.Background(), store.Query{Kind: "thing"})
	if err != nil {
		d.Fatal(err)
	}
	for _, x := range list {
		if !d.names[x.Name] {
			d.Errorf("unexpected document %s", x.Name)
		}
	}
	if len(list) != len(d.names) {
		d.Fatalf("got %d documents, want %d", len(list), len(d.names))
	}
}

func TestOpen_RejectsReadOnlyFile(t *testing.T) {
	inPrivateMounts(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "data")
		path := filepath.Join(dir, "store.db")
		if err := mustOpen(t, Options{Path: path}).Close(); err != nil {
			t.Fatal(err)
		}
		before := files(t, path)
		for _, target := range []string{dir, path} {
			if err := unix.Mount(target, target, "", unix.MS_BIND, ""); err != nil {
				t.Fatal(err)
			}
			if err := unix.Mount("", target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, ""); err != nil {
				t.Fatal(err)
			}
			_, err := Open(Options{Path: path})
			if !errors.Is(err, store.ErrReadOnly) || !strings.Contains(err.Error(), "make it writable") {
				t.Fatalf("%s: got %v", target, err)
			}
			if err := unix.Unmount(target, 0); err != nil {
				t.Fatal(err)
			}
		}
		if after := files(t, path); after[""] != before[""] {
			t.Fatal("the file was changed")
		}
		mustOpen(t, Options{Path: path})
	})
}
