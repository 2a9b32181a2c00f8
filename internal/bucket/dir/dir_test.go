package dir_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/buckettest"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
)

func TestMain(m *testing.M) {
	if root := os.Getenv("FAIRLEAD_BUCKET_CHILD"); root != "" {
		os.Exit(putUntilKilled(root))
	}
	goleak.VerifyTestMain(m)
}

func mustOpen(t *testing.T, root string) *dir.Bucket {
	t.Helper()
	b, err := dir.Open(root)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	})
	return b
}

func TestBucket_Conformance(t *testing.T) {
	buckettest.Run(t, func(t *testing.T) bucket.Bucket { return mustOpen(t, filepath.Join(t.TempDir(), "new", "bucket")) })
}

func TestBucket_DoesNotFollowEscapingSymlinks(t *testing.T) {
	outside := filepath.Join(t.TempDir(), "outside")
	if err := os.MkdirAll(filepath.Join(outside, "sub"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(outside, "=secret"), []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	b := mustOpen(t, root)
	for link, target := range map[string]string{"=file": filepath.Join(outside, "=secret"), "+link": outside} {
		if err := os.Symlink(target, filepath.Join(root, "blobs", link)); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"file", "link/secret"} {
		if r, _, err := b.Open(t.Context(), name); err == nil {
			_ = r.Close()
			t.Errorf("%s was opened", name)
		}
	}
	if _, err := b.Put(t.Context(), "link/new", strings.NewReader("x"), false); err == nil {
		t.Error("link/new was written")
	}
	entries, err := os.ReadDir(outside)
	if err != nil || len(entries) != 2 {
		t.Fatalf("outside has %v, %v", entries, err)
	}
}

func TestBucket_FilesArePrivate(t *testing.T) {
	root := filepath.Join(t.TempDir(), "bucket")
	b := mustOpen(t, root)
	if _, err := b.Put(t.Context(), "a/b", strings.NewReader("x"), false); err != nil {
		t.Fatal(err)
	}
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		st, err := d.Info()
		if err == nil && st.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", path, st.Mode())
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// putUntilKilled writes blobs and prints each name after Put returns.
func putUntilKilled(root string) int {
	b, err := dir.Open(root)
	for i := 0; err == nil; i++ {
		name := fmt.Sprintf("n/%d", i)
		if _, err = b.Put(context.Background(), name, strings.NewReader(strings.Repeat(name, 20_000)), false); err == nil {
			_, err = fmt.Println(name)
		}
	}
	fmt.Fprintln(os.Stderr, err)
	return 1
}

func TestPut_CrashLeavesOnlyCompleteBlobs(t *testing.T) {
	root := t.TempDir()
	for round := range 5 {
		c := exec.Command(os.Args[0])
		c.Env = append(os.Environ(), "FAIRLEAD_BUCKET_CHILD="+root)
		out, err := c.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		_, readErr := io.CopyN(io.Discard, out, int64(20+17*round))
		killErr := c.Process.Kill()
		_ = c.Wait()
		if err := errors.Join(readErr, killErr); err != nil {
			t.Fatal(err)
		}
		// Ensure that there is at least one partial file.
		if err := os.WriteFile(filepath.Join(root, "tmp", "LEFTOVER"), []byte("half"), 0o600); err != nil {
			t.Fatal(err)
		}
		b := mustOpen(t, root)
		left, err := os.ReadDir(filepath.Join(root, "tmp"))
		if err != nil || len(left) != 0 {
			t.Fatalf("left over: %v, %v", left, err)
		}
		list, err := b.List(t.Context(), "", "")
		if err != nil || len(list) < 3 {
			t.Fatalf("%d blobs, %v", len(list), err)
		}
		for _, i := range list {
			if i.Size != int64(20_000*len(i.Name)) {
				t.Errorf("%s has %d bytes", i.Name, i.Size)
			}
		}
	}
}

func TestOpenShared_RemovesOnlyOldTempFiles(t *testing.T) {
	root := t.TempDir()
	first, err := dir.OpenShared(root)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	old := filepath.Join(root, "tmp", "OLD")
	if err := os.WriteFile(old, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	long := time.Now().Add(-48 * time.Hour)
	if err := os.Chtimes(old, long, long); err != nil {
		t.Fatal(err)
	}
	body, writer := io.Pipe()
	put := make(chan error, 1)
	go func() {
		_, err := first.Put(context.Background(), "a", body, true)
		put <- err
	}()
	if _, err := writer.Write([]byte("half ")); err != nil { // returns once Put is reading
		t.Fatal(err)
	}
	second, err := dir.OpenShared(root)
	if err != nil {
		t.Fatal(err)
	}
	defer second.Close()
	if _, err := os.Stat(old); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("old temporary file: Stat = %v, want ErrNotExist", err)
	}
	if _, err := writer.Write([]byte("whole")); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(writer.Close(), <-put); err != nil {
		t.Fatalf("concurrent Put: %v", err)
	}
	r, _, err := second.Open(context.Background(), "a")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if b, err := io.ReadAll(r); err != nil || string(b) != "half whole" {
		t.Errorf("read %q, %v", b, err)
	}
}

func TestPut_FullDiskHintNamesDirectory(t *testing.T) {
	root := t.TempDir()
	_, err := mustOpen(t, root).Put(t.Context(), "blob", iotest.ErrReader(syscall.ENOSPC), false)
	if hint := errcode.HintOf(err); !errors.Is(err, bucket.ErrFull) || !errors.Is(err, errcode.Exhausted) || !strings.Contains(hint, root) {
		t.Errorf("Put = %v with hint %q; want a full disk, and %s in the hint", err, hint, root)
	}
}
