package routeclient

import (
	"errors"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

func newTestCache(t testing.TB, counter uint64) *routing.TableCache {
	t.Helper()
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	table := routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: counter}, e, []routing.Route{
		{Service: "a", Sequence: counter, Hosts: []string{"a.localhost"}},
		{Service: "b", Sequence: 1, Deleted: true},
	})
	c, _, err := (*routing.TableCache)(nil).Apply(table.FullDelta(), routing.ApplyOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func encode(s routing.TableSnapshot) ([]byte, error) { return tableFile.Encode(s) }
func frame(body []byte) []byte                       { return tableFile.AddHeader(body) }
func replace(path string, content []byte) error      { return fsutil.RewriteFile(path, content) }
func decode(b []byte) (routing.TableSnapshot, error) {
	var s routing.TableSnapshot
	err := tableFile.Decode(b, &s)
	return s, err
}

func load(path string) (got struct {
	cachefile.LoadResult
	snapshot routing.TableSnapshot
},
) {
	got.LoadResult = tableFile.Load(path, &got.snapshot)
	return got
}

func content(t testing.TB, c *routing.TableCache) []byte {
	t.Helper()
	b, err := encode(c.Snapshot())
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestTableFile_RoundTrips(t *testing.T) {
	path := filepath.Join(t.TempDir(), "routes")
	c := newTestCache(t, 7)
	if err := replace(path, content(t, c)); err != nil {
		t.Fatal(err)
	}
	got := load(path)
	if diff := cmp.Diff(c.Snapshot(), got.snapshot); diff != "" || !got.Found || len(got.Warnings) != 0 {
		t.Errorf("found %v, warnings %q:\n%s", got.Found, got.Warnings, diff)
	}
}

func TestTableFile_CorruptFileIsMovedWithWarning(t *testing.T) {
	whole := content(t, newTestCache(t, 7))
	flipped := append([]byte(nil), whole...)
	flipped[len(flipped)-5] ^= 1
	for name, c := range map[string]struct {
		content []byte
		suffix  string
	}{
		"empty":           {nil, ".unreadable-1"},
		"truncated":       {whole[:len(whole)-3], ".unreadable-1"},
		"header only":     {whole[:20], ".unreadable-1"},
		"one bit flipped": {flipped, ".unreadable-1"},
		"longer":          {append(append([]byte(nil), whole...), 'x'), ".unreadable-1"},
		"something else":  {[]byte("{\"a\": 1}\n{}"), ".unreadable-1"},
		"newer format":    {[]byte(strings.Replace(string(whole), "table 2 ", "table 3 ", 1)), ".newer-1"},
		"newer header":    {[]byte("fairlead-table 3 zstd whatever\n\x00\x01"), ".newer-1"},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "routes")
			if err := os.WriteFile(path, c.content, 0o600); err != nil {
				t.Fatal(err)
			}
			h, err := Open(Config{Name: "g", Path: path, Servers: []string{"127.0.0.1:1"}})
			if err != nil {
				t.Fatal(err)
			}
			warnings := h.State().Warnings
			if h.Table() != nil || len(warnings) != 1 || !strings.Contains(warnings[0], "moved to routes"+c.suffix) {
				t.Errorf("table %v, warnings %q; want no table and one warning", h.Table(), warnings)
			}
			moved, err := os.ReadFile(path + c.suffix)
			if err != nil || string(moved) != string(c.content) {
				t.Errorf("the moved file differs from the original: %v", err)
			}
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the corrupt file still exists: %v", err)
			}
		})
	}
}

func TestTableFile_CorruptCopiesAreBounded(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "routes")
	for range 3 * cachefile.MaxCorruptFiles {
		if err := os.WriteFile(path, []byte("junk"), 0o600); err != nil {
			t.Fatal(err)
		}
		load(path)
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != cachefile.MaxCorruptFiles {
		t.Errorf("%d corrupt files remain, want %d: %v", len(entries), cachefile.MaxCorruptFiles, err)
	}
}

func TestTableFile_DirectoryAtPathIsNotFatal(t *testing.T) {
	path := t.TempDir()
	c, err := Open(Config{Name: "g", Path: path, Servers: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	if warnings := c.State().Warnings; len(warnings) != 1 {
		t.Errorf("warnings = %q, want one", warnings)
	}
}

// fillDisk makes the next write of the table file at path fail with ENOSPC.
func fillDisk(t *testing.T, path string, keepReserve bool) {
	t.Helper()
	err := os.Symlink("/dev/full", path+".tmp")
	if err == nil && !keepReserve {
		err = os.RemoveAll(path + "-reserve")
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestTableFile_FullDiskKeepsPreviousFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "routes")
	c, err := Open(Config{Name: "g", Path: path, Servers: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	one, two := newTestCache(t, 1), newTestCache(t, 2)
	c.latest = one
	if !c.persist() {
		t.Fatal(c.persistErr)
	}
	c.latest = two
	fillDisk(t, path, false)
	if c.persist() {
		t.Fatal("persist succeeded on a full disk")
	}
	if s := c.State(); s.PersistedVersion.Counter != 1 || !strings.Contains(s.PersistError, "no space left") || s.Version.Counter != 2 {
		t.Errorf("status: %+v", s)
	}
	if got := load(path); got.snapshot.Version.Counter != 1 {
		t.Errorf("persisted version = %s, want 1", got.snapshot.Version)
	}
	if !c.persist() { // the failed write removed the symlink
		t.Fatal(c.persistErr)
	}
	if s := c.State(); s.PersistedVersion.Counter != 2 || s.PersistError != "" {
		t.Errorf("status: %+v", s)
	}
}

func TestFlush_ReportsReserveUntilItIsRestored(t *testing.T) {
	path := filepath.Join(t.TempDir(), "routes")
	c, err := Open(Config{Name: "g", Path: path, Servers: []string{"127.0.0.1:1"}})
	if err := errors.Join(err, os.Symlink("/dev/full", path+"-reserve")); err != nil {
		t.Fatal(err)
	}
	c.latest = newTestCache(t, 1)
	if done, ack := c.flush(), c.ackMessage().GetAck(); done || !ack.GetDiskFull() || ack.GetPersistError() != "" {
		t.Errorf("on a full disk: done = %t, acknowledgement %v", done, ack)
	}
	if err := os.Remove(path + "-reserve"); err != nil {
		t.Fatal(err)
	}
	if done, ack := c.flush(), c.ackMessage().GetAck(); !done || ack.GetDiskFull() {
		t.Errorf("with free space and the same routes: done = %t, acknowledgement %v", done, ack)
	}
}

// TestMain also acts as a child process that writes tables in a loop.
func TestMain(m *testing.M) {
	if path := os.Getenv("RESOLVER_TEST_WRITES"); path != "" {
		count, err := strconv.ParseUint(os.Getenv("RESOLVER_TEST_COUNT"), 10, 64)
		if err != nil {
			count = math.MaxUint64
		}
		write(path, count)
		os.Exit(0)
	}
	goleak.VerifyTestMain(m)
}

func write(path string, count uint64) {
	e := view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}
	storage := tableStorage{path: path}
	for i := uint64(1); i <= count; i++ {
		routes := make([]routing.Route, 200)
		for j := range routes {
			routes[j] = routing.Route{Service: string(rune('a'+j%26)) + strings.Repeat("x", j), Sequence: (i + 1) / 2} // every other write needs a new base
		}
		c, _, err := (*routing.TableCache)(nil).Apply(routing.NewTable(view.Version{Incarnation: "i", Epoch: 1, Counter: i}, e, routes).FullDelta(), routing.ApplyOptions{})
		if err != nil {
			panic(err)
		}
		if err := storage.save(c); err != nil {
			panic(err)
		}
		if _, err := os.Stdout.Write([]byte{'.'}); err != nil {
			os.Exit(1)
		}
	}
}

func TestTableFile_SurvivesKillDuringWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "routes")
	for round := range 15 {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), "RESOLVER_TEST_WRITES="+path)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil { // wait for one complete write
			t.Fatal(err)
		}
		time.AfterFunc(time.Duration(round)*700*time.Microsecond, func() { cmd.Process.Kill() }) // vary the point of interruption
		cmd.Wait()
		if s, got := (&tableStorage{path: path}).load(); len(s.Routes) != 200 || len(got.Warnings) != 0 {
			t.Fatalf("round %d: %q", round, got.Warnings)
		}
	}
}

// FuzzFile decodes arbitrary file contents.
func FuzzFile(f *testing.F) {
	f.Add(content(f, newTestCache(f, 7)))
	f.Add([]byte(nil))
	f.Add([]byte("fairlead-table 3 x\n"))
	f.Add([]byte("fairlead-table 2 sha256:x 3\n{}\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := decode(b)
		if err != nil {
			return
		}
		duplicate, err := encode(routing.RestoreTable(s, routing.Route.Validate).Snapshot())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := decode(duplicate); err != nil {
			t.Fatalf("cannot read what was written: %v", err)
		}
	})
}

// FuzzContent decodes arbitrary bodies with a valid checksum.
func FuzzContent(f *testing.F) {
	f.Add([]byte(`{"version":{"incarnation":"i","epoch":1,"counter":2},"epoch":{"incarnation":"i","number":1,"nonce":"n"},"routes":[{"service":"a","sequence":1,"limits":{}}],"retained":[{"route":{"service":"b","sequence":1,"limits":{}},"orphaned":{"incarnation":"j","epoch":1,"counter":1}}],"marks":[{"epoch":{"incarnation":"i","number":1,"nonce":"n"},"version":{"incarnation":"i","epoch":1,"counter":2}}]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		s, err := decode(frame(body))
		if err != nil {
			return
		}
		c := routing.RestoreTable(s, routing.Route.Validate)
		back := routing.RestoreTable(c.Snapshot(), routing.Route.Validate)
		if diff := cmp.Diff(c.Serving().Routes(), back.Serving().Routes()); diff != "" {
			t.Fatalf("routes differ after a snapshot round trip:\n%s", diff)
		}
		c.NackReasons()
		c.Orphaned()
	})
}
