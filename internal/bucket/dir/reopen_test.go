package dir_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
)

type logBuffer struct{ strings.Builder }

func (s *logBuffer) lines() int { return strings.Count(s.String(), "\n") }

func captureLog(b *dir.Bucket) *logBuffer {
	s := &logBuffer{}
	b.Log = slog.New(slog.NewTextHandler(s, nil))
	return s
}

func mustPut(t *testing.T, b *dir.Bucket, name string) {
	t.Helper()
	if _, err := b.Put(t.Context(), name, strings.NewReader(name), true); err != nil {
		t.Fatal(err)
	}
	r, _, err := b.Open(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(r)
	if err := errors.Join(err, r.Close()); err != nil || string(content) != name {
		t.Fatalf("%s reads %q, %v", name, content, err)
	}
}

func TestBucket_RecreatesLostDirectory(t *testing.T) {
	for name, lose := range map[string]func(root string) error{
		"directory removed": os.RemoveAll,
		"parent removed":    func(root string) error { return os.RemoveAll(filepath.Dir(root)) },
		"directory moved":   func(root string) error { return os.Rename(root, root+".old") },
		"directory replaced": func(root string) error {
			return errors.Join(os.Rename(root, root+".old"), os.Mkdir(root, 0o700))
		},
		"tmp removed":   func(root string) error { return os.RemoveAll(filepath.Join(root, "tmp")) },
		"blobs removed": func(root string) error { return os.RemoveAll(filepath.Join(root, "blobs")) },
	} {
		t.Run(name, func(t *testing.T) {
			root := filepath.Join(t.TempDir(), "data", "bucket")
			b := mustOpen(t, root)
			log := captureLog(b)
			mustPut(t, b, "a/before")
			if log.lines() != 0 {
				t.Fatalf("unexpected log output: %s", log)
			}
			if err := lose(root); err != nil {
				t.Fatal(err)
			}
			mustPut(t, b, "a/after")
			mustPut(t, b, "b/after")
			if log.lines() != 1 || !strings.Contains(log.String(), root) {
				t.Fatalf("got %d log lines, want one that names the directory: %s", log.lines(), log)
			}
			if err := b.Health(); err != nil {
				t.Fatal(err)
			}
			// Other processes must find the blob at the original path.
			list, err := mustOpen(t, root).List(t.Context(), "b/", "")
			if err != nil || len(list) != 1 {
				t.Fatalf("List on a second bucket = %v, %v; want one blob", list, err)
			}
		})
	}
}

func TestBucket_EveryMethodReopensDirectory(t *testing.T) {
	for call, do := range map[string]func(ctx context.Context, b *dir.Bucket) error{
		"open":   func(ctx context.Context, b *dir.Bucket) error { _, _, err := b.Open(ctx, "a"); return err },
		"stat":   func(ctx context.Context, b *dir.Bucket) error { _, err := b.Stat(ctx, "a"); return err },
		"list":   func(ctx context.Context, b *dir.Bucket) error { _, err := b.List(ctx, "", ""); return err },
		"delete": func(ctx context.Context, b *dir.Bucket) error { return b.Delete(ctx, "a") },
		"health": func(_ context.Context, b *dir.Bucket) error { return b.Health() },
	} {
		t.Run(call, func(t *testing.T) {
			root := filepath.Join(t.TempDir(), "bucket")
			b := mustOpen(t, root)
			mustPut(t, b, "a")
			if err := os.RemoveAll(root); err != nil {
				t.Fatal(err)
			}
			if err := do(t.Context(), b); err != nil && !errors.Is(err, bucket.ErrNotFound) {
				t.Fatal(err)
			}
			if _, err := os.Stat(filepath.Join(root, "tmp")); err != nil {
				t.Fatalf("the directory was not recreated: %v", err)
			}
		})
	}
}

func TestBucket_FailsUntilDirectoryCanBeRecreated(t *testing.T) {
	root := filepath.Join(t.TempDir(), "bucket")
	b := mustOpen(t, root)
	if err := errors.Join(os.RemoveAll(root), os.WriteFile(root, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err := b.Put(t.Context(), "a", strings.NewReader("x"), false)
	for name, err := range map[string]error{"put": err, "health": b.Health()} {
		if err == nil || !strings.Contains(err.Error(), root+" after it was removed or replaced") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if err := os.Remove(root); err != nil {
		t.Fatal(err)
	}
	if err := b.Health(); err != nil {
		t.Fatal(err)
	}
	mustPut(t, b, "a")
}

func TestPut_FailsIfDirectoryIsLostDuringWrite(t *testing.T) {
	for name, lose := range map[string]func(root string) error{
		"removed": os.RemoveAll,
		"moved":   func(root string) error { return os.Rename(root, root+".old") },
	} {
		t.Run(name, func(t *testing.T) {
			root := filepath.Join(t.TempDir(), "bucket")
			b := mustOpen(t, root)
			body, writer := io.Pipe()
			put := make(chan error, 1)
			go func() {
				_, err := b.Put(context.Background(), "a", body, false)
				put <- err
			}()
			if _, err := writer.Write([]byte("half ")); err != nil { // returns once Put is reading
				t.Fatal(err)
			}
			if err := lose(root); err != nil {
				t.Fatal(err)
			}
			if err := writer.Close(); err != nil {
				t.Fatal(err)
			}
			if err := <-put; err == nil || !strings.Contains(err.Error(), "during the write; try again") {
				t.Fatalf("got %v", err)
			}
			mustPut(t, b, "a")
		})
	}
}

func TestBucket_DoesNotReopenAfterClose(t *testing.T) {
	root := filepath.Join(t.TempDir(), "bucket")
	b := mustOpen(t, root)
	if err := errors.Join(b.Close(), os.RemoveAll(root)); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Put(t.Context(), "a", strings.NewReader("x"), false); !errors.Is(err, fs.ErrClosed) {
		t.Fatalf("got %v", err)
	}
	if err := b.Health(); !errors.Is(err, fs.ErrClosed) {
		t.Fatalf("got %v", err)
	}
	if _, err := os.Stat(root); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("Stat = %v, want ErrNotExist", err)
	}
}
