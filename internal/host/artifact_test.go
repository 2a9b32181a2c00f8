package host

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// cachedArtifact is a cache that holds one artifact.
type cachedArtifact struct {
	*artifactCache
	content      []byte
	digest, path string
	fetchErr     error
}

func newCachedArtifact(t *testing.T, content []byte) *cachedArtifact {
	c := &cachedArtifact{content: content, digest: digestOf(content)}
	c.artifactCache = newArtifactCache(t.TempDir(), func(_ context.Context, _ string, to io.Writer) error {
		_, err := to.Write(content)
		return cmp.Or(c.fetchErr, err)
	}, slog.New(slog.DiscardHandler))
	var err error
	if c.path, err = c.get(t.Context(), c.digest); err != nil {
		t.Fatal(err)
	}
	return c
}

// corrupt replaces text in the cached file, and adds shift to its modification time.
func (c *cachedArtifact) corrupt(t *testing.T, from, to string, shift time.Duration) {
	t.Helper()
	before, err := os.Stat(c.path)
	if err != nil {
		t.Fatal(err)
	}
	damaged := bytes.Replace(c.content, []byte(from), []byte(to), 1)
	if err := cmp.Or(os.WriteFile(c.path, damaged, 0o755), os.Chtimes(c.path, time.Time{}, before.ModTime().Add(shift))); err != nil {
		t.Fatal(err)
	}
}

func TestArtifactCache_VerifiesExecutableAfterChangeOrRestart(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		to      string
		shift   time.Duration
		restart bool
		want    string
	}{
		"modification time changed":    {to: "evil", shift: time.Second, want: "good"},
		"size changed":                 {to: "go", want: "good"},
		"host restarted":               {to: "evil", restart: true, want: "good"},
		"unchanged file is not hashed": {to: "evil", want: "evil"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCachedArtifact(t, []byte("good"))
			c.corrupt(t, "good", tc.to, tc.shift)
			if tc.restart {
				c.artifactCache = newArtifactCache(c.dir, c.fetch, c.log)
			}
			for range 2 {
				path, err := c.get(t.Context(), c.digest)
				if got, _ := os.ReadFile(path); err != nil || string(got) != tc.want {
					t.Errorf("content = %q, %v; want %q", got, err, tc.want)
				}
			}
		})
	}
}

func TestExtractSource_ReplacesCorruptArchive(t *testing.T) {
	t.Parallel()
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, name := range []string{"first", "second"} {
		headerErr := w.WriteHeader(&tar.Header{Name: name, Size: 4})
		if _, err := w.Write([]byte("good")); cmp.Or(headerErr, err) != nil {
			t.Fatal(headerErr, err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		from, to string
		fetchErr error
	}{
		"file content":   {"good", "evil", nil},
		"header":         {"second", "broken", nil},
		"download fails": {"good", "evil", errcode.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCachedArtifact(t, archive.Bytes())
			c.corrupt(t, tc.from, tc.to, 0)
			c.fetchErr = tc.fetchErr
			root, err := os.OpenRoot(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			defer root.Close()
			l := &launcher{artifacts: c.artifactCache}
			if tc.fetchErr != nil {
				if err := l.extractSource(t.Context(), c.digest, root, -1, -1); !errors.Is(err, errCorruptArtifact) || !errors.Is(err, tc.fetchErr) {
					t.Fatalf("error = %v, want both the corruption and the failed download", err)
				}
				c.fetchErr = nil
			}
			if err := l.extractSource(t.Context(), c.digest, root, -1, -1); err != nil {
				t.Fatal(err)
			}
			for _, name := range []string{"first", "second"} {
				if got, err := root.ReadFile(name); string(got) != "good" {
					t.Errorf("%s = %q, %v; want the uploaded content", name, got, err)
				}
			}
		})
	}
}
