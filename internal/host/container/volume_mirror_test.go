package container

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/pkg/xattr"
)

// scramble makes a random change in dir. Some fail, because their file does not exist.
func scramble(r *rand.Rand, dir string) {
	pick := func() string { return filepath.Join(dir, []string{"a", "b", "\xff", "d", "d/a", "d/b"}[r.IntN(6)]) }
	size := func() int64 { return r.Int64N(4)*mirrorBlockBytes + r.Int64N(2)*r.Int64N(mirrorBlockBytes) }
	switch path := pick(); r.IntN(11) {
	case 0:
		_ = os.RemoveAll(path)
	case 1:
		_ = os.Rename(path, pick())
	case 2:
		_ = os.Link(path, pick())
	case 3:
		_ = os.Mkdir(filepath.Join(dir, "d"), 0o750)
	case 4:
		_ = os.Truncate(path, size())
	case 5:
		_ = xattr.Set(path, "user.\xff="+string(rune('a'+r.IntN(2))), []byte{byte(r.IntN(256))})
	default:
		if f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o640); err == nil {
			_, _ = f.WriteAt(bytes.Repeat([]byte{byte(r.IntN(3))}, int(size())), size())
			f.Close()
		}
	}
}

func TestMirror_EqualsAnExportAfterAnyChanges(t *testing.T) {
	t.Parallel()
	checkMirrors(t, t.TempDir())
}

// checkMirrors reports whether the mirrors were clones.
func checkMirrors(t *testing.T, dir string) (cloned bool) {
	volumes := ManagedVolumes(filepath.Join(dir, "volumes"))
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(volumes.Create("v"))
	must(os.Symlink("../elsewhere", filepath.Join(volumes.Path("v"), "link")))
	for seed := range uint64(25) {
		r := rand.New(rand.NewPCG(seed, 0))
		change := func() {
			for range 12 {
				scramble(r, volumes.Path("v"))
			}
		}
		m, err := volumes.NewMirror(t.Context(), "v")
		must(err)
		for range 3 {
			var writer sync.WaitGroup
			writer.Go(change)
			err := m.Update(t.Context(), false)
			writer.Wait()
			must(err)
		}
		must(m.Update(t.Context(), true))
		var want, got bytes.Buffer
		must(volumes.Export(t.Context(), "v", &want, func() error { return nil }))
		change()
		must(m.Pack(t.Context(), &got))
		if !bytes.Equal(got.Bytes(), want.Bytes()) {
			t.Fatalf("seed %d: the mirror differs from the volume", seed)
		}
		cloned = m.IsClone()
		must(m.Close())
	}
	if left := volumes.Leftovers(); len(left) > 0 {
		t.Errorf("the mirrors have left %v", left)
	}
	return cloned
}
