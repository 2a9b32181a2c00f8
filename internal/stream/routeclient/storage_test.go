package routeclient

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// storageFixture saves successive versions of a large table.
type storageFixture struct {
	t       *testing.T
	storage tableStorage
	cache   *routing.TableCache
	random  *rand.Rand
	counter uint64
}

const storedServices = 300

func newStorageFixture(t *testing.T) *storageFixture {
	f := &storageFixture{t: t, storage: tableStorage{path: filepath.Join(t.TempDir(), "routes")}, random: rand.New(rand.NewPCG(1, 1))}
	f.change(3 * storedServices)
	f.save()
	return f
}

// change replaces or drops n random routes. Some become invalid, and dropped ones become orphans.
func (f *storageFixture) change(n int) {
	f.counter++
	changes := routing.Changes{Sequence: f.counter}
	for range n {
		r := routing.Route{Service: fmt.Sprint("s", f.random.IntN(storedServices)), Sequence: f.counter}
		if f.counter > 1 && f.random.IntN(20) == 0 {
			r.Hosts = []string{"INVALID"}
		}
		changes.Add(r.Service, r, f.random.IntN(10) > 0)
	}
	old := f.cache.Received()
	delta := old.With(view.Epoch{Incarnation: "i", Number: 1, Nonce: "n"}, changes).DeltaFrom(old)
	var err error
	if f.cache, _, err = f.cache.Apply(delta, routing.ApplyOptions{Validate: routing.Route.Validate}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *storageFixture) save() {
	f.t.Helper()
	if err := f.storage.save(f.cache); err != nil {
		f.t.Fatal(err)
	}
}

// wantOnDisk checks what a restarted gateway would load.
func (f *storageFixture) wantOnDisk(want *routing.TableCache) {
	f.t.Helper()
	snapshot, result := (&tableStorage{path: f.storage.path}).load()
	got := routing.RestoreTable(snapshot, routing.Route.Validate)
	if got.Received() == nil || got.Received().Version != want.Received().Version || len(result.Warnings) > 0 ||
		got.Received().Digest != want.Received().Digest || got.Serving().Digest != want.Serving().Digest {
		f.t.Fatalf("warnings %q:\n%s", result.Warnings, cmp.Diff(want.Snapshot(), got.Snapshot()))
	}
}

func (f *storageFixture) bases() []string {
	paths, _ := filepath.Glob(f.storage.basePath("*")) // the pattern is valid
	return paths
}

func TestStorage_LoadsWhatWasSaved(t *testing.T) {
	f := newStorageFixture(t)
	for range 25 {
		if f.random.IntN(8) == 0 {
			f.storage = tableStorage{path: f.storage.path} // a restart
		}
		f.change(f.random.IntN(40))
		f.save()
		f.wantOnDisk(f.cache)
		if bases := f.bases(); len(bases) != 1 {
			t.Fatalf("base files = %q, want one", bases)
		}
	}
}

func TestStorage_SmallChangeIsSmallWrite(t *testing.T) {
	f := newStorageFixture(t)
	base := f.storage.base
	f.change(1)
	f.save()
	if content, err := os.ReadFile(f.storage.path); err != nil || len(content) > 1000 || f.storage.base != base {
		t.Errorf("wrote %d bytes (error %v); base file replaced: %v", len(content), err, f.storage.base != base)
	}
}

func TestStorage_FailureAfterNewBaseKeepsPreviousTable(t *testing.T) {
	f := newStorageFixture(t)
	saved := f.cache
	for range 2 {
		f.change(storedServices)
		fillDisk(t, f.storage.path, false)
		if f.storage.save(f.cache) == nil {
			t.Fatal("save succeeded on a full disk")
		}
		f.wantOnDisk(saved)
	}
	f.save()
	f.wantOnDisk(f.cache)
}

func TestStorage_FullDiskUsesTheReserveAndTakesItBack(t *testing.T) {
	f := newStorageFixture(t)
	for range 2 {
		f.change(1)
		fillDisk(t, f.storage.path, true)
		f.save()
		f.wantOnDisk(f.cache)
	}
}

func TestStorage_TableWithoutItsBaseIsCorrupt(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"removed": os.Remove, "truncated": func(path string) error { return os.Truncate(path, 200) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newStorageFixture(t)
			if err := damage(f.bases()[0]); err != nil {
				t.Fatal(err)
			}
			if _, result := f.storage.load(); result.Found || len(result.Warnings) == 0 {
				t.Errorf("found %v with warnings %q, want only a warning", result.Found, result.Warnings)
			}
			f.save()
			f.wantOnDisk(f.cache)
		})
	}
}
