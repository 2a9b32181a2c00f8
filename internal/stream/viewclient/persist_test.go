package viewclient

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

func TestOpen_DecodesViewsLazily(t *testing.T) {
	dir := t.TempDir()
	services := []string{"a", "b"}
	fillDisk(t, dir, services, 100)
	h := openFilled(t, dir)
	for _, s := range h.Status().Views {
		if s.Source != cachefile.SourceDisk || s.Version.IsZero() || s.Version != s.PersistedVersion {
			t.Errorf("status of a persisted view: %+v", s)
		}
	}
	if h.hello().CacheEmpty || h.table.entries["a"].undecoded == nil || h.table.entries["b"].undecoded == nil {
		t.Error("the cache is empty or was decoded before use")
	}
	if v := h.View("a"); v == nil || len(v.Endpoints) != 100 {
		t.Errorf("the view of a is %+v", v)
	}
	if h.table.entries["a"].undecoded != nil || h.table.entries["b"].undecoded == nil {
		t.Error("View(a) did not decode exactly that view")
	}
	if s := h.Status().Views; s[0].Source != cachefile.SourceDisk || s[0].Version != s[0].PersistedVersion {
		t.Errorf("status after decoding: %+v", s[0])
	}
}

// The checksum is valid, as it would be after an encoder bug.
func TestView_UndecodableFileIsMovedWithWarning(t *testing.T) {
	dir := t.TempDir()
	fillDisk(t, dir, []string{"a", "b"}, 3)
	path := filepath.Join(dir, "fairlead", "views", "a.view")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, body, _ := strings.Cut(string(b), "\n")
	length, n := binary.Uvarint([]byte(body))
	if err := os.WriteFile(path, viewFile.AddHeader([]byte(body[:n+int(length)]+"\xff\xff")), 0o600); err != nil {
		t.Fatal(err)
	}
	h := openFilled(t, dir)
	if v := h.View("a"); v != nil {
		t.Errorf("View(a) = %+v, want nil", v)
	}
	if warnings := fmt.Sprint(h.Status().Warnings); !strings.Contains(warnings, "a: cannot read the cached endpoints") || !strings.Contains(warnings, "moved to a.view.unreadable-1") {
		t.Errorf("warnings: %s", warnings)
	}
	if h.View("b") == nil {
		t.Error("the intact view is missing")
	}
}

func openFilled(t *testing.T, dir string) *Client {
	t.Helper()
	h, err := Open(Config{Name: "bench", Dir: filepath.Join(dir, "fairlead", "views"), Servers: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// fillDisk persists a view of each service in dir.
func fillDisk(t testing.TB, dir string, services []string, endpoints int) {
	t.Helper()
	h, err := Open(Config{Name: "bench", Dir: filepath.Join(dir, "fairlead", "views"), Servers: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	h.Subscribe(services...)
	e := view.Epoch{Incarnation: "01JDXH3W8PZ6QK2M4N5R7S9TVW", Number: 1, Nonce: "n"}
	for i, service := range services {
		v := view.Service{Name: service, Epoch: e, Version: view.Version{Incarnation: e.Incarnation, Epoch: 1, Counter: uint64(i + 1)}}
		for k := range endpoints {
			v.Endpoints = append(v.Endpoints, view.Endpoint{
				ID: fmt.Sprintf("01JDXH3W8PZ6QK2M4N5R7S%04d", k), Revision: service + "-00012", Address: fmt.Sprintf("10.%d.%d.%d:20080", i%250, k/250, k%250),
				Zone: fmt.Sprintf("zone-%d", k%3), Weight: 1000, Verdict: view.Eligible,
			})
		}
		if err := h.apply(viewdiff.NewChange(nil, &v)); err != nil {
			t.Fatal(err)
		}
	}
	if err := h.writeCacheFiles(); err != nil {
		t.Fatal(err)
	}
	h.cacheDirLock.release()
	if files, err := os.ReadDir(h.cfg.Dir); err != nil || len(files) < len(services) {
		t.Fatalf("%d files are on disk: %v", len(files), err)
	}
}
