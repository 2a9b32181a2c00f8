package sourcedir

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// tree maps paths to contents. "/" is a directory, "->X" a link, and "#!" starts an executable.
type tree map[string]string

func (tr tree) write(t *testing.T) string {
	dir := t.TempDir()
	for name, content := range tr {
		file := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(file), 0o700))
		switch target, isLink := strings.CutPrefix(content, "->"); {
		case isLink:
			must(t, os.Symlink(strings.Replace(target, "ROOT", dir, 1), file))
		case content == "/":
			must(t, os.MkdirAll(file, 0o700))
		case strings.HasPrefix(content, "#!"):
			must(t, os.WriteFile(file, []byte(content), 0o700))
		default:
			must(t, os.WriteFile(file, []byte(content), 0o600))
		}
	}
	return dir
}

func excludeData(dir string) bool { return filepath.Base(dir) == "data" }

func pack(t *testing.T, dir string) *bytes.Buffer {
	t.Helper()
	var archive bytes.Buffer
	_, err := Pack(t.Context(), &archive, dir, excludeData)
	must(t, err)
	return &archive
}

func extract(t *testing.T, archive io.Reader) (string, error) {
	root, err := os.OpenRoot(t.TempDir())
	must(t, err)
	defer root.Close()
	return root.Name(), Extract(t.Context(), archive, root, -1, -1)
}

func TestPack_RoundTripKeepsDigest(t *testing.T) {
	dir := tree{
		"run.sh": "#!/bin/sh", "empty": "/", "lib/" + strings.Repeat("é", 100): "long name",
		"bin/run": "->../run.sh", "bin/absolute": "->ROOT/run.sh", "bin/python": "->/usr/bin/python3",
	}.write(t)
	copied, err := extract(t, pack(t, dir))
	must(t, err)
	for _, dir := range []string{dir, copied} {
		// A different digest would give every unchanged service a new revision.
		const want = "f404427da5280c7531f5c23ade18f16244ddd2a377807aa5e44936a65da2cb87"
		if got := fmt.Sprintf("%x", sha256.Sum256(pack(t, dir).Bytes())); got != want {
			t.Errorf("digest of %s = %s, want %s", dir, got, want)
		}
	}
	for name, want := range map[string]string{"bin/absolute": "../run.sh", "bin/python": "/usr/bin/python3"} {
		if got, err := os.Readlink(filepath.Join(copied, name)); got != want {
			t.Errorf("%s links to %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestPack_OmitsFiles(t *testing.T) {
	dir := tree{
		IgnoreFile: "# comment\n*.log\n!keep.log\n/build/\n", "a.log": "", "keep.log": "", "build/x": "",
		"sub/" + IgnoreFile: "x\r\n", "sub/x": "", "sub/b.log": "", "sub/build": "/", "x": "",
		".git/HEAD": "", "sub/.git": "", "data/key": "",
	}.write(t)
	must(t, syscall.Mkfifo(filepath.Join(dir, "pipe"), 0o600))
	index, err := Scan(t.Context(), pack(t, dir))
	must(t, err)
	want := []string{".", IgnoreFile, "keep.log", "sub", "sub/" + IgnoreFile, "sub/build", "x"}
	if got := slices.Sorted(maps.Keys(index.modes)); !slices.Equal(got, want) {
		t.Errorf("entries = %q, want %q", got, want)
	}
}

// resizingWriter sets the size of a file whenever it is written to.
type resizingWriter struct {
	file string
	size int64
}

func (w resizingWriter) Write(b []byte) (int, error) { return len(b), os.Truncate(w.file, w.size) }

func TestPack_RejectsChangingFile(t *testing.T) {
	for _, size := range []int64{1, 100} {
		dir := tree{"file": "content"}.write(t)
		_, err := Pack(t.Context(), resizingWriter{dir + "/file", size}, dir, excludeData)
		if !errors.Is(err, errcode.Invalid) {
			t.Errorf("Pack of a file resized to %d bytes = %v, want Invalid", size, err)
		}
	}
}

func TestUnsafeArchivesAreRejected(t *testing.T) {
	outside := t.TempDir()
	link := func(target string) tar.Header {
		return tar.Header{Name: "link", Typeflag: tar.TypeSymlink, Linkname: target}
	}
	for name, headers := range map[string][]tar.Header{
		"parent path":    {{Name: "a/../../file"}},
		"absolute path":  {{Name: outside + "/file"}},
		"through a link": {link(outside), {Name: "link/file"}},
		"over a link":    {link(outside + "/file"), {Name: "./link"}},
		"escaping link":  {link("../file")},
		"hard link":      {{Name: "file", Typeflag: tar.TypeLink, Linkname: "/etc/passwd"}},
		"device":         {{Name: "disk", Typeflag: tar.TypeBlock}},
		"too large":      {{Name: "file", Size: maxBytes + 1}},
		"truncated":      {{Name: "file", Size: 10}},
	} {
		var archive bytes.Buffer
		w := tar.NewWriter(&archive)
		for _, h := range headers {
			must(t, w.WriteHeader(&h))
		}
		if _, err := Scan(t.Context(), bytes.NewReader(archive.Bytes())); !errors.Is(err, errcode.Invalid) {
			t.Errorf("%s: Scan = %v, want Invalid", name, err)
		}
		_, err := extract(t, &archive)
		if escaped, _ := os.ReadDir(outside); err == nil || len(escaped) > 0 {
			t.Errorf("%s: Extract returned %v and created %v", name, err, escaped)
		}
	}
}

func TestIndex_CheckPaths(t *testing.T) {
	index, err := Scan(t.Context(), pack(t, tree{"app/run": "#!", "app/text": "", "link": "->app"}.write(t)))
	must(t, err)
	for _, c := range []struct {
		dir, program string
		valid        bool
	}{
		{"", "", true},
		{"./app/", "app/run", true},
		{"link", "link/run", true},
		{"app/run", "", false},
		{"", "app/text", false},
		{"", "missing", false},
	} {
		if err := index.CheckPaths(c.dir, c.program); (err == nil) != c.valid {
			t.Errorf("CheckPaths(%q, %q) = %v", c.dir, c.program, err)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
