package host

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func testPorts(t *testing.T, dir, holder string, first, last int, now func() time.Time) *PortRegistry {
	t.Helper()
	if err := os.MkdirAll(holder, 0o700); err != nil {
		t.Fatal(err)
	}
	p := &PortRegistry{Dir: dir, Owner: holder, First: first, Last: last, Now: now, ReuseDelay: 10 * time.Minute}
	if err := p.Init(); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestClaim_IsUniqueAcrossHosts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	a := testPorts(t, filepath.Join(dir, "ports"), filepath.Join(dir, "a"), 21000, 21099, time.Now)
	b := testPorts(t, filepath.Join(dir, "ports"), filepath.Join(dir, "b"), 21000, 21099, time.Now)
	var mu sync.Mutex
	var wg sync.WaitGroup
	claimed := map[int]string{} // instance by port
	for i := range 40 {
		for name, p := range map[string]*PortRegistry{"a": a, "b": b} {
			wg.Go(func() {
				id := name + strconv.Itoa(i)
				port, err := p.Claim(id)
				mu.Lock()
				defer mu.Unlock()
				if err != nil || claimed[port] != "" {
					t.Errorf("%s got %d, which %q has: %v", id, port, claimed[port], err)
				}
				claimed[port] = id
			})
		}
	}
	wg.Wait()
	if len(claimed) != 80 {
		t.Errorf("%d ports were given to 80 instances", len(claimed))
	}
}

func TestClaim_SkipsBoundPort(t *testing.T) {
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	p := testPorts(t, filepath.Join(t.TempDir(), "ports"), t.TempDir(), port, port, time.Now)
	if got, err := p.Claim("x"); err == nil {
		t.Errorf("got %d, which is bound", got)
	}
}

func TestClaim_HonorsReuseDelay(t *testing.T) {
	t.Parallel()
	now := time.Now()
	p := testPorts(t, filepath.Join(t.TempDir(), "ports"), t.TempDir(), 21200, 21200, func() time.Time { return now })
	port, err := p.Claim("first")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.Claim("second"); err == nil {
		t.Fatal("a port was claimed twice")
	}
	exited := now
	now = now.Add(5 * time.Minute)
	if err := p.Release(port, "first", exited); err != nil {
		t.Fatal(err)
	}
	now = exited.Add(10*time.Minute - time.Second)
	if _, err := p.Claim("second"); err == nil || !strings.Contains(err.Error(), "0 in use, 1 held for 10m") {
		t.Fatalf("Claim during the reuse delay = %v, want an error that explains it", err)
	}
	now = exited.Add(10 * time.Minute)
	if _, err := p.Claim("second"); err != nil {
		t.Errorf("Claim after the reuse delay: %v", err)
	}
	if err := p.Release(port, "first", exited); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Claim("third"); err == nil {
		t.Error("a previous owner released the current owner's port")
	}
}

func TestClaim_ReusesAbandonedPorts(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	holder := filepath.Join(dir, "a")
	now := time.Now()
	a := testPorts(t, filepath.Join(dir, "ports"), holder, 21300, 21301, func() time.Time { return now })
	kept, err := a.Claim("kept")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := a.Claim("forgotten"); err != nil {
		t.Fatal(err)
	}
	a = testPorts(t, a.Dir, holder, 21300, 21301, a.Now) // the host restarts
	if err := a.ReleaseUnknown(map[string]bool{"kept": true}); err != nil {
		t.Fatal(err)
	}
	now = now.Add(10 * time.Minute)
	if got, err := a.Claim("next"); err != nil || got == kept {
		t.Errorf("got %d, %v; want the port of the forgotten instance", got, err)
	}
	if err := a.ReleaseUnknown(map[string]bool{"kept": true}); err != nil { // it must spare the new claim
		t.Fatal(err)
	}
	now = now.Add(10 * time.Minute)
	b := testPorts(t, filepath.Join(dir, "ports"), filepath.Join(dir, "b"), 21300, 21301, func() time.Time { return now })
	if _, err := b.Claim("other"); err == nil {
		t.Fatal("claimed another host's port")
	}
	if err := os.RemoveAll(holder); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Claim("other"); err != nil {
		t.Errorf("Claim after the owner's directory was deleted: %v", err)
	}
}

func TestClaim_IgnoresTruncatedEntry(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "ports")
	p := testPorts(t, dir, t.TempDir(), 21400, 21400, time.Now)
	if err := os.WriteFile(filepath.Join(dir, "21400"), []byte(`{"holder":"/to`), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Claim("x"); err != nil {
		t.Error(err)
	}
}

func TestRegistry_SkipsPlantedEntries(t *testing.T) {
	t.Parallel()
	r := testPorts(t, t.TempDir(), t.TempDir(), 21000, 21003, time.Now)
	victim := filepath.Join(r.Owner, "victim")
	if err := errors.Join(
		os.WriteFile(victim, nil, 0o600), os.Link(victim, r.Dir+"/21000"), os.Symlink(victim, r.Dir+"/21001"),
		syscall.Mkfifo(r.Dir+"/21002", 0o600), os.Mkdir(r.Dir+"/21003", 0o700),
		r.ReleaseUnknown(nil),
	); err != nil {
		t.Fatal(err)
	}
	if port, err := r.Claim("one"); !errors.Is(err, errcode.Exhausted) {
		t.Errorf("Claim = %d, %v; want Exhausted", port, err)
	}
}

func TestClaim_LimitsReuseDelayFromWrongClock(t *testing.T) {
	t.Parallel()
	now := time.Now()
	p := testPorts(t, filepath.Join(t.TempDir(), "ports"), t.TempDir(), 21210, 21210, func() time.Time { return now })
	port, err := p.Claim("first")
	if err != nil {
		t.Fatal(err)
	}
	if err := p.Release(port, "first", now.Add(11*24*time.Hour)); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Claim("second"); err == nil {
		t.Error("the port was reused at once")
	}
	now = now.Add(p.ReuseDelay)
	if _, err := p.Claim("second"); err != nil {
		t.Errorf("Claim after the reuse delay: %v", err)
	}
}
